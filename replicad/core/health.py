"""The terms in which nodes describe their health.

A :class:`Report` is for the other nodes: it travels in each ping, and they use it to choose a master. A
:class:`Problem` is for the operator: it has a text and a remedy. :mod:`replicad.core.monitor` produces both.

Each node opens its own stream to each other node. "A can call B" means that the stream from A to B works. It says
nothing about the stream from B to A, because a firewall may block only one direction.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from replicad.core.settings import CoreSettings

MAX_SKEW_S = 1.0  # synchronized clocks differ by milliseconds
SYNCHRONIZE = "timedatectl set-ntp true, or install chrony"


class DiskState(StrEnum):
    """How well a disk works. OK is the empty string, so a state is true exactly if it is a fault."""

    OK = ""
    SLOW = "slow"  # synced writes take seconds: posts still commit
    STALLED = "stalled"  # a synced write takes longer than a post waits, or fails
    FULL = "full"


class Reason(StrEnum):
    """The problems that a node finds by itself, causes first. Each is a log event, a label and a verdict's reason."""

    FORK = "fork"
    ROLLED_BACK = "rolled_back"
    DISK_STALLED = "disk_stalled"
    DISK_FULL = "disk_full"
    DISK_SLOW = "disk_slow"
    CERTIFICATE_EXPIRED = "certificate_expired"
    NO_FILE_DESCRIPTORS = "no_file_descriptors"
    NOT_CALLABLE = "not_callable"
    CLIENT_PORT_CLOSED = "client_port_closed"
    LINK_DOWN = "link_down"
    RELOAD_REFUSED = "reload_refused"
    KEY_REFUSED = "key_refused"
    CERTIFICATE_REFUSED = "certificate_refused"
    SETTINGS_DIFFER = "settings_differ"
    CLOCK_DIFFERS = "clock_differs"
    # From here on, the problems are chores: see is_chore().
    DAMAGED = "damaged"
    MISSING_KEY = "missing_key"
    QUARANTINED = "quarantined"
    NOT_LISTED = "not_listed"
    CHECKPOINT_BLOCKED = "checkpoint_blocked"
    CERTIFICATE_EXPIRY = "certificate_expiry"
    NEEDS_RESTART = "needs_restart"
    RETENTION_WAITS = "retention_waits"
    INDEX_BEHIND = "index_behind"


_RANKS = {reason.value: rank for rank, reason in enumerate(Reason)}


def rank_of(reason: str) -> int:
    """Return the key that sorts reasons as :class:`Reason` does. Those of a later release come last."""
    return _RANKS.get(reason, len(_RANKS))


def is_chore(reason: str) -> bool:
    """Return whether a problem can last for days while replication works.

    The verdict does not offer such a problem as the cause of a node that lags, or of a cluster that accepts no posts.
    """
    return rank_of(reason) >= rank_of(Reason.DAMAGED)


class Problem(NamedTuple):
    """A problem that a node has found by itself."""

    reason: str  # a stable name, such as disk_slow; later releases may add more
    text: str  # every reader can see it, so it must not quote a file or a secret
    remedy: str
    values: tuple[tuple[str, str], ...] = ()  # for programs: pairs of a name and a value
    private_text: str = ""  # details for `systemctl status`; the node never sends them to a caller

    def with_values(self, **values: str | int) -> Problem:
        """Return this problem with these values."""
        return self._replace(values=tuple((name, str(values[name])) for name in sorted(values)))

    def value(self, name: str) -> str:
        """Return one of the values; "" if the problem does not have it."""
        return dict(self.values).get(name, "")


def refused_files(reason: Reason, text: str, *, node: str, errors: str) -> Problem:
    """Return the problem of a node that does not use the files that the operator has given it.

    The ``errors`` stay on the node's host: they can quote the files, and every reader can see a problem.
    """
    remedy = f"on {node}, correct the errors that its log has as {reason}; then run: systemctl reload replicad"
    return Problem(reason.value, text, remedy, private_text=errors)


class Report(NamedTuple):
    """The state of a node's disk and certificate, and the nodes that it cannot call."""

    disk: str = DiskState.OK
    links_down: tuple[str, ...] = ()
    expired: bool = False  # whether its certificate has expired
    differs: bool = False  # whether its settings for a failover are not those of the node that has this report


_NO_FAULT = Report()


@dataclass(frozen=True, slots=True)
class Observed:
    """An event: the current reports by node, this one included. A node without a report has no known fault."""

    reports: Mapping[str, Report] = field(default_factory=dict)

    def disk_of(self, node: str) -> str:
        """Return the :class:`DiskState` that ``node`` reports."""
        return self.reports.get(node, _NO_FAULT).disk

    def has_expired(self, node: str) -> bool:
        """Return whether ``node`` reports that its certificate has expired."""
        return self.reports.get(node, _NO_FAULT).expired

    def differs(self, node: str) -> bool:
        """Return whether ``node`` has other settings for a failover than this node (:mod:`replicad.core.fault_tolerance`)."""
        return self.reports.get(node, _NO_FAULT).differs

    def reached_by(self, node: str, others: Iterable[str]) -> list[str]:
        """Return those of ``others`` that ``node`` can call."""
        links_down = self.reports.get(node, _NO_FAULT).links_down
        return [other for other in others if other != node and other not in links_down]

    def failed_callers(self, node: str, settings: CoreSettings) -> list[str]:
        """Return the voters that cannot call ``node``, but only if so many fail that the fault must be its own.

        While ``node`` and the voters that can call it are a majority, the result is empty.
        """
        failed = [voter for voter in settings.voter_list if node in self.reports.get(voter, _NO_FAULT).links_down]
        if settings.voters - len(failed) >= settings.commit_quorum:
            return []
        return failed

    def fault_of(self, node: str, settings: CoreSettings) -> str:
        """Return why ``node`` is a poor master; "" if no reason is known. No client can cause these faults."""
        if disk := self.disk_of(node):
            return f"its disk is {disk}"
        if self.has_expired(node):
            return "its certificate has expired"
        if callers := self.failed_callers(node, settings):
            return f"{', '.join(callers)} cannot call it"
        return ""
