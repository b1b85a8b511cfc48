"""Combine the answers of a survey into one row for each node.

There are two sources. Each node reports its own state and its problems. Its status also has an *entry* for each node
in its config, but only the master's entries have the health and the lag of the others.

A *survey* asks all nodes for their status. The *lag* is the number of records that a node lacks. An *epoch* is the
number of a master's term. A master has *opened* its epoch when a majority has the epoch's first record.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from replicad.admin.status.survey import Answer, OutOfReach, statuses_in
from replicad.client.types import NodeStatus, Problem, Status
from replicad.core.health import Reason
from replicad.errors import ServiceError

NORMAL_STATES = ("open", "following")  # of a master and of a worker
UNKNOWN_NAME = "?"  # of an address that does not answer, and that is in no config

#: Problems that the note of a node omits.
_SHOWN_ELSEWHERE = (
    Reason.LINK_DOWN,  # ``links_down`` is more recent
    Reason.NOT_LISTED,  # the node's ``detail`` says it, and names the other nodes
    Reason.RETENTION_WAITS,  # it concerns the whole cluster, and has its own line
)


class Condition(StrEnum):
    """How well a node or the cluster is."""

    OK = "ok"
    WARNING = "warning"  # posts commit, but something needs attention
    CRITICAL = "critical"  # of the cluster: a post with the default write concern cannot commit, or there is a fork


@dataclass(frozen=True, slots=True)
class Row:
    """What a survey has learned about one node."""

    name: str
    address: str
    status: Status | None  # what the node reports itself; None if it does not answer
    error: str  # why it does not answer
    entry: NodeStatus | None  # its entry in the master's status; without a master, in another node's
    seen_by_master: bool  # whether that entry is the master's
    lag: int | None  # records; None if unknown
    links_down: tuple[str, ...] = ()  # nodes that answer, and to which this node has no connection
    is_out_of_reach: bool = False  # it does not answer only because this host is behind a proxy
    is_listed: bool = True  # in the config of the master; without a master, in any config
    runs: bool = False  # it does not answer, but other nodes hear it

    @property
    def voter(self) -> bool:
        """Whether the node counts for majorities."""
        return self.entry is not None and self.entry.voter and self.is_listed

    @property
    def role(self) -> str | None:
        """Either "master" or "worker"; None if unknown."""
        if self.status is not None:
            return self.status.role
        return self.entry.role if self.entry else None

    @property
    def priority(self) -> int | None:
        """The node's priority in elections; None if unknown."""
        return self._best_entry.priority if self._best_entry else None

    @property
    def partial(self) -> bool | None:
        """Whether the node has a new or restored disk and does not count yet; None if unknown."""
        if self.status is None and not self.seen_by_master:  # other workers do not know it
            return None
        return self._best_entry.partial if self._best_entry else None

    @property
    def _best_entry(self) -> NodeStatus | None:
        """The node's entry for itself; if it does not answer, that of another node."""
        if self.status is not None:
            for entry in self.status.nodes:
                if entry.name == self.name:
                    return entry
        return self.entry

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The problems that the node has found by itself."""
        return self.status.problems if self.status else ()

    def has_problem(self, *reasons: Reason) -> bool:
        """Return whether the node has a problem with one of these reasons."""
        return any(problem.reason in reasons for problem in self.problems)

    @property
    def has_slow_disk(self) -> bool:
        return self.has_problem(Reason.DISK_SLOW, Reason.DISK_STALLED)

    @property
    def is_unreachable(self) -> bool:
        """Whether the node does not answer, and a proxy does not explain that."""
        return self.status is None and not self.is_out_of_reach

    @property
    def is_open(self) -> bool:
        """Whether the node is a master in the state ``open``."""
        return self.status is not None and self.status.role == "master" and self.status.state == "open"

    @property
    def health(self) -> str:
        """HEALTHY, DEGRADED, SUSPECTED or UNHEALTHY, as the master reports it; else "unknown"."""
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
        """What the operator should know or do; "" for a healthy voter. It is only for display."""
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
            if problem.reason == Reason.QUARANTINED:  # the text has only a number; this command shows the records
                remarks.append(problem.remedy)
        return remarks

    def symptoms(self) -> list[str]:
        """Describe why the node does not take its full part in replication."""
        remarks = []
        if not self.is_listed:
            remarks.append("the master's config does not list it")
        if self.partial and not self.has_problem(Reason.ROLLED_BACK):  # that problem says the same
            remarks.append("partial: does not count until it is in sync")
        if self.links_down:
            remarks.append(f"no connection to {', '.join(self.links_down)}")
        explanation = ""
        if self.status is not None:
            explanation = self.status.refusal if self.status.state in NORMAL_STATES else self.status.detail
        if explanation:
            remarks.append(explanation)
        if self.seen_by_master and self.entry is not None:
            # Say nothing twice: the master repeats a node's reason for a refusal, and may get this host's error.
            detail = self.entry.detail
            if detail and detail not in explanation and detail not in self.error:
                remarks.append(f"the master reports: {detail}")
        return remarks


def rows_of(answers: Mapping[str, Answer]) -> list[Row]:
    """Return a row for each node, from the answers by address. At least one of them must be a Status."""
    statuses = {status.node: status for status in statuses_in(answers)}
    master = newest_master(statuses.values())
    best_informed = master or next(iter(statuses.values()))
    entries = {entry.name: entry for entry in best_informed.nodes}
    listed_names = set(entries)
    heard_names = set()
    for reporter in statuses.values():
        for entry in reporter.nodes:
            if entry.name == reporter.node:  # a node that answers gets a row, even if the master does not list it
                entries.setdefault(entry.name, entry)
            if entry.calls or entry.name == reporter.master:
                heard_names.add(entry.name)

    rows = []
    for name, entry in entries.items():
        status = statuses.get(name)  # it may have come from another address than the configured one
        answer = answers.get(entry.address)
        seen_by_master = master is not None and name in listed_names
        row = Row(
            name=name,
            address=entry.address,
            status=status,
            error=answer.message if status is None and isinstance(answer, ServiceError) else "",
            entry=entry,
            seen_by_master=seen_by_master,
            lag=_lag_of(entry, status) if seen_by_master else None,
            links_down=_links_down(status, statuses) if status else (),
            is_out_of_reach=isinstance(answer, OutOfReach),
            is_listed=master is None or name in listed_names,
            runs=status is None and name in heard_names,
        )
        rows.append(row)

    configured = {entry.address for entry in entries.values()}
    for address, answer in answers.items():
        if isinstance(answer, ServiceError) and address not in configured:
            rows.append(
                Row(
                    UNKNOWN_NAME, address, status=None, error=answer.message, entry=None, seen_by_master=False, lag=None
                )
            )
    return rows


def _links_down(status: Status, answering: Mapping[str, Status]) -> tuple[str, ...]:
    """Return the nodes that this one cannot call although they answer the survey."""
    return tuple(entry.name for entry in status.nodes if entry.link_down and entry.name in answering)


def _lag_of(entry: NodeStatus, status: Status | None) -> int | None:
    """Return the lag that the master reports, if it knows one: it has size 0 for a node that it has never reached."""
    is_empty = status is not None and status.size == 0
    return entry.lag if entry.size or is_empty else None


def statuses_of(rows: Iterable[Row]) -> list[Status]:
    """Return the statuses of the nodes that answer."""
    return [row.status for row in rows if row.status is not None]


def newest_master(statuses: Iterable[Status]) -> Status | None:
    """Return the master with the highest epoch: a deposed one may not know it yet."""
    masters = [status for status in statuses if status.role == "master"]
    return max(masters, key=lambda master: master.epoch, default=None)


def open_master(rows: Sequence[Row]) -> Row | None:
    """Return the master that has opened its epoch, even if its disk is full. Of two, the one with the higher epoch."""
    master = newest_master(status for status in statuses_of(rows) if status.state in ("open", "read-only"))
    if master is None:
        return None
    return next(row for row in rows if row.status is master)
