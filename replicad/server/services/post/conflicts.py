"""Delay the responses to a principal that keeps causing ID conflicts.

Repeated conflicts can mean that a writer is trying to guess the content of records. Each principal's conflicts are
tracked in a leaky bucket. While the bucket overflows, both conflict and duplicate responses are delayed equally.

The delay is capped so that a legitimate log shipper that reuses IDs does not time out. As a result, it is effective
only against sequential guesses. Batched and concurrent guesses are limited by :mod:`replicad.core.guesses`.
"""

from __future__ import annotations

from replicad.core.guesses import CONFLICT_S
from replicad.log.results import FrameResult

BURST_S = 50 * CONFLICT_S  # bucket capacity
MAX_DELAY_S = 1.0  # well below log shipper timeouts


class ConflictThrottle:
    """Tracks each principal's ID conflicts in a leaky bucket. Times are monotonic and in seconds."""

    def __init__(self) -> None:
        self._empty_at: dict[str, float] = {}

    def charge(self, principal: str, result: FrameResult, *, now: float) -> float:
        """Add a frame's conflicts to the principal's bucket. Return the number of seconds to delay the response."""
        if not result.comparisons and not any(run.duplicate for run in result.runs):
            return 0.0
        level_s = max(0.0, self._empty_at.get(principal, now) - now)
        if conflicts := sum(comparison.is_conflict for comparison in result.comparisons):
            self._empty_at[principal] = now + min(level_s + conflicts * CONFLICT_S, BURST_S + MAX_DELAY_S)
            # Exclude the frame's last guess from the delay, so that timing does not reveal whether a single guess is
            # right.
            level_s += (len(result.comparisons) - 1) * CONFLICT_S
        return min(max(0.0, level_s - BURST_S), MAX_DELAY_S)
