"""Derive the verdict on a cluster from the rows of a survey.

Whether posts can commit is the master's decision, which it reports as its *obstacle*. Each node also reports the
*problems* that it finds by itself. The checks here rank these, and add what no single node knows.

A check gets the master's status and all rows, and returns a verdict, or None if it finds nothing. To add one, list it
in ``_CHECKS``. A new problem of a node needs no change here.

A *row* is what is known about one node after all nodes were asked for their status. A *chore* is a problem that can
last for days while replication works, such as a certificate that expires soon; any other is a *fault*. A master is
*open* once it can accept posts. It rates a worker DEGRADED if that answers, but does not store new records in time.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from replicad.admin.status import retention
from replicad.admin.status.failover import failover_of
from replicad.admin.status.rows import Condition, Row, newest_master, open_master, statuses_of
from replicad.admin.status.verdict import Verdict
from replicad.client.types import Status
from replicad.core.effects import Obstacle
from replicad.core.health import Reason, is_chore, rank_of
from replicad.log.voters import commit_quorum

_NO_POSTS = "The cluster accepts no posts"
_STILL_ACCEPTS = "the cluster still accepts posts"
_SEE_NOTES = "follow the notes of the nodes"
#: A snapshot can also bring back an old config, key or certificate.
_OBSTACLES_TO_CATCHING_UP = [reason for reason in Reason if reason != Reason.ROLLED_BACK and not is_chore(reason)]


def verdict_of(rows: Sequence[Row]) -> Verdict:
    """Return the verdict on the cluster: its most serious problem."""
    master = newest_master(statuses_of(rows))
    if master is None:
        return _no_master(rows)
    for check in _CHECKS:
        if verdict := check(master, rows):
            return verdict
    others = "the only node" if len(rows) == 1 else f"all {len(rows)} nodes are healthy"
    return Verdict(Condition.OK, "", f"All is well: {master.node} is the master, and {others}", "")


def _no_master(rows: Sequence[Row]) -> Verdict:
    """Return the verdict if no node that answers is the master."""
    statuses = statuses_of(rows)
    heard_masters = [status.master for status in statuses if status.master]
    # The node with the most records knows best what is missing; in a new cluster, any node does.
    fullest = max(statuses, key=lambda status: status.size)
    if heard_masters:  # other hosts may reach it
        summary = f"The cluster may accept no posts: the master {heard_masters[0]} does not answer"
    else:
        summary = f"{_NO_POSTS}: no node is the master; {fullest.node}: {fullest.detail}"
    is_new = not _unreachable(rows) and not any(status.size or status.epoch for status in statuses)
    remedy = _remedy_without_master(rows, fullest, is_master_heard=bool(heard_masters))
    return Verdict(Condition.CRITICAL, "new_cluster" if is_new else "no_master", summary, remedy)


def _remedy_without_master(rows: Sequence[Row], fullest: Status, *, is_master_heard: bool) -> str:
    """Return how to get a master. ``fullest`` is the node with the most records."""
    for problem in fullest.problems:
        if problem.reason == Reason.NOT_LISTED:
            return problem.remedy
    if remedy := _remedy_for_fork(rows) or _remedy_after_rollback(rows):
        return remedy
    if not is_master_heard and (remedy := _remedy_for_new_disks(rows)):
        return remedy
    modes = {status.failover for status in statuses_of(rows)}
    may_need_no_promotion = is_master_heard or "automatic" in modes or fullest.size == 0
    if may_need_no_promotion:
        remedy = _remedy(rows, otherwise=f"wait a few seconds; then {_SEE_NOTES}")
        if is_master_heard and modes == {"manual"}:
            remedy += "; or promote another node: replicad-cli promote NODE"
        return remedy
    if silent := _unreachable(rows):
        return f"start {', '.join(silent)}; if the master is lost, promote another node: replicad-cli promote NODE"
    return "replicad-cli promote NODE"


def _remedy_for_fork(rows: Sequence[Row]) -> str:
    """Return what to do if posts have stopped and the log has forked, which no wait or promotion ends; else ""."""
    if len({status.root for status in statuses_of(rows) if status.size}) < 2:
        return ""  # the chosen node still reports the fork after the others were reset
    fault = _worst_problem(rows, with_warnings=False)
    if fault is None or fault.reason != Reason.FORK:
        return ""
    remedy = f"the log has forked: {fault.remedy}"
    return f"{_remedy(rows)}; {remedy}" if _unreachable(rows) else remedy


def _remedy_for_new_disks(rows: Sequence[Row]) -> str:
    """Return what to do if all nodes answer, but too few voters have the log to elect a master; else ""."""
    voters = [row for row in rows if row.voter]
    partial = [row.name for row in voters if row.partial]
    if any(row.status is None for row in rows) or not any(status.size for status in statuses_of(rows)):
        return ""
    if not partial or len(voters) - len(partial) >= commit_quorum(len(voters)):
        return ""
    promotion = _promotion_without_majority(_fullest_voter(voters), rows)
    return f"check that the right disks are mounted on {', '.join(partial)}; if their data is lost: {promotion}"


def _remedy_after_rollback(rows: Sequence[Row]) -> str:
    """Return what to do if posts have stopped because voters were rolled back; "" if not, or if they will resume."""
    voters = [row for row in rows if row.voter]
    if not any(row.has_problem(Reason.ROLLED_BACK) for row in voters):
        return ""
    master = newest_master(statuses_of(rows))
    whole = statuses_of(row for row in voters if not row.partial)
    if len(whole) >= commit_quorum(len(voters)):
        if master or any(status.master or status.failover == "automatic" for status in whole):
            return ""
        return f"replicad-cli promote {max(whole, key=_progress).node}"
    if any(row.status is None for row in rows):  # it may have the records that the others have lost
        are_all_known = all(row.entry for row in rows)
        return _remedy(rows) if are_all_known else f"{_remedy(rows)}; leave out the address of a node that was removed"
    if len(voters) == 2 and open_master(rows):  # it needs no majority to give the only other voter its vote back
        return ""
    # While there is a master, no other node can be promoted.
    return _promotion_without_majority(master or _fullest_voter(voters), rows)


def _promotion_without_majority(candidate: Status, rows: Sequence[Row]) -> str:
    """Return the command that promotes this voter, or a node without a vote that has more records."""
    fullest = max(statuses_of(row for row in rows if not row.voter), key=_progress, default=None)
    if fullest and fullest.commit_size > candidate.size:  # a promotion would not wait for its records
        return (
            f"{fullest.node} has the most records: give it a vote as in docs/operate/failover.md, and run: "
            f"replicad-cli promote {fullest.node} --accept-data-loss"
        )
    return f"replicad-cli promote {candidate.node} --accept-data-loss"


def _fullest_voter(voters: Sequence[Row]) -> Status:
    """Return the voter with the most records; of those with the same log, one that has its vote."""
    fullest = max(statuses_of(voters), key=_progress)
    whole = statuses_of(row for row in voters if not row.partial)
    return next((status for status in whole if (status.size, status.root) == (fullest.size, fullest.root)), fullest)


def _progress(status: Status) -> tuple[int, int]:
    """Return a key by which a node with more records sorts later. Uncommitted ones may be outdated."""
    return status.commit_size, status.size


def _two_masters(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report a second open master."""
    if master.state != "open":
        return None
    for rival in statuses_of(row for row in rows if row.is_open and row.status is not master):
        if rival.obstacle:  # it was replaced, and has not heard of that
            remedy = f"stop {rival.node}, or repair its network; it becomes a worker when it reaches the other nodes"
        elif rival.log_id != master.log_id or _votes(rival) != _votes(master):
            remedy = "delete nothing; stop one of them, correct `nodes`, and choose one log: replicad-cli reset --help"
        else:
            # Two nodes cannot have a majority of the same voters at once. This one answered just before a switchover.
            continue
        summary = f"There are two masters: {rival.node} and {master.node} both accept posts, and their logs diverge"
        return Verdict(Condition.CRITICAL, "two_masters", summary, remedy)
    return None


