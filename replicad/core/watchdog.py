"""Decide when a master must step down for lack of progress (docs/internals/adr/0029).

| cause    | the master is waiting for          | applies                      |
|----------|------------------------------------|------------------------------|
| OPENING  | the next step in opening its epoch | always                       |
| MAJORITY | contact with a majority of voters  | only with automatic failover |
| DISK     | a write to its own disk            | only with automatic failover |

Almost every event extends these deadlines, so they are recomputed only when the earliest known one (``check_at``) is
reached.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from replicad.core.opening import Opening
from replicad.core.pending_writes import PendingWrites
from replicad.core.replication import Replication
from replicad.core.settings import NEVER

HUNG_DISK_TIMEOUTS = 4  # the disk counts as hung if a write takes this many times `failover_s`


class _Cause(Enum):
    OPENING = auto()
    MAJORITY = auto()
    DISK = auto()


class MissedDeadline(NamedTuple):
    """Why the master must step down."""

    event: str  # the log event name
    text: str
    gave_up: bool  # this node may be at fault, so it ranks last in the next election


class Watchdog:
    """Tracks a master's deadlines. In all methods, ``opening`` is None once the epoch is open."""

    def __init__(self, replication: Replication, writes: PendingWrites) -> None:
        self._replication = replication
        self._writes = writes
        self._started_at = 0.0
        self.check_at = 0.0

    def start(self, opening: Opening | None, now: float) -> None:
        self._started_at = now
        self.reschedule(opening)

    def reschedule(self, opening: Opening | None) -> None:
        """Update ``check_at`` after a change that can bring a deadline forward."""
        self.check_at = min(self._deadlines(opening).values())

    def check(self, opening: Opening | None, now: float, *, detail: str) -> MissedDeadline | None:
        """Return the earliest missed deadline, or None if there is none. ``detail`` is the master's status text."""
        deadlines = self._deadlines(opening)
        cause = min(deadlines, key=lambda cause: deadlines[cause])
        self.check_at = deadlines[cause]
        if now < self.check_at:
            return None
        if cause is _Cause.MAJORITY:
            heard_at = self._majority_heard_at()
            silent = ", ".join(worker.name for worker in self._replication.voting if worker.heard_at <= heard_at)
            text = f"no contact with a majority of voters for {now - heard_at:.1f} s; missing: {silent}"
            return MissedDeadline("no_majority", text, gave_up=opening is not None)
        if cause is _Cause.DISK:
            text = f"a write to this node's disk has been pending for {self._writes.waited_s(now):.1f} s"
        else:
            text = f"epoch {self._replication.epoch} did not open: {detail}"
        return MissedDeadline("leadership_abandoned", text, gave_up=True)

    def _deadlines(self, opening: Opening | None) -> dict[_Cause, float]:
        """Return the step-down deadline for each cause that currently applies."""
        settings = self._replication.settings
        deadlines = {_Cause.OPENING: opening.progress_at + settings.unhealthy_s if opening else NEVER}
        # When all voters are required, they may all be recovering, and contact with such voters is never counted.
        if settings.elects and not (opening and opening.lead.needs_all):
            # Step down one heartbeat early, before the other voters can elect a new master.
            deadlines[_Cause.MAJORITY] = self._majority_heard_at() + settings.failover_s - settings.heartbeat_s
            if self._writes.batches and not self._writes.no_space:  # a full disk leads to a switchover instead
                deadlines[_Cause.DISK] = self._writes.progress_at + HUNG_DISK_TIMEOUTS * settings.failover_s
        return deadlines

    def _majority_heard_at(self) -> float:
        """Return the time of the last contact with a majority, or this master's start time, whichever is later."""
        return max(self._replication.majority_heard_at(), self._started_at)
