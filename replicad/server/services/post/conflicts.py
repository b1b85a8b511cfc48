"""Delay the responses to a principal that keeps causing ID conflicts.

Repeated conflicts can mean that a writer is trying to guess the content of records. Each principal's conflicts are
tracked in a token bucket. While the bucket is in debt, both conflict and duplicate responses are delayed equally.

The delay is capped so that a legitimate log shipper that reuses IDs does not time out. As a result, it is effective
only against sequential guesses. Batched and concurrent guesses are limited by :mod:`replicad.core.guesses`.
"""

from __future__ import annotations

from replicad.core.guesses import CONFLICT_S
from replicad.limits.token_bucket import TokenBucket
from replicad.log.results import FrameResult

BURST = 50  # conflicts that cause no delay
MAX_DELAY_S = 1.0  # well below log shipper timeouts


class ConflictThrottle:
    """Tracks each principal's ID conflicts in a token bucket. Times are monotonic and in seconds."""

    def __init__(self) -> None:
        self._buckets: dict[str, TokenBucket] = {}

    def charge(self, principal: str, result: FrameResult, *, now: float) -> float:
        """Charge a frame's conflicts to the principal. Return the number of seconds to delay the response."""
        if not result.comparisons and not any(run.duplicate for run in result.runs):
            return 0.0
        bucket = self._buckets.setdefault(principal, TokenBucket(rate=1 / CONFLICT_S, capacity=BURST, now=now))
        level = bucket.level(now)
        if conflicts := sum(comparison.is_conflict for comparison in result.comparisons):
            max_debt = MAX_DELAY_S / CONFLICT_S
            bucket.take(min(conflicts, level + max_debt), now)
            # Exclude the frame's last guess from the delay, so that timing does not reveal whether a single guess is
            # right.
            level -= len(result.comparisons) - 1
        return min(max(0.0, -level * CONFLICT_S), MAX_DELAY_S)
