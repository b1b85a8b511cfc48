"""Message ids: UUIDv7 (RFC 9562, section 5.7), ascending within a process unless two calls overlap."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Callable

from replicad.net import threads

_LOW_BITS = 48  # the last group of a UUID's text, used as a counter
_SEED_BITS = 47  # the counter starts below 2**47, so a millisecond has at least 2**47 ids
_TIME_BITS = 48
_RAND_A_BITS = 12  # of the third group, after the version
_RAND_B_BITS = 14  # of the fourth group, after the variant
_VERSION_7 = 0x7000
_VARIANT = 0x8000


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
        self._ms = -1  # the time in the prefix; -1 makes the next call begin a new one
        self._prefix = ""  # all groups but the last
        self._low = 0  # the last group of the next id

    def one(self) -> str:
        """Return a new id."""
        return self.many(1)[0]

    def many(self, count: int) -> list[str]:
        """Return ``count`` new ids, ascending."""
        if not self._lock.acquire(blocking=False):
            return UuidV7Source(now_ms=self._now_ms, random_bits=self._random_bits).many(count)
        try:
            low = self._take(count)
            prefix = self._prefix
        finally:
            self._lock.release()
        return [f"{prefix}{counter:012x}" for counter in range(low, low + count)]

    def _take(self, count: int) -> int:
        """Reserve ``count`` values of the last group and return the first."""
        now_ms = self._now_ms()
        if now_ms > self._ms or self._low + count >= 1 << _LOW_BITS:
            self._begin(max(now_ms, self._ms + 1))  # runs ahead of the clock if the counter is used up
        low = self._low
        self._low += count
        return low

    def _begin(self, ms: int) -> None:
        """Choose the prefix and the start of the counter for a new millisecond."""
        bits = self._random_bits(_RAND_A_BITS + _RAND_B_BITS + _SEED_BITS)  # one call, because each is a system call
        bits, seed = divmod(bits, 1 << _SEED_BITS)
        rand_a, rand_b = divmod(bits, 1 << _RAND_B_BITS)
        time_text = f"{ms % (1 << _TIME_BITS):012x}"
        self._ms = ms
        self._prefix = f"{time_text[:8]}-{time_text[8:]}-{_VERSION_7 | rand_a:04x}-{_VARIANT | rand_b:04x}-"
        self._low = seed

    def forget(self) -> None:
        """Start again, in a forked child process: it would otherwise create the same ids as its parent."""
        self._lock = threads.Lock()
        self._ms = -1


#: Used by all clients of the process.
PROCESS_IDS = UuidV7Source()
os.register_at_fork(after_in_child=PROCESS_IDS.forget)
