"""Derive consumer state and lag from the committed records.

A consumer's position is the next offset to process. Each change appends a position record that contains the full state.
The record's ID consists of the consumer name and an increasing sequence number.
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from replicad.config.model import Retention
from replicad.errors import CorruptionError
from replicad.log.limits import MAX_INT64
from replicad.log.position import CHANGE, POSITION_PREFIX, REMOVE, Position, parse_position, position_id
from replicad.storage.store import Readable, head_at

MAX_CONSUMERS = 100  # the master reads every consumer once per second and exports metrics for each

_AFTER_ALL = f"{POSITION_PREFIX}~"  # sorts after every position record ID


class Waiting(NamedTuple):
    """A consumer's first unprocessed record. If there is none, ``offset`` is the log size and ``time_ms`` is None."""

    offset: int
    time_ms: int | None


class _Lag(NamedTuple):
    """A cached result of :meth:`Positions.first_waiting`, valid while the consumer remains at ``position``."""

    position: int
    waiting: Waiting


class Positions:
    """Reads position records. All methods are thread-safe and blocking, and may raise CorruptionError.

    Results are cached, which is safe only for committed records. The ``size`` argument must therefore not exceed the
    commit size.
    """

    def __init__(self, store: Readable) -> None:
        self._store = store
        self._state_at = lru_cache(2 * MAX_CONSUMERS)(self._read)
        self._lags: dict[str, _Lag] = {}  # by name

    def has_any(self, size: int) -> bool:
        """Return whether the log contains any position records."""
        return self._store.last_id(POSITION_PREFIX, _AFTER_ALL, size=size) is not None

    def all(self, size: int, *, removed: bool = False) -> list[Position]:
        """Return all consumer states, sorted by name. Removed consumers are included if ``removed`` is set."""
        # IDs sort by name and then by sequence number, so walk backward, visiting only each consumer's last record.
        states = []
        stop = _AFTER_ALL
        while last := self._store.last_id(POSITION_PREFIX, stop, size=size):
            state = self._state_at(*last)
            if removed or state.action != REMOVE:
                states.append(state)
            stop = position_id(state.name, 0)
        return sorted(states)

    def newest(self, name: str, size: int) -> Position | None:
        """Return the consumer's latest state, even if the consumer has been removed."""
        last = self._store.last_id(position_id(name, 0), position_id(name, MAX_INT64), size=size)
        return self._state_at(*last) if last else None

    def awaited(self, settings: Retention, size: int) -> tuple[str, ...]:
        """Return the sorted names of the consumers that retention waits for. Listed ones need not exist."""
        if settings.wait_for is not None:
            return settings.consumers
        archivers = [state.name for state in self.all(size) if state.is_archiver]
        return tuple(sorted({*archivers, *settings.consumers}))

    def renewed(self, begin: int, size: int) -> list[Position]:
        """Return the consumer states that must be rewritten before retention deletes the records below ``begin``.

        Each returned state has a new sequence number. Removed consumers are included so that their sequence numbers are
        not reused, since other nodes may still retain the old records.
        """
        renewed = []
        for state in self.all(size, removed=True):
            if self.newest(state.name, begin) == state:
                action = REMOVE if state.action == REMOVE else CHANGE
                renewed.append(state._replace(number=state.number + 1, action=action))
        return renewed

    def first_waiting(self, state: Position, size: int, *, now_ms: int) -> Waiting:
        """Return the first record at or after the consumer's position, ignoring position records.

        If the record's timestamp is in the future, the time at which it was first seen is used instead, so that the lag
        still grows. If retention has deleted the record, return the consumer's position with the timestamp of the
        oldest retained record.
        """
        known = self._lags.get(state.name)
        if known is None or known.position != state.position:
            waiting = self._find_waiting(state.position, size, now_ms=now_ms)
        elif known.waiting.time_ms is None:  # resume where the previous call stopped
            waiting = self._find_waiting(known.waiting.offset, size, now_ms=now_ms)
        else:
            waiting = known.waiting
        self._lags[state.name] = _Lag(state.position, waiting)
        # A call with a larger size may have found a record that this one must not see.
        return waiting if waiting.offset < size else Waiting(size, None)

    def _find_waiting(self, offset: int, size: int, *, now_ms: int) -> Waiting:
        begin = self._store.begin
        if offset < begin:
            oldest = head_at(self._store, begin)
            return Waiting(offset, min(oldest.time_ms, now_ms))
        for record in self._store.records(range(offset, size)):
            if not record.id.startswith(POSITION_PREFIX):
                return Waiting(record.offset, min(record.time_ms, now_ms))
        return Waiting(max(offset, size), None)

    def _read(self, record_id: str, offset: int) -> Position:
        [record] = self._store.records([offset])
        try:
            return parse_position(record_id, record.payload)
        except ValueError as exc:
            raise CorruptionError(f"the record at offset {offset} is invalid: {exc}", offset=offset) from exc
