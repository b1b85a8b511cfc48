"""Merge status responses into one row per node.

Each row combines what a node reports about itself (its state and problems) with what another node reports about it.
Every status response describes all configured nodes, but only the master's response includes the other nodes' health
and lag.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from replicad.admin.status.survey import OutOfReach, StatusResult, statuses_in
from replicad.client.types import NodeStatus, Problem, Status
from replicad.core.health import Reason
from replicad.errors import ServiceError

NORMAL_STATES = ("open", "following")  # for a master and a worker, respectively
UNKNOWN_NAME = "?"  # shown for an unreachable address that is not in any config

#: Problems that a timestamp authority can cause.
TIMESTAMP_PROBLEMS = (Reason.TIMESTAMP_OVERDUE, Reason.TIMESTAMP_SKEW)

#: Problems of the cluster's clients, which the master reports.
SILENCE_PROBLEMS = (Reason.ARCHIVER_DOWN, Reason.SENDER_SILENT)

#: Problems omitted from a node's note.
_SHOWN_ELSEWHERE = (
    *TIMESTAMP_PROBLEMS,
    *SILENCE_PROBLEMS,
    Reason.LINK_DOWN,  # ``links_down`` is more recent
    Reason.NOT_LISTED,  # already in the node's ``detail``, which also names the peers
    Reason.RETENTION_WAITS,  # cluster-wide, so shown on a separate line
)


class Condition(StrEnum):
    """The health of a node or the cluster."""

    OK = "ok"
    WARNING = "warning"  # posts commit, but something needs attention
    CRITICAL = "critical"  # for the cluster: posts or reads fail, or the nodes disagree about the log


@dataclass(frozen=True, slots=True)
class Row:
    """The combined status information for one node."""

    name: str
    address: str
    status: Status | None  # the node's own report, or None if it did not respond
    error: str  # why it did not respond
    entry: NodeStatus | None  # from the master's status, or from another node's if there is no master
    seen_by_master: bool  # whether ``entry`` came from the master
    lag: int | None  # in records; None if unknown
    links_down: tuple[str, ...] = ()  # responding nodes that this node cannot connect to
    is_out_of_reach: bool = False  # it did not respond, but only because this host is behind a proxy
    is_listed: bool = True  # listed in the master's config, or in any config if there is no master
    runs: bool = False  # it did not respond, but is in contact with other nodes

    @property
    def voter(self) -> bool:
        """Whether the node counts toward a majority."""
        return self.entry is not None and self.entry.voter and self.is_listed

    @property
    def role(self) -> str | None:
        """Either "master" or "worker"; None if unknown."""
        if self.status is not None:
            return self.status.role
        return self.entry.role if self.entry else None

    @property
    def priority(self) -> int | None:
        """The node's election priority, or None if unknown."""
        return self._best_entry.priority if self._best_entry else None

    @property
    def partial(self) -> bool | None:
        """Whether the node is recovering, or None if unknown."""
        if self.status is None and not self.seen_by_master:  # workers do not track this for their peers
            return None
        return self._best_entry.partial if self._best_entry else None

    @property
    def _best_entry(self) -> NodeStatus | None:
        """The node's details as reported by the node itself or, failing that, by another node."""
        if self.status is not None:
            for entry in self.status.nodes:
                if entry.name == self.name:
                    return entry
        return self.entry

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The problems that the node itself reports."""
        return self.status.problems if self.status else ()

    @property
    def restrained(self) -> list[str]:
        """The principals whose posts the node is rejecting to protect the disks."""
        problems = [problem for problem in self.problems if problem.reason == Reason.WRITER_RESTRAINED]
        return [name for problem in problems for name in problem.value("principals").split()]

    def has_problem(self, *reasons: Reason) -> bool:
        """Return whether the node has a problem with one of these reasons."""
        return any(problem.reason in reasons for problem in self.problems)

    @property
    def has_slow_disk(self) -> bool:
        return self.has_problem(Reason.DISK_SLOW, Reason.DISK_STALLED)

    @property
    def is_unreachable(self) -> bool:
        """Whether the node failed to respond. Nodes that are merely hidden behind a proxy do not count."""
        return self.status is None and not self.is_out_of_reach

    @property
    def is_open(self) -> bool:
        """Whether the node is a master in the ``open`` state."""
        return self.status is not None and self.status.role == "master" and self.status.state == "open"

    @property
    def health(self) -> str:
        """HEALTHY, DEGRADED, SUSPECTED or UNHEALTHY as reported by the master, or "unknown"."""
        if not self.seen_by_master or self.entry is None:
            return "unknown"
        if self.entry.health != "self":
            return self.entry.health
        # This is the master, which does not rate itself.
        if not self.is_open:
            return "UNHEALTHY"
        return "DEGRADED" if self.has_slow_disk else "HEALTHY"

    @property
    def condition(self) -> Condition:
        if self.is_unreachable or self.health == "UNHEALTHY" or self.has_problem(Reason.FORK):
            return Condition.CRITICAL
        if self.health != "HEALTHY" or self._faults() or self.symptoms():
            return Condition.WARNING
        return Condition.OK

    @property
    def note(self) -> str:
        """Remarks and advice for the operator, for display only. Empty for a healthy voter."""
        remarks = self._faults()
        if self.entry is not None and not self.entry.voter:
            remarks.append("not a voter")
        return "; ".join(remarks + self.symptoms())

    def _faults(self) -> list[str]:
        """Describe what is wrong with the node itself."""
        remarks = []
        if self.error:
            remarks.append(self.error)
        for problem in self.problems:
            if problem.reason not in _SHOWN_ELSEWHERE:
                remarks.append(problem.text)
            if problem.reason == Reason.QUARANTINED:  # the message is only a count; the remedy shows how to list them
                remarks.append(problem.remedy)
        return remarks

    def symptoms(self) -> list[str]:
        """Describe why the node is not fully participating in replication."""
        remarks = []
        if not self.is_listed:
            remarks.append("the master's config does not list it")
        if self.partial and not self.has_problem(Reason.ROLLED_BACK):  # the rollback message already covers this
            remarks.append("recovering: does not count toward a majority until it is in sync")
        if self.links_down:
            remarks.append(f"no connection to {', '.join(self.links_down)}")
        explanation = ""
        if self.status is not None:
            explanation = self.status.refusal if self.status.state in NORMAL_STATES else self.status.detail
        if explanation:
            remarks.append(explanation)
        if self.seen_by_master and self.entry is not None:
            # Avoid duplicates: the master may relay the node's own explanation or hit the same error as this host.
            detail = self.entry.detail
            if detail and detail not in explanation and detail not in self.error:
                remarks.append(f"the master reports: {detail}")
        return remarks


def rows_of(responses: Mapping[str, StatusResult]) -> list[Row]:
    """Build one row per node from responses keyed by address. At least one response must be a Status."""
    statuses = {status.node: status for status in statuses_in(responses)}
    master = newest_master(statuses.values())
    best_informed = master or next(iter(statuses.values()))
    entries = {entry.name: entry for entry in best_informed.nodes}
    listed_names = set(entries)
    heard_names = set()
    for reporter in statuses.values():
        for entry in reporter.nodes:
            if entry.name == reporter.node:  # include every responding node, even if the master does not list it
                entries.setdefault(entry.name, entry)
            if entry.calls or entry.name == reporter.master:
                heard_names.add(entry.name)

    rows = []
    for name, entry in entries.items():
        status = statuses.get(name)  # may have come from an address other than the configured one
        response = responses.get(entry.address)
        seen_by_master = master is not None and name in listed_names
        row = Row(
            name=name,
            address=entry.address,
            status=status,
            error=response.message if status is None and isinstance(response, ServiceError) else "",
            entry=entry,
            seen_by_master=seen_by_master,
            lag=_lag_of(entry, status) if seen_by_master else None,
            links_down=_links_down(status, statuses) if status else (),
            is_out_of_reach=isinstance(response, OutOfReach),
            is_listed=master is None or name in listed_names,
            runs=status is None and name in heard_names,
        )
        rows.append(row)

    configured = {entry.address for entry in entries.values()}
    for address, response in responses.items():
        if isinstance(response, ServiceError) and address not in configured:
            rows.append(
                Row(
                    UNKNOWN_NAME,
                    address,
                    status=None,
                    error=response.message,
                    entry=None,
                    seen_by_master=False,
                    lag=None,
                )
            )
    return rows


def _links_down(status: Status, responding: Mapping[str, Status]) -> tuple[str, ...]:
    """Return the nodes that responded to the survey but that this node cannot reach."""
    return tuple(entry.name for entry in status.nodes if entry.link_down and entry.name in responding)


def _lag_of(entry: NodeStatus, status: Status | None) -> int | None:
    """Return the node's lag as reported by the master, or None if it is unknown.

    The master reports a log size of 0 for any node that it has never contacted. If the reported size is 0, the lag is
    therefore treated as unknown unless the node itself confirms that its log is empty.
    """
    is_empty = status is not None and status.size == 0
    return entry.lag if entry.size or is_empty else None


def statuses_of(rows: Iterable[Row]) -> list[Status]:
    """Return the statuses of the nodes that responded."""
    return [row.status for row in rows if row.status is not None]


def newest_master(statuses: Iterable[Status]) -> Status | None:
    """Return the master with the highest epoch.

    There can be more than one, because a deposed master may not yet know that it has been replaced.
    """
    masters = [status for status in statuses if status.role == "master"]
    return max(masters, key=lambda master: master.epoch, default=None)


def open_master(rows: Sequence[Row]) -> Row | None:
    """Return the active master with the highest epoch, even if a full disk has made it read-only."""
    master = newest_master(status for status in statuses_of(rows) if status.state in ("open", "read-only"))
    if master is None:
        return None
    return next(row for row in rows if row.status is master)
