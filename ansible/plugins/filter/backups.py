"""The filters of replicad.cluster.backup: choose a node, and find old backups."""

from __future__ import annotations

import re
from pathlib import Path

from ..module_utils.data_dir import log_id_of


def backup_source(peers, hosts, rows, node=""):
    """Return the node to back up: ``node``, or the worker with the most records; {} if none is possible.

    ``hosts`` are the reachable hosts, ``rows`` the output of `replicad-cli status`. The master is chosen only if no
    worker answers, and a node that does not answer only if no other does.
    """
    sizes = {row["node"]: row["size"] or 0 for row in rows if row["reachable"]}
    masters = {row["node"] for row in rows if row["role"] == "master"}
    possible = [peer for peer in peers if peer["host"] in hosts and node in ("", peer["name"])]
    order = sorted(
        possible, key=lambda peer: (peer["name"] not in sizes, peer["name"] in masters, -sizes.get(peer["name"], 0))
    )
    return order[0] if order else {}


def old_backups(directory, cluster, nodes, keep, newest):
    """Return the backups of a cluster in a directory except for the newest ``keep``; with 0, none.

    The files are named CLUSTER-NODE-TIME.backup. ``nodes`` are all current and former nodes: without them, backups of
    a cluster whose name begins with this one's and a dash would match too. Even all names can be identical, so only
    backups of the same log as the file ``newest`` count.
    """
    wanted = re.compile(f"{re.escape(cluster)}-(?:{'|'.join(map(re.escape, nodes))})-([0-9]{{8}}T[0-9]{{6}}Z)\\.backup")
    named = [(match[1], path) for path in Path(directory).glob("*.backup") if (match := wanted.fullmatch(path.name))]
    log_id = log_id_of(Path(newest))
    backups = [str(path) for _, path in sorted(named, reverse=True) if log_id_of(path) == log_id]
    return backups[keep:] if keep > 0 else []


class FilterModule:
    """Loaded by Ansible."""

    def filters(self):
        return {"backup_source": backup_source, "old_backups": old_backups}
