"""Derive the cluster verdict from the status rows.

If posts cannot commit, the master reports the reason in the ``obstacle`` field of its status. Each node also reports
the problems that it detects locally. The checks in this module rank these reports by severity and also detect
conditions that no single node can see.

Each check takes the master's status and all rows, and returns a verdict or None. Register new checks in ``_CHECKS``.
Adding a new kind of node problem requires no change here.

Faults take precedence over warnings, because a warning (such as an expiring certificate) can persist for days without
affecting replication.

A worker's health is DEGRADED if it responds to the master but is too slow to store new records.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from replicad.admin.status import retention, silence
from replicad.admin.status.failover import failover_of
from replicad.admin.status.rows import (
    SILENCE_PROBLEMS,
    TIMESTAMP_PROBLEMS,
    Condition,
    Row,
    newest_master,
    open_master,
    statuses_of,
)
from replicad.admin.status.silence import Senders
from replicad.admin.status.timestamps import timestamp_problem
from replicad.admin.status.verdict import Verdict
from replicad.client.types import Status
from replicad.core.effects import Obstacle
from replicad.core.health import Reason, is_warning, rank_of
from replicad.log.voters import commit_quorum

_NO_POSTS = "The cluster is not accepting posts"
_STILL_ACCEPTS = "the cluster still accepts posts"
_SEE_NOTES = "see the note for each node"
#: Reverting to a snapshot can also restore an outdated config, key or certificate.
_OBSTACLES_TO_CATCHING_UP = [reason for reason in Reason if reason != Reason.ROLLED_BACK and not is_warning(reason)]


def verdict_of(
    rows: Sequence[Row],
    *,
    gateway: Verdict | None = None,
    archives: Sequence[str] = (),
    senders: Senders = Senders.INCLUDE,
) -> Verdict:
    """Return the cluster verdict, which reflects the most serious problem.

    The nodes do not know which gateways and archivers should exist, so the caller can add a warning about a
    ``gateway``, and the consumer names of the ``archives``.
    """
    master = newest_master(statuses_of(rows))
    if master is None:
        return _no_master(rows)
    if senders is Senders.ONLY:
        return silence.senders_verdict(master, rows)
    for check in _CHECKS:
        if verdict := check(master, rows):
            return verdict
    # Senders and timestamps come last, so that neither a writer nor a third party can hide a fault in the cluster.
    silent = silence.sender_silent(rows) if senders is Senders.INCLUDE else None
    if verdict := gateway or retention.archive_missing(master, archives) or silent or timestamp_problem(rows):
        return verdict
    others = " and the only node" if len(rows) == 1 else f", and all {len(rows)} nodes are healthy"
    return Verdict(Condition.OK, "", f"All is well: {master.node} is the master{others}", "")


def _no_master(rows: Sequence[Row]) -> Verdict:
    """Return the verdict for a cluster with no reachable master."""
    statuses = statuses_of(rows)
    heard_masters = [status.master for status in statuses if status.master]
    # The node with the longest log has the most useful diagnosis. In a new cluster, any node will do.
    fullest = max(statuses, key=lambda status: status.size)
    if heard_masters:  # the master may be reachable from other hosts
        summary = f"The cluster may not be accepting posts: the master {heard_masters[0]} is not responding"
    else:
        summary = f"{_NO_POSTS}: there is no master; {fullest.node}: {fullest.detail}"
    is_new = not _unreachable(rows) and not any(status.size or status.epoch for status in statuses)
    remedy = _remedy_without_master(rows, fullest, is_master_heard=bool(heard_masters))
    return Verdict(Condition.CRITICAL, "new_cluster" if is_new else "no_master", summary, remedy)


def _remedy_without_master(rows: Sequence[Row], fullest: Status, *, is_master_heard: bool) -> str:
    """Return the remedy for a cluster without a master. ``fullest`` is the node with the longest log."""
    for problem in fullest.problems:
        if problem.reason in (Reason.NOT_LISTED, Reason.FIREWALL_OUTDATED):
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
    """Return the remedy for a forked log, or "" if there is no fork. Waiting or promotion cannot resolve a fork."""
    if len({status.root for status in statuses_of(rows) if status.size}) < 2:
        return ""  # the node whose log was kept still reports the fork after the others are reset
    fault = _worst_problem(rows, with_warnings=False)
    if fault is None or fault.reason != Reason.FORK:
        return ""
    remedy = f"the log has forked: {fault.remedy}"
    return f"{_remedy(rows)}; {remedy}" if _unreachable(rows) else remedy


def _remedy_for_new_disks(rows: Sequence[Row]) -> str:
    """Return the remedy for a cluster that cannot elect a master because too many nodes are recovering.

    Return "" if that is not the cause, or if any node is unreachable.
    """
    voters = [row for row in rows if row.voter]
    partial = [row.name for row in voters if row.partial]
    if any(row.status is None for row in rows) or not any(status.size for status in statuses_of(rows)):
        return ""
    if not partial or len(voters) - len(partial) >= commit_quorum(len(voters)):
        return ""
    promotion = _promotion_without_majority(_fullest_voter(voters), rows)
    return f"check that the right disks are mounted on {', '.join(partial)}; if their data is lost: {promotion}"


def _remedy_after_rollback(rows: Sequence[Row]) -> str:
    """Return the remedy for an outage caused by rolled-back voter disks, or "" if no intervention is needed."""
    voters = [row for row in rows if row.voter]
    if not any(row.has_problem(Reason.ROLLED_BACK) for row in voters):
        return ""
    master = newest_master(statuses_of(rows))
    whole = statuses_of(row for row in voters if not row.partial)
    if len(whole) >= commit_quorum(len(voters)):
        if master or any(status.master or status.failover == "automatic" for status in whole):
            return ""
        return f"replicad-cli promote {max(whole, key=_progress).node}"
    if any(row.status is None for row in rows):  # an unreachable node may hold the records that the others lost
        are_all_known = all(row.entry for row in rows)
        return _remedy(rows) if are_all_known else f"{_remedy(rows)}; omit the addresses of removed nodes"
    if len(voters) == 2 and open_master(rows):  # the master can recover the only other voter without a majority
        return ""
    # While there is a master, no other node can be promoted.
    return _promotion_without_majority(master or _fullest_voter(voters), rows)


def _promotion_without_majority(candidate: Status, rows: Sequence[Row]) -> str:
    """Return instructions for promoting ``candidate`` without a majority.

    If a non-voter has more records than the candidate, the instructions promote that node instead.
    """
    fullest = max(statuses_of(row for row in rows if not row.voter), key=_progress, default=None)
    if fullest and fullest.commit_size > candidate.size:  # promoting the candidate would ignore these records
        return (
            f"{fullest.node} has the most records: make it a voter (see docs/operate/failover.md), then run: "
            f"replicad-cli promote {fullest.node} --accept-data-loss"
        )
    return f"replicad-cli promote {candidate.node} --accept-data-loss"


def _fullest_voter(voters: Sequence[Row]) -> Status:
    """Return the voter with the most records. Among voters with identical logs, prefer one that is not recovering."""
    fullest = max(statuses_of(voters), key=_progress)
    whole = statuses_of(row for row in voters if not row.partial)
    return next((status for status in whole if (status.size, status.root) == (fullest.size, fullest.root)), fullest)


def _progress(status: Status) -> tuple[int, int]:
    """Return a sort key that ranks nodes by how up to date their logs are.

    The commit size is compared first because uncommitted records may be stale.
    """
    return status.commit_size, status.size


def _two_masters(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report a second active master."""
    if master.state != "open":
        return None
    for rival in statuses_of(row for row in rows if row.is_open and row.status is not master):
        if rival.obstacle:  # it has been deposed but does not know it yet
            remedy = (
                f"stop {rival.node}, or restore its connectivity; it will step down once it reaches the other nodes"
            )
        elif rival.log_id != master.log_id or _votes(rival) != _votes(master):
            remedy = (
                "do not delete anything; stop one of them, correct `nodes`, and choose the log to keep "
                "(see `replicad-cli reset --help`)"
            )
        else:
            # Two masters cannot both hold a majority of the same voters, so this response predates a switchover.
            continue
        summary = f"There are two masters: {rival.node} and {master.node} both accept posts, and their logs diverge"
        return Verdict(Condition.CRITICAL, "two_masters", summary, remedy)
    return None


