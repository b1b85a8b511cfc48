"""Filters that select the node to back up or to seed from, and find backups to delete."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

from ..module_utils.data_dir import checkpoint_of, log_id_of
from ..module_utils.shapes import Peer, StatusRow

#: The extra tasks take about as long as catching up on and indexing this many records.
MIN_SEED_RECORDS = 50_000


def backup_source(peers: list[Peer], hosts: list[str], rows: list[StatusRow], node: str = "") -> Peer:
    """Return the node to back up, or {} if there is no candidate.

    Unless ``node`` names one, the worker with the most records is preferred. The master is chosen only if no worker
    responds, and an unresponsive node only as a last resort. ``hosts`` lists the reachable hosts, and ``rows`` is the
    output of `replicad-cli status`.
    """
    sizes = {row["node"]: row["size"] or 0 for row in rows if row["reachable"]}
    masters = {row["node"] for row in rows if row["role"] == "master"}
    possible = [peer for peer in peers if peer["host"] in hosts and node in ("", peer["name"])]
    order = sorted(
        possible, key=lambda peer: (peer["name"] not in sizes, peer["name"] in masters, -sizes.get(peer["name"], 0))
    )
    return order[0] if order else {}


def _is_halfway(size: int, peer: StatusRow) -> bool:
    """Return whether a node has too much of a peer's log to start over, for example because it was just seeded."""
    return 2 * size > peer["begin"] + peer["size"]


def seed_source(peers: list[Peer], rows: list[StatusRow], mode: str, unreachable: list[str], size: int) -> Peer:
    """Return the node from which to seed one whose log has this ``size``, or {} if it should simply catch up.

    ``mode`` is the value of replicad_seed, and ``unreachable`` lists the hosts that Ansible cannot connect to.
    """
    min_records = 0 if mode == "always" else MIN_SEED_RECORDS
    suitable = {
        row["node"]
        for row in rows
        if row["reachable"]
        and row["in_sync"]
        and "damaged" not in row["problems"]
        and row["size"] - max(size, row["begin"]) >= min_records
        and not _is_halfway(size, row)
    }
    hosts = [peer["host"] for peer in peers if peer["name"] in suitable and peer["host"] not in unreachable]
    return backup_source(peers, hosts, rows)


def old_backups(directory: str, cluster: str, nodes: list[str], keep: int, newest: str) -> list[str]:
    """Return all but the newest ``keep`` backups of a cluster. If ``keep`` is 0, return none.

    The last backup with a checkpoint is always kept, because the others cannot be proved. So is ``newest``, which looks
    old if its node's clock is slow.

    Files are named CLUSTER-NODE-TIME.backup. NODE must be in ``nodes``, the list of current and former nodes, so that
    cluster "prod" does not match the backups of "prod-eu". Because two clusters can even use identical names, a backup
    must also have the same log ID as the file ``newest``.
    """
    wanted = re.compile(f"{re.escape(cluster)}-(?:{'|'.join(map(re.escape, nodes))})-([0-9]{{8}}T[0-9]{{6}}Z)\\.backup")
    named = [(match[1], path) for path in Path(directory).glob("*.backup") if (match := wanted.fullmatch(path.name))]
    log_id = log_id_of(Path(newest))
    backups = [str(path) for _, path in sorted(named, reverse=True) if log_id_of(path) == log_id]
    last_proved = next((backup for backup in backups if checkpoint_of(Path(backup))), None)
    return [backup for backup in backups[keep:] if backup not in (str(newest), last_proved)] if keep > 0 else []


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"backup_source": backup_source, "old_backups": old_backups, "seed_source": seed_source}
