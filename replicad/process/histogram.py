"""A duration histogram that is cheap enough for the write path."""

from __future__ import annotations

from bisect import bisect_left

#: Bucket upper bounds, ranging from an fsync on a fast disk to the default client timeout.
BOUNDS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class Histogram:
    """Counts durations in buckets. Not thread-safe: only one thread may call :meth:`observe`.

    ``counts[i]`` is the number of durations above the previous bound and at most ``BOUNDS_S[i]``. The last element is
    the overflow bucket.
    """

    __slots__ = ("counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        self.sum_s = 0.0

    def observe(self, duration_s: float, count: int = 1) -> None:
        """Record ``count`` events that each took ``duration_s``."""
        self.counts[bisect_left(BOUNDS_S, duration_s)] += count
        self.sum_s += duration_s * count

    def copy(self) -> Histogram:
        """Return a snapshot of the histogram."""
        copy = Histogram()
        copy.counts = self.counts.copy()
        copy.sum_s = self.sum_s
        return copy