def _votes(status: Status) -> dict[str, bool]:
    """Return the ``voter`` flag of every node listed in ``status``, keyed by node name."""
    return {node.name: node.voter for node in status.nodes}


def _master_cannot_commit(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report why the master cannot commit. If a newer release reports an unknown reason, use a generic message."""
    obstacle = master.obstacle
    if not obstacle:
        return None
    name = master.node
    if master.state == "open":
        summary = f"{_NO_POSTS}: {name} rejects them: {master.refusal}"
    else:
        summary = f"{_NO_POSTS}: the master {name} is {master.state}: {master.detail}"
    remedy = _remedy(rows, otherwise=_SEE_NOTES)
    if obstacle == Obstacle.NOT_OPEN and not _unreachable(rows):
        remedy = f"wait; if the state does not change, check the log of {name}"
    elif obstacle == Obstacle.DISK_FULL:
        remedy = f"free disk space on {name}, or change the master with `replicad-cli switchover`"
    elif obstacle == Obstacle.DISK_STALLED:
        summary = f"{_NO_POSTS}: the disk of the master {name} is stalled"
        remedy = f"check the data disk on {name}, or change the master with `replicad-cli switchover`"
    elif obstacle == Obstacle.NO_MAJORITY:
        causes = "".join(f"; {row.name}: {row.note}" for row in rows if row.voter and row.health == "DEGRADED")
        summary = f"The master has no majority: {name} cannot commit posts{causes}"
    elif obstacle == Obstacle.WRITE_CONCERN:
        summary = (
            f"Posts with the default write concern time out: {name} has fewer available voters than "
            "write_concern.default requires"
        )
    if obstacle not in (Obstacle.DISK_FULL, Obstacle.DISK_STALLED):
        remedy = _remedy_for_fork(rows) or _remedy_after_rollback(rows) or remedy
    return Verdict(Condition.CRITICAL, str(obstacle), summary, remedy)


def _fork(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report a node that has committed records missing from the master's log.

    A fork is critical even if the cluster still accepts posts.
    """
    for row in rows:
        for problem in row.problems:
            if problem.reason == Reason.FORK:
                summary = f"The log has forked: {row.name} has committed records missing from the master {master.node}"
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
    """Warn if any node's `nodes` setting differs from the master's.

    The nodes can miss such a mismatch, because each compares its settings only with the peers listed in its own config.
    """
    names = [status.node for status in statuses_of(rows) if _votes(status) != _votes(master)]
    if not names:
        return None
    summary = f"The nodes or voters configured on {', '.join(names)} differ from those on the master {master.node}"
    remedy = "make `nodes` identical in all configs and restart the affected nodes"
    return Verdict(Condition.WARNING, Reason.SETTINGS_DIFFER.value, f"{summary}: {_STILL_ACCEPTS}", remedy)


def _node_has_fault(_: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report the most serious fault on any node. This runs early because later checks may detect only its symptoms."""
    return _worst_problem(rows, with_warnings=False)


def _worst_problem(rows: Sequence[Row], *, with_warnings: bool) -> Verdict | None:
    """Return a WARNING verdict for the most serious problem that any node reports, or None."""
    warnings = []
    for row in rows:
        for problem in row.problems:
            if problem.reason == Reason.LINK_DOWN and not row.links_down:
                continue  # the link has recovered, or the peer is down
            if problem.reason in (*SILENCE_PROBLEMS, *TIMESTAMP_PROBLEMS):
                continue  # checked later, because no node is at fault
            if problem.reason == Reason.RETENTION_WAITS:
                continue  # checked separately, after the consumer problems that may cause it
            if problem.reason == Reason.ROLLED_BACK and row.has_problem(*_OBSTACLES_TO_CATCHING_UP):
                continue  # the remedy is to wait, but another problem may keep the node from catching up
            if with_warnings or not is_warning(problem.reason):
                summary = f"{row.name} needs attention: {problem.text}"
                warnings.append(Verdict(Condition.WARNING, problem.reason, summary, problem.remedy))
    return min(warnings, key=lambda warning: rank_of(warning.reason), default=None)


def _partial_view(_: Status, rows: Sequence[Row]) -> Verdict | None:
    """Warn if some nodes are behind a proxy and could not be queried, since their problems would go unnoticed."""
    names = ", ".join(row.name for row in rows if row.is_out_of_reach)
    if not names:
        return None
    summary = f"The status is incomplete: {names} could not be queried directly; the cluster accepts posts"
    return Verdict(Condition.WARNING, "partial_view", summary, "check from a host that can reach the nodes directly")


def _node_behind(_: Status, rows: Sequence[Row]) -> Verdict | None:
    names = [row.name for row in rows if row.health == "DEGRADED"]
    if not names:
        return None
    verb = "is" if len(names) == 1 else "are"
    summary = f"{', '.join(names)} {verb} behind: {_STILL_ACCEPTS}"
    remedy = "wait; if the lag does not decrease, check the node's disk and network, and limits.catch_up_rate"
    return Verdict(Condition.WARNING, "node_behind", summary, remedy)


def _node_has_warning(_: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report the most serious warning on any node.

    This check is skipped if any node is unhealthy, so that a mere warning does not hide the more important problem.
    """
    if any(row.health != "HEALTHY" for row in rows):
        return None
    return _worst_problem(rows, with_warnings=True)


def _node_needs_attention(_: Status, rows: Sequence[Row]) -> Verdict | None:
    """Report nodes that need attention for a reason not covered by an earlier check."""
    names = [row.name for row in rows if row.condition is not Condition.OK]
    if not names:
        return None
    verb = "needs" if len(names) == 1 else "need"
    summary = f"{', '.join(names)} {verb} attention: {_STILL_ACCEPTS}"
    return Verdict(Condition.WARNING, "node_needs_attention", summary, _SEE_NOTES)


def _no_failover(_: Status, rows: Sequence[Row]) -> Verdict | None:
    if not failover_of(rows).is_lost:
        return None
    summary = f"Failover is unavailable: {_STILL_ACCEPTS}"
    return Verdict(Condition.WARNING, "no_failover", summary, "see the reason under failover")


def _mixed_versions(_: Status, rows: Sequence[Row]) -> Verdict | None:
    versions = sorted({status.version for status in statuses_of(rows)})
    if old := [version for version in versions if re.match(r"0\.[0-8]\.", version)]:
        summary = f"Release {', '.join(old)} is no longer supported, so this status may be incomplete"
        return Verdict(Condition.WARNING, "unsupported_version", summary, "upgrade the older nodes to 0.9 first")
    if len(versions) == 1:
        return None
    summary = f"The nodes run different versions ({', '.join(versions)}): {_STILL_ACCEPTS}"
    return Verdict(Condition.WARNING, "mixed_versions", summary, "upgrade the older nodes one at a time")


#: Checks for a cluster that has a master. The first match becomes the verdict, so causes precede symptoms.
_CHECKS = (
    _two_masters,
    _master_cannot_commit,
    _fork,
    _node_unreachable,
    _nodes_differ,
    _node_has_fault,
    _partial_view,
    _node_behind,
    _node_has_warning,
    _node_needs_attention,
    _no_failover,
    _mixed_versions,
    retention.archive_broken,
    retention.archiver_down,
    retention.archive_erasure_pending,
    retention.consumer_expired,
    retention.consumer_late,
    retention.retention_waits,
)


def _remedy(rows: Sequence[Row], *, otherwise: str = "") -> str:
    """Return advice on restoring unreachable nodes.

    If all nodes are reachable, return the remedy for the most serious node fault, falling back to ``otherwise``.
    """
    stopped = ", ".join(_unreachable(row for row in rows if not row.runs))
    hidden = ", ".join(_unreachable(row for row in rows if row.runs))
    remedies = []
    if stopped:
        remedies.append(f"start {stopped}")
    if hidden:
        remedies.append(f"other nodes can see {hidden}: check the address in `nodes`, firewalls and the certificate")
    if remedies:
        return "; ".join(remedies)
    fault = _worst_problem(rows, with_warnings=False)
    return fault.remedy if fault else otherwise


def _unreachable(rows: Iterable[Row]) -> list[str]:
    """Return the names of unreachable nodes, falling back to the address if the name is unknown."""
    return [row.name if row.entry else row.address for row in rows if row.is_unreachable]
