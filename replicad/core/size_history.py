"""Remember when the log had which size, to give a worker's lag in seconds without reading the disk."""

from __future__ import annotations

from bisect import bisect_right
from typing import NamedTuple

MARKS = 4096  # then they are merged; a year of growth leaves about 1500
PRECISION = 0.01  # marks are merged if the time between them is less than this part of their age


class _Mark(NamedTuple):
    size: int
    at: float


class SizeHistory:
    """Rising samples of the log's size and the time. A record's age counts from the first sample that includes it."""

    def __init__(self) -> None:
        self._marks: list[_Mark] = []

    def note(self, size: int, now: float) -> None:
        """Note that the log has ``size`` records at ``now``, in seconds of a monotonic clock."""
        if self._marks and size <= self._marks[-1].size:
            return
        self._marks.append(_Mark(size, now))
        if len(self._marks) > MARKS:
            self._merge(now)

    def age_s(self, offset: int, now: float) -> float:
        """Return how long ago the record at ``offset`` was first noted; 0.0 if it was not."""
        index = bisect_right(self._marks, offset, key=lambda mark: mark.size)
        return now - self._marks[index].at if index < len(self._marks) else 0.0

    def _merge(self, now: float) -> None:
        """Thin out old marks. A merged mark keeps the earlier time, so an age is never reported too low."""
        kept = self._marks[:1]
        for mark in self._marks[1:]:
            if mark.at - kept[-1].at < (now - mark.at) * PRECISION:
                kept[-1] = _Mark(mark.size, kept[-1].at)
            else:
                kept.append(mark)
        self._marks = kept
