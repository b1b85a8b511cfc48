"""UUIDv7 message IDs (RFC 9562, section 5.7), monotonic within a process unless two calls overlap."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Callable

from replicad.net import threads

_LOW_BITS = 48  # the last group of the UUID, used as a counter
_SEED_BITS = 47  # the counter starts below 2**47, leaving at least 2**47 IDs per millisecond
_TIME_BITS = 48
_RAND_A_BITS = 12  # in the third group, after the version
_RAND_B_BITS = 14  # in the fourth group, after the variant
_VERSION_7 = 0x7000
_VARIANT = 0x8000


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


class UuidV7Source:
    """Generates strictly increasing UUIDv7 strings, even if the clock stalls or steps backwards.

    Within a millisecond, the last 48 bits count up from a random seed and the other 26 random bits stay fixed (RFC
    9562, section 6.2, method 1). IDs from the same millisecond therefore share their first 24 characters, which makes
    bulk generation fast.

    The methods are thread-safe and never block, because a signal handler may re-enter them. An overlapping call uses a
    temporary generator, whose IDs are unique but unordered relative to the others.
    """

    def __init__(
        self, *, now_ms: Callable[[], int] = _now_ms, random_bits: Callable[[int], int] = secrets.randbits
    ) -> None:
        self._now_ms = now_ms
        self._random_bits = random_bits
        self._lock = threads.Lock()
        self._ms = -1  # the timestamp in the prefix; -1 forces a new prefix
        self._prefix = ""  # all groups but the last
        self._low = 0  # the last group of the next ID

    def one(self) -> str:
        """Return a new ID."""
        return self.many(1)[0]

    def many(self, count: int) -> list[str]:
        """Return ``count`` new IDs in ascending order."""
        if not self._lock.acquire(blocking=False):
            return UuidV7Source(now_ms=self._now_ms, random_bits=self._random_bits).many(count)
        try:
            low = self._take(count)
            prefix = self._prefix
        finally:
            self._lock.release()
        return [f"{prefix}{counter:012x}" for counter in range(low, low + count)]

    def _take(self, count: int) -> int:
        """Reserve ``count`` counter values and return the first."""
        now_ms = self._now_ms()
        if now_ms > self._ms or self._low + count >= 1 << _LOW_BITS:
            self._start_millisecond(max(now_ms, self._ms + 1))  # runs ahead of the clock if the counter is exhausted
        low = self._low
        self._low += count
        return low

    def _start_millisecond(self, ms: int) -> None:
        """Choose the prefix and counter seed for a new millisecond."""
        bits = self._random_bits(_RAND_A_BITS + _RAND_B_BITS + _SEED_BITS)  # draw all bits in one system call
        bits, seed = divmod(bits, 1 << _SEED_BITS)
        rand_a, rand_b = divmod(bits, 1 << _RAND_B_BITS)
        time_text = f"{ms % (1 << _TIME_BITS):012x}"
        self._ms = ms
        self._prefix = f"{time_text[:8]}-{time_text[8:]}-{_VERSION_7 | rand_a:04x}-{_VARIANT | rand_b:04x}-"
        self._low = seed

    def forget(self) -> None:
        """Reset the state in a forked child, which would otherwise generate the same IDs as its parent."""
        self._lock = threads.Lock()
        self._ms = -1


#: Shared by all clients in the process.
PROCESS_IDS = UuidV7Source()
os.register_at_fork(after_in_child=PROCESS_IDS.forget)
