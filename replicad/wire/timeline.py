"""Order records by event time. Search processes import this module, so it must not load gRPC.

Event times are unrelated to offsets, so the first record of a timeline can be anywhere in the log. A client therefore
makes a pass over the whole offset range to find the first N *keys*, fetches those records, and repeats that from the
last key. Nodes keep no state, so any of them can serve the next request.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from replicad.log.limits import MAX_INT64
from replicad.v1 import log_pb2 as pb

ORDERS = ("arrival", "event")
MAX_KEYS = 50_000  # per pass; about 0.5 MB in a response

#: An event time in Unix milliseconds, and the offset, which makes the order total.
EventKey = tuple[int, int]


@dataclass(slots=True)
class FirstKeys:
    """Keeps the first ``limit`` keys that follow ``after`` and precede ``before`` in the requested direction."""

    limit: int
    newest_first: bool
    after: EventKey | None = None
    before: EventKey | None = None  # moves closer once there are enough keys
    _keys: list[EventKey] = field(default_factory=list)

    def accepts(self, key: EventKey) -> bool:
        low, high = self._bounds()
        return low < key < high

    def extend(self, keys: Iterable[EventKey]) -> None:
        self._keys += filter(self.accepts, keys)
        if len(self._keys) >= 2 * self.limit:
            self._trim()

    def in_order(self) -> list[EventKey]:
        self._trim()
        return self._keys

    def times(self) -> range:
        """Return the event times that can still change the result."""
        self._trim()
        (low_ms, _), (high_ms, _) = self._bounds()
        return range(low_ms, high_ms + 1)

    def copy(self) -> FirstKeys:
        return replace(self, _keys=list(self._keys))

    def encode(self) -> pb.EventOrder:
        """Return the request for the keys that can still change the result."""
        self._trim()
        return pb.EventOrder(after=_key_message(self.after), before=_key_message(self.before))

    @classmethod
    def decode(cls, order: pb.EventOrder, *, limit: int, newest_first: bool) -> FirstKeys:
        after = (order.after.time_ms, order.after.offset) if order.HasField("after") else None
        before = (order.before.time_ms, order.before.offset) if order.HasField("before") else None
        return cls(limit, newest_first, after, before)

    def _bounds(self) -> tuple[EventKey, EventKey]:
        low, high = (self.before, self.after) if self.newest_first else (self.after, self.before)
        return low or (0, -1), high or (MAX_INT64, MAX_INT64)

    def _trim(self) -> None:
        self._keys.sort(reverse=self.newest_first)
        if len(self._keys) >= self.limit:
            del self._keys[self.limit :]
            self.before = self._keys[-1]


def _key_message(key: EventKey | None) -> pb.EventKey | None:
    if key is None:
        return None
    time_ms, offset = key
    return pb.EventKey(time_ms=time_ms, offset=offset)
