"""Linearizable reads using Raft's ReadIndex (Ongaro's dissertation, 6.4).

A linearizable read sees every record acknowledged before it started, so it must not be served by a master that has been
replaced without noticing. The master therefore sends its workers a numbered probe in a heartbeat. A worker that echoes
the probe cannot have promised a higher epoch before the read was requested, so the read may proceed once a majority has
echoed it.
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
    requested_at: float


class ReadIndex:
    """The reads that are waiting for confirmation from a majority."""

    __slots__ = ("_waiting",)

    def __init__(self) -> None:
        self._waiting: deque[_WaitingRead] = deque()  # oldest first

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, ticket: int, *, probe: int, now: float) -> None:
        """Queue a linearizable read until a majority has acknowledged the heartbeat probe numbered ``probe``."""
        self._waiting.append(_WaitingRead(probe, ticket, now))

    def confirm(self, probe: int) -> list[Effect]:
        """Confirm the reads waiting for probes up to ``probe``. Call this once a majority has acknowledged it."""
        effects: list[Effect] = []
        while self._waiting and self._waiting[0].probe <= probe:
            effects.append(Confirmed(self._waiting.popleft().ticket, None))
        return effects

    def expired(self, now: float, after_s: float) -> list[Effect]:
        """Fail the reads that have waited ``after_s``, so that they do not pile up while there is no majority."""
        error = Unavailable(
            f"timed out after {after_s:g} s waiting for a majority to confirm that this node is still the master"
        )
        effects: list[Effect] = []
        while self._waiting and now >= self._waiting[0].requested_at + after_s:
            effects.append(Confirmed(self._waiting.popleft().ticket, error))
        return effects

    def next_deadline(self, after_s: float) -> float:
        """Return when the oldest read expires, or infinity if none is waiting."""
        return self._waiting[0].requested_at + after_s if self._waiting else NEVER

    def abandon(self, text: str) -> list[Effect]:
        """Fail all waiting reads because this node is no longer the master."""
        effects: list[Effect] = [Confirmed(read.ticket, Unavailable(text)) for read in self._waiting]
        self._waiting.clear()
        return effects
