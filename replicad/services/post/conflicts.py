"""Delay the responses to a principal that keeps causing ID conflicts.

Each conflict fills the principal's leaky bucket. While it overflows, responses with a conflict or a duplicate are
delayed, equally for either. The delay is capped, because a shipper that reuses IDs looks like a writer that guesses the
content of records, and must not time out. It therefore paces only sequential posts; :mod:`replicad.core.guesses` limits
batched and concurrent guesses.
"""

from __future__ import annotations

from replicad.core.guesses import CONFLICT_S
from replicad.log.results import FrameResult

BURST_S = 50 * CONFLICT_S  # bucket capacity
MAX_DELAY_S = 1.0  # well below log shipper timeouts


class ConflictThrottle:
    """One leaky bucket per principal. Times are monotonic and in seconds."""

    def __init__(self) -> None:
        self._empty_at: dict[str, float] = {}

    def charge(self, principal: str, result: FrameResult, *, now: float) -> float:
        """Account for a frame's result and return its delay in seconds."""
        if not result.comparisons and not any(run.duplicate for run in result.runs):
            return 0.0
        level_s = max(0.0, self._empty_at.get(principal, now) - now)
        if conflicts := sum(comparison.is_conflict for comparison in result.comparisons):
            self._empty_at[principal] = now + min(level_s + conflicts * CONFLICT_S, BURST_S + MAX_DELAY_S)
            # Exclude the frame's last guess from the delay, so that timing does not reveal whether a single guess is
            # right.
            level_s += (len(result.comparisons) - 1) * CONFLICT_S
        return min(max(0.0, level_s - BURST_S), MAX_DELAY_S)