def _votes(status: Status) -> dict[str, bool]:
    """Return for each node in this node's config whether it has a vote."""
    return {node.name: node.voter for node in status.nodes}


def _master_cannot_commit(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report the master's obstacle. One that only a later release knows gets the general texts."""
    obstacle = master.obstacle
    if not obstacle:
        return None
    name = master.node
    if master.state == "open":
        summary = f"{_NO_POSTS}: {name} refuses them: {master.refusal}"
    else:
        summary = f"{_NO_POSTS}: the master {name} is {master.state}: {master.detail}"
    remedy = _remedy(rows, otherwise=_SEE_NOTES)
    if obstacle == Obstacle.NOT_OPEN and not _unreachable(rows):
        remedy = f"wait; if the state does not change, check the log of {name}"
    elif obstacle == Obstacle.DISK_FULL:
        remedy = f"free disk space on {name}, or move the master: replicad-cli switchover"
    elif obstacle == Obstacle.DISK_STALLED:
        summary = f"{_NO_POSTS}: the disk of the master {name} is stalled"
        remedy = f"check the disk of the data directory on {name}, or move the master: replicad-cli switchover"
    elif obstacle == Obstacle.NO_MAJORITY:
        causes = "".join(f"; {row.name}: {row.note}" for row in rows if row.voter and row.health == "DEGRADED")
        summary = f"The master has no majority: {name} cannot commit posts{causes}"
    elif obstacle == Obstacle.WRITE_CONCERN:
        summary = f"Posts with the default write concern time out: {name} has fewer voters than write_concern.default"
    if obstacle not in (Obstacle.DISK_FULL, Obstacle.DISK_STALLED):
        remedy = _remedy_for_fork(rows) or _remedy_after_rollback(rows) or remedy
    return Verdict(Condition.CRITICAL, str(obstacle), summary, remedy)


def _fork(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report a node with committed records that the master lacks. That is critical although posts commit."""
    for row in rows:
        for problem in row.problems:
            if problem.reason == Reason.FORK:
                summary = f"The log has forked: {row.name} has committed records that the master {master.node} lacks"
                return Verdict(Condition.CRITICAL, problem.reason, summary, problem.remedy)
    return None


def _node_unreachable(_: Status, rows: Sequence[Row]) -> Verdict | None:
    names = _unreachable(rows)
    if not names:
        return None
    verb = "is" if len(names) == 1 else "are"
    summary = f"{', '.join(names)} {verb} unreachable: {_STILL_ACCEPTS}"
    return Verdict(Condition.WARNING, "node_unreachable", summary, _remedy(rows))


def _nodes_differ(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Compare the lists of nodes. The nodes do that too, but not with a node that they do not list."""
    names = [status.node for status in statuses_of(rows) if _votes(status) != _votes(master)]
    if not names:
        return None
    summary = f"The nodes or votes in the config of {', '.join(names)} differ from those of the master {master.node}"
    remedy = "make `nodes` equal in all configs, and restart the nodes that have changed"
    return Verdict(Condition.WARNING, Reason.SETTINGS_DIFFER.value, f"{summary}: {_STILL_ACCEPTS}", remedy)


def _node_has_fault(_: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report a node's problem that may be the cause of what the later checks find."""
    return _worst_problem(rows, with_warnings=False)


def _worst_problem(rows: Sequence[Row], *, with_warnings: bool) -> Verdict | None:
    """Return the warning for the most serious problem that a node has found. See :func:`is_chore`."""
    warnings = []
    for row in rows:
        for problem in row.problems:
            if problem.reason == Reason.LINK_DOWN and not row.links_down:
                continue  # the link works again, or the other node is down
            if problem.reason == Reason.RETENTION_WAITS:
                continue  # it has its own check, after those of the consumers that may cause it
            if problem.reason == Reason.ROLLED_BACK and row.has_problem(*_OBSTACLES_TO_CATCHING_UP):
                continue  # its remedy is to wait, which may never end
            if with_warnings or not is_chore(problem.reason):
                summary = f"{row.name} needs attention: {problem.text}"
                warnings.append(Verdict(Condition.WARNING, problem.reason, summary, problem.remedy))
    return min(warnings, key=lambda warning: rank_of(warning.reason), default=None)


def _partial_view(_: Status, rows: Sequence[Row]) -> Verdict | None:
    """Warn if a proxy hides nodes, because their problems are unknown."""
    names = ", ".join(row.name for row in rows if row.is_out_of_reach)
    if not names:
        return None
    summary = f"Cannot tell everything from here: only the master reports on {names}; the cluster accepts posts"
    return Verdict(Condition.WARNING, "partial_view", summary, "ask from a host that reaches the nodes' own addresses")


def _node_behind(_: Status, rows: Sequence[Row]) -> Verdict | None:
    names = [row.name for row in rows if row.health == "DEGRADED"]
    if not names:
        return None
    verb = "is" if len(names) == 1 else "are"
    summary = f"{', '.join(names)} {verb} behind: {_STILL_ACCEPTS}"
    remedy = "wait; if the lag does not fall, check the disk and the network there, and limits.catch_up_rate"
    return Verdict(Condition.WARNING, "node_behind", summary, remedy)


def _node_has_chore(_: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report any other problem of a node, unless that would hide a node that is not healthy."""
    if any(row.health != "HEALTHY" for row in rows):
        return None
    return _worst_problem(rows, with_warnings=True)


def _node_needs_attention(_: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report the nodes that are not well for a reason that no earlier check names."""
    names = [row.name for row in rows if row.condition is not Condition.OK]
    if not names:
        return None
    verb = "needs" if len(names) == 1 else "need"
    summary = f"{', '.join(names)} {verb} attention: {_STILL_ACCEPTS}"
    return Verdict(Condition.WARNING, "node_needs_attention", summary, _SEE_NOTES)


def _no_failover(_: Status, rows: Sequence[Row]) -> Verdict | None:
    if not failover_of(rows).is_lost:
        return None
    summary = f"There is no failover: {_STILL_ACCEPTS}"
    return Verdict(Condition.WARNING, "no_failover", summary, "see the reason under failover")


def _mixed_versions(_: Status, rows: Sequence[Row]) -> Verdict | None:
    versions = sorted({status.version for status in statuses_of(rows)})
    if len(versions) == 1:
        return None
    summary = f"The nodes run the versions {', '.join(versions)}: {_STILL_ACCEPTS}"
    return Verdict(Condition.WARNING, "mixed_versions", summary, "upgrade the older nodes, one at a time")


#: The checks of a cluster with a master. The first problem is the verdict, so causes come before their effects.
_CHECKS = (
    _two_masters,
    _master_cannot_commit,
    _fork,
    _node_unreachable,
    _nodes_differ,
    _node_has_fault,
    _partial_view,
    _node_behind,
    _node_has_chore,
    _node_needs_attention,
    _no_failover,
    _mixed_versions,
    retention.archive_broken,
    retention.consumer_expired,
    retention.archive_not_awaited,
    retention.consumer_late,
    retention.retention_waits,
)


def _remedy(rows: Sequence[Row], *, otherwise: str = "") -> str:
    """Return what to do about the nodes that do not answer; if all answer, about the worst fault of a node."""
    stopped = ", ".join(_unreachable(row for row in rows if not row.runs))
    hidden = ", ".join(_unreachable(row for row in rows if row.runs))
    remedies = []
    if stopped:
        remedies.append(f"start {stopped}")
    if hidden:
        remedies.append(f"other nodes hear {hidden}: check the address in `nodes`, the firewalls and the certificate")
    if remedies:
        return "; ".join(remedies)
    fault = _worst_problem(rows, with_warnings=False)
    return fault.remedy if fault else otherwise


def _unreachable(rows: Iterable[Row]) -> list[str]:
    """Return the names of the nodes that do not answer; the address, if no node knows it."""
    return [row.name if row.entry else row.address for row in rows if row.is_unreachable]
