"""Find the state and the lag of consumers among the committed records.

A *consumer* is a named reader, and its *position* is the next offset that it must process. Each change appends a
*position record* with the whole state, whose id has the name and a rising number. Retention *drops* the records below
the log's *begin*.
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from replicad.errors import CorruptionError
from replicad.log.limits import MAX_INT64
from replicad.log.position import CHANGE, POSITION_PREFIX, REMOVE, Position, parse_position, position_id
from replicad.storage.store import Readable, head_at

MAX_CONSUMERS = 100  # the master reads all of them each second, and each has metrics

_AFTER_ALL = f"{POSITION_PREFIX}~"  # sorts after the id of every position record


class Waiting(NamedTuple):
    """The first record that a consumer must still process. If there is none: the end of the log, without a time."""

    offset: int
    time_ms: int | None


class _Lag(NamedTuple):
    """What was found last for a consumer at this position."""

    position: int
    waiting: Waiting


class Positions:
    """Reads position records. Any thread may call it; all calls block, and raise CorruptionError.

    ``size`` is a number of committed records, which never change, so results are cached.
    """

    def __init__(self, store: Readable) -> None:
        self._store = store
        self._state_at = lru_cache(2 * MAX_CONSUMERS)(self._read)
        self._lags: dict[str, _Lag] = {}  # by name

    def has_any(self, size: int) -> bool:
        """Return whether the log has a position record."""
        return self._store.last_id(POSITION_PREFIX, _AFTER_ALL, size=size) is not None

    def all(self, size: int, *, removed: bool = False) -> list[Position]:
        """Return the state of all consumers, sorted by name; with ``removed``, also of those that were removed."""
        # The ids sort by name and then by number. So go backwards, from the last record of a name to that of the next.
        states = []
        stop = _AFTER_ALL
        while last := self._store.last_id(POSITION_PREFIX, stop, size=size):
            state = self._state_at(*last)
            if removed or state.action != REMOVE:
                states.append(state)
            stop = position_id(state.name, 0)
        return sorted(states)

    def newest(self, name: str, size: int) -> Position | None:
        """Return the last state of this name, also if that is its removal."""
        last = self._store.last_id(position_id(name, 0), position_id(name, MAX_INT64), size=size)
        return self._state_at(*last) if last else None

    def renewed(self, begin: int, size: int) -> list[Position]:
        """Return the next state of each name whose last record is below ``begin``, so that it outlasts a drop.

        That includes removed names, because nodes that keep more records still know their numbers.
        """
        renewed = []
        for state in self.all(size, removed=True):
            if self.newest(state.name, begin) == state:
                action = REMOVE if state.action == REMOVE else CHANGE
                renewed.append(state._replace(number=state.number + 1, action=action))
        return renewed

    def first_waiting(self, state: Position, size: int, *, now_ms: int) -> Waiting:
        """Return the first record from the consumer's position on that is no position record.

        A record from the future gets the ``now_ms`` of the first call as its time, so that its lag grows. If the record
        was dropped, return the position and the time of the oldest kept record.
        """
        known = self._lags.get(state.name)
        if known is None or known.position != state.position:
            waiting = self._find_waiting(state.position, size, now_ms=now_ms)
        elif known.waiting.time_ms is None:  # continue where the last call has ended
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
