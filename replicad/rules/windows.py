"""Sliding windows over the records of one group, which may be added in any order of time."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import accumulate
from typing import NamedTuple


class Breach(NamedTuple):
    """A window that exceeds the threshold: its number of records, and the earliest of their arrival times."""

    records: int
    since_ms: int


class Windows:
    """Finds the windows in which the weights add up to more than ``above``.

    Two records are in one window if their times differ by less than ``within_ms``.
    """

    def __init__(self, *, within_ms: int, above: int) -> None:
        self._within_ms = within_ms
        self._above = above
        self._times_ms: list[int] = []  # sorted
        self._weights: list[float] = []
        self._arrivals_ms: list[int] = []

    def add(self, *, time_ms: int, weight: float, arrival_ms: int) -> None:
        index = bisect_right(self._times_ms, time_ms)
        self._times_ms.insert(index, time_ms)
        # A huge weight would swallow the others in a sum of floats.
        self._weights.insert(index, min(weight, self._above + 1))
        self._arrivals_ms.insert(index, arrival_ms)

    def breach_at(self, time_ms: int) -> Breach | None:
        """Return a window that includes this time and exceeds the threshold, if there is one."""
        times_ms = self._times_ms
        low = bisect_right(times_ms, time_ms - self._within_ms)
        high = bisect_left(times_ms, time_ms + self._within_ms)
        weights = self._weights[low:high]
        if sum(weights) <= self._above:
            return None
        sums = list(accumulate(weights, initial=0))
        # It suffices to try the windows that end with a record.
        for stop in range(bisect_right(times_ms, time_ms), high + 1):
            start = bisect_right(times_ms, times_ms[stop - 1] - self._within_ms)
            if sums[stop - low] - sums[start - low] > self._above:
                return Breach(stop - start, min(self._arrivals_ms[start:stop]))
        return None
