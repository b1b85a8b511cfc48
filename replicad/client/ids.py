"""Message ids: UUIDv7 (RFC 9562, section 5.7), ascending within a process unless two calls overlap."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Callable

from replicad.net import threads

_LOW_BITS = 48  # the last group of a UUID's text, used as a counter
_SEED_BITS = 47  # the counter starts below 2**47, so a millisecond has at least 2**47 ids


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


class UuidV7Source:
    """Creates UUIDv7 texts, each greater than all before it, even if the clock stands still or steps back.

    Within a millisecond the last 48 bits count up from a random start, and the other 26 random bits stay the same
    (RFC 9562, section 6.2, method 1). Ids of one millisecond share their first 24 characters, which makes many ids
    fast.

    The methods are thread-safe, and never wait: a signal handler may call them while its own thread is in them. A call
    that overlaps another one gets ids of a new source, which are unique, but in no order with the others.
    """

    def __init__(
        self, *, now_ms: Callable[[], int] = _now_ms, random_bits: Callable[[int], int] = secrets.randbits
    ) -> None:
        self._now_ms = now_ms
        self._random_bits = random_bits
        self._lock = threads.Lock()
        self._ms = -1
        self._prefix = ""
        self._low = 0

    def one(self) -> str:
        """Return a new id."""
        return self.many(1)[0]

    def many(self, count: int) -> list[str]:
        """Return ``count`` new ids, ascending."""
        if not self._lock.acquire(blocking=False):
            return UuidV7Source(now_ms=self._now_ms, random_bits=self._random_bits).many(count)
        try:
            low, prefix = self._take(count), self._prefix
        finally:
            self._lock.release()
        return [f"{prefix}{each:012x}" for each in range(low, low + count)]

    def _take(self, count: int) -> int:
        """Reserve ``count`` values of the last group and return the first."""
        now_ms = self._now_ms()
        if now_ms > self._ms or self._low + count >= 1 << _LOW_BITS:
            self._begin(max(now_ms, self._ms + 1))
        low = self._low
        self._low += count
        return low

    def _begin(self, ms: int) -> None:
        time_text = f"{ms & (1 << 48) - 1:012x}"
        bits = self._random_bits(12 + 14 + _SEED_BITS)  # one call, because each is a system call
        version_and_a = 0x7000 | bits >> 14 + _SEED_BITS
        variant_and_b = 0x8000 | bits >> _SEED_BITS & (1 << 14) - 1
        self._ms = ms
        self._prefix = f"{time_text[:8]}-{time_text[8:]}-{version_and_a:04x}-{variant_and_b:04x}-"
        self._low = bits & (1 << _SEED_BITS) - 1

    def forget(self) -> None:
        """Start again, in a forked child process: it would otherwise create the same ids as its parent."""
        self._lock = threads.Lock()
        self._ms = -1


#: Used by all clients of the process.
PROCESS_IDS = UuidV7Source()
os.register_at_fork(after_in_child=PROCESS_IDS.forget)
