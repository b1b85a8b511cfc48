"""Track the log size over time, so that a worker's lag can be reported in seconds without a disk read."""

from __future__ import annotations

from bisect import bisect_right
from typing import NamedTuple

MARKS = 4096  # merge threshold; about 1500 marks remain after a year of growth
PRECISION = 0.01  # marks are merged if the time between them is less than this fraction of their age


class _Mark(NamedTuple):
    size: int
    at: float


class SizeHistory:
    """Timestamped samples of the log size. A record's age is measured from the first sample that includes it."""

    def __init__(self) -> None:
        self._marks: list[_Mark] = []

    def record(self, size: int, now: float) -> None:
        """Record that the log has ``size`` records at monotonic time ``now``, in seconds."""
        if self._marks and size <= self._marks[-1].size:
            return
        self._marks.append(_Mark(size, now))
        if len(self._marks) > MARKS:
            self._merge(now)

    def age_s(self, offset: int, now: float) -> float:
        """Return the age in seconds of the record at ``offset``, or 0.0 if it is newer than the last size sample."""
        index = bisect_right(self._marks, offset, key=lambda mark: mark.size)
        return now - self._marks[index].at if index < len(self._marks) else 0.0

    def _merge(self, now: float) -> None:
        """Merge old samples to save memory, keeping the earlier timestamp so that ages are never underestimated."""
        kept = self._marks[:1]
        for mark in self._marks[1:]:
            if mark.at - kept[-1].at < (now - mark.at) * PRECISION:
                kept[-1] = _Mark(mark.size, kept[-1].at)
            else:
                kept.append(mark)
        self._marks = kept
