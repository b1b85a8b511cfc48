"""Linearizable reads, by Raft's ReadIndex (Ongaro's dissertation, 6.4).

A read must not return old data from a master that was replaced without noticing. So the master sends its workers a
numbered probe in a heartbeat. A worker that echoes the probe had not promised a higher epoch when the read was
requested. When a majority has echoed it, the read may proceed.

A read is *linearizable* if it sees every record that was acknowledged before it began. A *ticket* is the number by
which the runtime finds the waiting call.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from replicad.core.effects import Confirmed, Effect
from replicad.core.settings import NEVER
from replicad.errors import Unavailable


class _WaitingRead(NamedTuple):
    probe: int
    ticket: int
    asked_at: float


class ReadIndex:
    """The reads that wait for a majority."""

    __slots__ = ("_waiting",)

    def __init__(self) -> None:
        self._waiting: deque[_WaitingRead] = deque()  # the oldest first

    def __len__(self) -> int:
        return len(self._waiting)

    def ask(self, ticket: int, *, probe: int, now: float) -> None:
        """Queue a read until a probe that was just sent is answered."""
        self._waiting.append(_WaitingRead(probe, ticket, now))

    def answered(self, probe: int) -> list[Effect]:
        """Confirm the reads up to this probe, which a majority has echoed."""
        effects: list[Effect] = []
        while self._waiting and self._waiting[0].probe <= probe:
            effects.append(Confirmed(self._waiting.popleft().ticket, None))
        return effects

    def expired(self, now: float, after_s: float) -> list[Effect]:
        """Refuse the reads that have waited for ``after_s``. Without a majority they would accumulate."""
        error = Unavailable(f"no majority confirmed within {after_s:g} s that this node is still the master")
        effects: list[Effect] = []
        while self._waiting and now >= self._waiting[0].asked_at + after_s:
            effects.append(Confirmed(self._waiting.popleft().ticket, error))
        return effects

    def next_deadline(self, after_s: float) -> float:
        """Return when the first read expires; infinity if none waits."""
        return self._waiting[0].asked_at + after_s if self._waiting else NEVER

    def abandon(self, text: str) -> list[Effect]:
        """Refuse all reads: this node is no longer the master."""
        effects: list[Effect] = [Confirmed(read.ticket, Unavailable(text)) for read in self._waiting]
        self._waiting.clear()
        return effects
