"""Predict the effect of the next node failure.

The master reports which workers are ready (in sync and keeping up). It also reports the cluster's fault tolerance,
which is negative if too many voters have already failed. Because the master's view may be stale, this module
cross-checks the fault tolerance against the configs and connections that the workers report. If the cluster cannot
tolerate another failure, the resulting text explains why.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from replicad.admin.status.rows import Row, open_master, statuses_of
from replicad.client.types import Status
from replicad.core.effects import Obstacle
from replicad.core.fault_tolerance import survivable_failures
from replicad.core.health import Reason

MIN_VOTERS = 3  # with fewer, a single failure leaves no majority


class Failover(NamedTuple):
    """Whether the cluster would survive the next failure."""

    text: str
    is_lost: bool = False  # automatic failover is configured but would not currently work


def failover_text(rows: Sequence[Row]) -> str:
    """Describe whether another node would take over from the master, and how many more nodes can fail."""
    return failover_of(rows).text


def failover_of(rows: Sequence[Row]) -> Failover:
    """Predict the outcome of the next node failure."""
    voters = [row for row in rows if row.voter]
    if len(voters) < MIN_VOTERS:
        consequence = "posts stop if one fails, and no node can take over"
        if len(voters) == 2:
            return Failover(f"manual, 2 voters: {consequence}; add a third voter")
        return Failover(f"manual, 1 voter: {consequence}; add two voters")

    master_row = open_master(rows)
    master = master_row.status if master_row else None
    if not any(status.failover == "automatic" for status in statuses_of(voters)):
        if master is not None and master.spare is not None and master.spare < 1:
            return Failover("manual: posts stop if one more node fails")
        return Failover("manual: if the master fails, run `replicad-cli promote NODE`")
    if master is None:
        return Failover("NONE, no master is accepting posts", is_lost=True)
    return _automatic_failover(master, [row for row in voters if row is not master_row])


def fault_tolerance_of(rows: Sequence[Row]) -> int | None:
    """Return how many more voter failures the cluster can tolerate, or None if no master reports this number."""
    master_row = open_master(rows)
    if master_row is None or master_row.status is None:
        return None
    return _checked_spare(master_row.status, [row for row in rows if row.voter and row is not master_row])


def _checked_spare(master: Status, workers: Sequence[Row]) -> int | None:
    """Return the number of additional voters that can fail.

    This is the number reported by the master, reduced if the remaining workers would be unable to elect a successor.
    """
    if master.spare is None or master.spare <= 0 or master.failover != "automatic":
        return master.spare
    if _with_other_lists(master, workers):
        return 0
    quorum = master.commit_quorum
    ready = _ready(workers)
    candidates = [row for row in ready if not _why_not_electable(row, ready, quorum)]
    reaches = [len(ready) - len(_cut_off(row, ready)) for row in candidates]
    return min(master.spare, survivable_failures(reaches, quorum=quorum, needed=quorum))


def _ready(workers: Sequence[Row]) -> list[Row]:
    return [row for row in workers if row.entry and row.entry.ready]


def _cut_off(row: Row, ready: Sequence[Row]) -> list[str]:
    """Return the ready workers that ``row`` cannot reach."""
    return [voter.name for voter in ready if voter.name in row.links_down]


def _with_other_lists(master: Status, workers: Sequence[Row]) -> list[str]:
    """Return the workers whose configured voters or voter keys differ from the master's."""

    def keys_by_voter(status: Status) -> dict[str, object]:
        return {node.name: node.keys for node in status.nodes if node.voter}

    return [status.node for status in statuses_of(workers) if keys_by_voter(status) != keys_by_voter(master)]


def _doubt(master: Status, workers: Sequence[Row]) -> str:
    """Explain why an election might fail even though enough workers are ready. Return "" if it should succeed."""
    if names := _with_other_lists(master, workers):
        return f"the voters or keys in the config of {', '.join(names)} differ from the master's"
    for status in (master, *statuses_of(workers)):
        if any(problem.reason == Reason.SETTINGS_DIFFER for problem in status.problems):
            return f"the settings differ between {status.node} and other nodes"
    return ""


def _automatic_failover(master: Status, workers: Sequence[Row]) -> Failover:
    """Assess a cluster with automatic failover. ``workers`` contains the voters other than the master."""
    spare = _checked_spare(master, workers) or 0
    ready = _ready(workers)
    ready_are_majority = len(ready) >= master.commit_quorum
    posts_commit = spare >= 0 and not master.obstacle
    objections = [_why_not_electable(row, ready, master.commit_quorum) for row in ready]
    if posts_commit and ready_are_majority and all(objections):
        return Failover(f"NONE, no node can take over: {'; '.join(objections)}", is_lost=True)
    if spare == 0 and ready_are_majority and (doubt := _doubt(master, workers)):
        return Failover(f"NONE, {doubt}: posts may stop if the master fails", is_lost=True)
    if spare <= 0:
        causes = "".join(f", {row.name} is {_why_not_ready(row)}" for row in workers if row not in ready)
        if ready_are_majority:
            causes += ", write_concern.default or min_nodes needs more than a majority"
        if spare == 0:
            consequence = "posts stop if one more node fails"
        elif master.obstacle == Obstacle.NO_MAJORITY:
            consequence = "there is no majority"
        else:
            consequence = "posts have stopped"
        is_intended = posts_commit and len(ready) == len(workers)  # only the settings rule out a failure
        return Failover(f"NONE{causes}: {consequence}", is_lost=not is_intended)
    if master.obstacle:
        return Failover("NONE, no master is accepting posts", is_lost=True)
    nodes = "one more node" if spare == 1 else f"{spare} more nodes"
    return Failover(f"automatic, {nodes} may fail")


#: Problems that keep a worker from being ready, phrased to follow "the node is".
_UNFIT = {
    Reason.DAMAGED: "corrupt",
    Reason.DISK_FULL: "out of disk space",
    Reason.CERTIFICATE_EXPIRED: "missing a valid certificate",
}


def _why_not_ready(row: Row) -> str:
    """Explain why the master does not consider a worker ready."""
    if row.status is None:
        return "unreachable"
    if row.partial:
        return "recovering"
    for reason, words in _UNFIT.items():
        if row.has_problem(reason):
            return words
    if row.health == "DEGRADED":
        return "slow" if row.has_slow_disk else "behind"
    is_connected = row.status.state == "following" and row.health == "HEALTHY"
    return "out of disk space, starting or stopping" if is_connected else "not following the master"


def _why_not_electable(row: Row, ready: Sequence[Row], quorum: int) -> str:
    """Explain why the ``ready`` workers cannot elect the node in ``row`` as master. Return "" if they can."""
    if row.priority == 0:
        return f"{row.name} has priority 0"
    if row.status and row.status.failover == "manual":
        return f"{row.name} has failover: manual"
    cut_off = _cut_off(row, ready)
    if len(ready) - len(cut_off) < quorum:
        return f"{row.name} has no connection to {', '.join(cut_off)}"
    return ""
