"""Find the state and the lag of consumers among the committed records."""

from __future__ import annotations

from functools import lru_cache

from replicad.errors import DamagedError
from replicad.log.batch import Batch
from replicad.log.limits import MAX_INT64
from replicad.log.position import CHANGE, POSITION_PREFIX, REMOVE, Position, parse_position, position_id
from replicad.log.record import parse_leaf
from replicad.storage.reader import decode_body
from replicad.storage.store import Readable

MAX_CONSUMERS = 100  # the master reads all of them each second, and each has metrics
STEP_BYTES = 64 << 10  # of position records that are skipped at a time

_AFTER_ALL = f"{POSITION_PREFIX}~"


class Positions:
    """Reads position records. Any thread may call it; all calls block, and raise DamagedError.

    ``size`` is a number of committed records, which never change, so results are cached.
    """

    def __init__(self, store: Readable) -> None:
        self._store, self._at = store, lru_cache(2 * MAX_CONSUMERS)(self._read)
        self._waiting: dict[str, tuple[int, int, int | None]] = {}  # by name: a position, and its last result

    def has_any(self, size: int) -> bool:
        """Return whether the log has a position record."""
        return self._store.last_id(POSITION_PREFIX, _AFTER_ALL, size=size) is not None

    def all(self, size: int, *, removed: bool = False) -> list[Position]:
        """Return the state of all consumers, sorted by name; with ``removed``, also of those that were removed."""
        found, stop = list[Position](), _AFTER_ALL
        while last := self._store.last_id(POSITION_PREFIX, stop, size=size):
            found.append(self._at(*last))
            stop = position_id(found[-1].name, 0)
        return sorted(each for each in found if removed or each.action != REMOVE)

    def newest(self, name: str, size: int) -> Position | None:
        """Return the last state of this name, also if that is its removal."""
        last = self._store.last_id(position_id(name, 0), position_id(name, MAX_INT64), size=size)
        return self._at(*last) if last else None

    def renewed(self, begin: int, size: int) -> list[Position]:
        """Return the next state of each name whose last record is below ``begin``, so that it outlasts a drop.

        That includes removed names, because nodes that keep more records still know their numbers.
        """
        found = []
        for state in self.all(size, removed=True):
            if self.newest(state.name, begin) == state:
                action = REMOVE if state.action == REMOVE else CHANGE
                found.append(state._replace(number=state.number + 1, action=action))
        return found

    def first_waiting(self, state: Position, size: int, *, now_ms: int) -> tuple[int, int | None]:
        """Return the offset and time of the first record from the position on that is no position record.

        Without one, the time is None. For a record from the future, it is the ``now_ms`` of the first call.
        If the record was dropped, return the position and the time of the oldest kept record.
        """
        position, offset, time_ms = self._waiting.get(state.name, (-1, 0, None))
        if position != state.position:
            offset, time_ms = state.position, None
        if time_ms is None and offset < (begin := self._store.begin):
            time_ms = min(self._batches(begin, begin + 1)[0].time_ms, now_ms)
        while time_ms is None and offset < size:
            for batch in self._batches(offset, size):
                leaves = map(parse_leaf, decode_body(batch).leaves[max(0, offset - batch.first_offset) :])
                if leaf := next((each for each in leaves if not each.id.startswith(POSITION_PREFIX)), None):
                    offset, time_ms = leaf.offset, min(leaf.time_ms, now_ms)
                    break
                offset = batch.end
        self._waiting[state.name] = state.position, offset, time_ms
        return (offset, time_ms) if offset < size else (size, None)

    def _read(self, record_id: str, offset: int) -> Position:
        [batch] = self._batches(offset, offset + 1)
        try:
            return parse_position(record_id, decode_body(batch).payloads[offset - batch.first_offset])
        except ValueError as exc:
            raise DamagedError(f"the record at offset {offset} is invalid: {exc}", offset=offset) from exc

    def _batches(self, offset: int, stop: int) -> list[Batch]:
        if not (batches := self._store.read(offset, max_bytes=STEP_BYTES, until_offset=stop)):
            raise DamagedError(f"no batch holds offset {offset}", offset=offset)
        return batches
