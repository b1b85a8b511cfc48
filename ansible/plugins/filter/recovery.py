"""Filters that compare the surviving copies of the log, so that recover and restore never abandon records unasked."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

from ..module_utils.data_dir import checkpoint_of, log_end_of
from ..module_utils.shapes import Archive, Json, LogEnd, StatusRow, Survey
from ..plugin_utils.erasure_key import key_line
from ..plugin_utils.fleet import fleet_nodes, key_limits, plain_text, policy_files
from .checks import listed

FENCE = (
    "First make sure that the lost hosts stay off, because together they would accept posts from any client that still"
    " uses their addresses"
)


def host_list(hosts: str | Sequence[str]) -> list[str]:
    """Parse a list of hosts, which --extra-vars passes as a comma-separated string."""
    names = hosts.split(",") if isinstance(hosts, str) else hosts
    return list(dict.fromkeys(name.strip() for name in names if name.strip()))


def saved_policies(fleet_dir: str) -> list[str]:
    """Return the paths of the cluster's policies, oldest first."""
    return list(map(str, policy_files(fleet_dir)))


def former_policies(fleet_dir: str) -> list[str]:
    """Return the paths of the policies from before the last restore or data loss."""
    origins = {str(path): plain_text(path).partition("+")[0] for path in policy_files(fleet_dir)}
    current = next(reversed(origins.values()), "")
    return [path for path, origin in origins.items() if origin != current]


def policy_for(policies: Sequence[str], backup: str) -> str:
    """Return a policy with the keys of the last of these files, but for the history in the backup.

    The histories differ if the archive has no file since the last restore, or if a node was promoted by hand.
    """
    policy = plain_text(Path(policies[-1]))
    origin = re.search(r"(?m)^replicad/[^/\s+]+/[^/\s+]+$", checkpoint_of(Path(backup)))
    if not origin:
        return policy
    return re.sub(r"(?m)^log [^+]+\+\w+\+(\S+)", lambda line: f"log {key_line(origin[0], b64decode(line[1]))}", policy)


def public_keys(fleet_dir: str) -> list[str]:
    """Return all current and former signing keys."""
    return list(key_limits(fleet_nodes(fleet_dir)))


def describe_end(end: LogEnd) -> str:
    """Describe where a copy of the log ends."""
    if not end.get("size"):
        return "no records"
    return f"{end['size']:,} records up to {datetime.fromtimestamp(end['newest_ms'] / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"


def recovery_problems(
    plan: Json,
    ends: Mapping[str, LogEnd],
    rows: Sequence[StatusRow],
    *,
    archives: Mapping[str, Archive],
    consent: str,
    cluster: str,
) -> list[str]:
    """Return the reasons not to carry out the preflight check's recovery plan.

    Args:
        plan: The ``recovery`` result of the preflight module.
        ends: Where each survivor's log ends, by host.
        rows: The cluster status, for which the survivors supply the lost nodes' old addresses.
        archives: The archives that the operator has not chosen to ignore, by host.
        consent: The value of replicad_accept_data_loss.
        cluster: The cluster's name.
    """
    if plan["newly_lost"] and not rows:
        return [f"No survivor responds. Start replicad on {listed(ends)}, and check with replicad.cluster.status"]
    alive = [row for row in rows if row["node"] in plan["newly_lost"] and row["reachable"] and row["size"]]
    if alive:
        return [
            f"{row['node']} still answers at {row['address']} with {row['size']:,} records, so it is not lost. Put its"
            " address back in the inventory, or shut that host down"
            for row in alive
        ]
    if plan["has_majority"]:
        return list(_rollback_problems(archives, rows))
    best = plan["best"]
    problems = list(_archive_problems(archives, f"the node on {best}", ends[best]))
    if consent != cluster:
        copies = [f"{host} has {describe_end(end)}" for host, end in ends.items()]
        problems.append(
            f"DATA CAN BE LOST, because the survivors are not a majority: {'; '.join(copies)}. Continuing with the log"
            f" of {best} loses any later records that only the lost nodes stored. {FENCE}. Then add"
            f" -e replicad_accept_data_loss={cluster}"
        )
    return problems


def restore_plan(
    hosts: Mapping[str, Survey],
    archives: Mapping[str, Archive],
    *,
    file: str,
    checksum: str,
    from_archive: bool,
    policies: Sequence[str],
) -> Json:
    """Choose what to restore.

    Args:
        hosts: The surveys of the nodes.
        archives: The archives that the operator has not chosen to ignore, by host.
        file: The backup on the controller. With ``from_archive``, it exists only after an interrupted run.
        checksum: The file's SHA-256, or "" if it does not exist.
        from_archive: Whether the operator has not specified a backup.
        policies: The paths of the policies with which the archives were inspected.

    Returns:
        ``problems``; ``archiver``, the host whose archive must first be converted to ``file``, or ""; ``restored``,
        the hosts that an interrupted run has finished; ``log_id``, the ID that it chose, or ""; and ``newest_ms``, the
        time of the last record to restore, or 0.
    """
    begun = [host for host, survey in hosts.items() if survey["restore_marker"][:1] == [checksum]]
    restored = [host for host in begun if hosts[host]["log_id"]]
    log_ids = {hosts[host]["restore_marker"][-1] for host in restored}
    source = log_end_of(Path(file))
    archiver = ""
    problems = []
    if not restored:  # otherwise, the restored cluster may already have extended the archive
        problems = list(_archive_problems(archives, "the backup", source))
    if from_archive and (problems or not begun):
        archiver = _newest(archives)
        source = archives.get(archiver, {})
        problems = list(_source_problems(archives, archiver, policies))
    if len(log_ids) > 1:
        problems.append(
            f"Separate --limit runs left {listed(restored)} with different log IDs. Stop replicad.service on all hosts,"
            " move their data directories away, and restore all hosts in one run"
        )
    problems += _surviving_log_problems(hosts, restored, source)
    return {
        "problems": problems,
        "archiver": archiver,
        "restored": restored,
        "log_id": min(log_ids, default=""),
        "newest_ms": source.get("newest_ms", 0),
    }


