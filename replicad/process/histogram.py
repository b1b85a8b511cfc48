"""A histogram of durations that is cheap enough for the path of a post."""

from __future__ import annotations

from bisect import bisect_left

#: The upper bounds of the buckets: from the sync of a fast disk to the default timeout of a client.
BOUNDS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class Histogram:
    """Counts durations in buckets. It has no lock: only one thread may call :meth:`observe`.

    ``counts[i]`` durations were at most ``BOUNDS_S[i]``, and above the previous bound. The last count has the rest.
    """

    __slots__ = ("counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        self.sum_s = 0.0

    def observe(self, duration_s: float, count: int = 1) -> None:
        """Count ``count`` events that each took ``duration_s``."""
        self.counts[bisect_left(BOUNDS_S, duration_s)] += count
        self.sum_s += duration_s * count

    def copy(self) -> Histogram:
        """Return a copy that no longer changes."""
        copy = Histogram()
        copy.counts = self.counts.copy()
        copy.sum_s = self.sum_s
        return copy