def backup_problems(end: LogEnd, name: str, fleet_dir: str) -> list[str]:
    """Return a problem if a backup of the current history extends past ``end``, the end of the copy with this name.

    The saved checkpoints reveal this even if the backups are stored elsewhere.
    """
    policies = policy_files(fleet_dir)
    sizes = {}
    for file in Path(fleet_dir).glob("checkpoints/*.checkpoint"):
        checkpoint = re.match(r"(\S+)\n([0-9]+)\n", file.read_text(errors="replace"))
        if checkpoint and policies and f"log {checkpoint[1]}+" in plain_text(policies[-1]):
            sizes[int(checkpoint[2])] = file.stem
    size = max(sizes, default=0)
    if size <= end.get("size", 0):
        return []
    return [
        f"The backup {sizes[size]} is newer: it has {size:,} records, but {name} has {describe_end(end)}. To keep them"
        " all, run replicad.cluster.restore -e backup=FILE. To abandon them, add -e replicad_ignore_backups=true"
    ]


def _is_newer(end: LogEnd, *, than: LogEnd) -> bool:
    if not end.get("size") or not than.get("size"):
        return bool(end.get("size"))
    if end["log_id"] != than["log_id"]:
        # A restore skips many epochs, but only those of its source, and the last record may be misdated. If the two
        # disagree, each copy counts as newer than the other, so that the operator has to choose.
        return end["newest_ms"] > than["newest_ms"] or end["last_epoch"] > than["last_epoch"]
    return (end["last_epoch"], end["size"]) > (than["last_epoch"], than["size"])


def _newest(ends: Mapping[str, LogEnd]) -> str:
    """Return the name of the most recent copy, or "" if none has records."""
    newest = ""
    for name, end in ends.items():
        if _is_newer(end, than=ends.get(newest, {})):
            newest = name
    return newest


def _archive_problems(archives: Mapping[str, Archive], name: str, end: LogEnd) -> Iterator[str]:
    """Yield a problem for each archive that is, or may be, newer than the copy with this name."""
    for host, archive in archives.items():
        override = (
            f"add {host} to -e replicad_ignore_archives=HOST,HOST"
            if len(archives) > 1
            else f"add -e replicad_ignore_archives={host}"
        )
        if archive["problem"]:
            yield f"The archive of {host} cannot be checked: {archive['problem']}. To continue without it, {override}"
        elif _is_newer(archive, than=end):
            yield (
                f"The archive of {host} is newer: it has {describe_end(archive)}, but {name} has {describe_end(end)}."
                f" To keep them all, run replicad.cluster.restore without a backup. To abandon them, {override}"
            )


def _rollback_problems(archives: Mapping[str, Archive], rows: Sequence[StatusRow]) -> Iterator[str]:
    """A majority lacks archived records only if it was reverted. The status must be read after the archives."""
    for host, archive in archives.items():
        sizes = [row["size"] for row in rows if row["reachable"] and row["log_id"] == archive.get("log_id")]
        if sizes and archive["size"] > max(sizes):
            yield (
                f"The archive of {host} has {describe_end(archive)}, but no survivor has more than {max(sizes):,}, so"
                " they may have been reverted to snapshots. To keep the records, stop the survivors, move their data"
                " directories away and run replicad.cluster.restore. To abandon them, add"
                f" -e replicad_ignore_archives={host}"
            )


def _source_problems(archives: Mapping[str, Archive], archiver: str, policies: Sequence[str]) -> Iterator[str]:
    yield from _archive_problems(archives, archiver, archives.get(archiver, {}))
    if not archiver and not any(archive["problem"] for archive in archives.values()):
        yield "There is no archive with records to restore. Check the replicad_archivers group, or pass -e backup=FILE"
    elif archiver and archives[archiver]["retired_keys"]:
        yield (
            f"The archive of {archiver} was signed with keys that have since been replaced. Unless they were stolen,"
            f" add -e replicad_restore_policy={policies[archives[archiver]['policy_index']]}"
        )


def _surviving_log_problems(hosts: Mapping[str, Survey], restored: list[str], source: LogEnd) -> Iterator[str]:
    """A log is moved aside only if it is provably outdated and cannot be part of a working cluster."""
    ends = {host: survey["log_end"] for host, survey in hosts.items() if survey["log_id"] and host not in restored}
    is_majority = 2 * sum(not end.get("partial") for end in ends.values()) > len(hosts)
    for host, end in ends.items():
        if is_majority or not end or not _is_newer(source, than=end):
            yield (
                f"{host} already has a log. To continue with it, run replicad.cluster.recover and name the lost nodes."
                " To abandon it, stop replicad.service on the host and move its data directory away"
            )


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        filters = (
            host_list,
            saved_policies,
            former_policies,
            policy_for,
            public_keys,
            describe_end,
            recovery_problems,
            restore_plan,
            backup_problems,
        )
        return {function.__name__: function for function in filters}
