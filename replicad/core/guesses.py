"""Limit how fast a principal can guess the content of another author's record (docs/understand/adr/0073).

Posting a message under an existing ID reveals whether the message matches the stored record. Mismatches are therefore
rate-limited with a token bucket per principal and record. While the bucket is empty, the master skips the comparison
entirely, so that the result cannot leak through timing, metrics or later responses.

A principal's own records are exempt, because it can already read them by fetching their receipts.
"""

from __future__ import annotations

from replicad.limits.token_bucket import TokenBucket

CONFLICT_S = 0.05  # allows 20 conflicts per second
# This exceeds the burst size in server/services/post/conflicts.py, so the delay imposed there keeps sequential posts
# from emptying the bucket.
MAX_GUESSES = 100


class GuessLimit:
    """Rate-limits ID conflicts with one token bucket per principal and record."""

    def __init__(self) -> None:
        self._buckets: dict[tuple[str, int], TokenBucket] = {}  # by principal and offset
        self._prune_above = 0

    def allows(self, principal: str, offset: int, *, now: float) -> bool:
        """Return whether the principal's next message may be compared with the record."""
        bucket = self._buckets.get((principal, offset))
        return bucket is None or bucket.level(now) > 0

    def charge(self, principal: str, offset: int, *, now: float) -> None:
        """Record that the principal posted a message that did not match the record at ``offset``."""
        new_bucket = TokenBucket(rate=1 / CONFLICT_S, capacity=MAX_GUESSES, now=now)
        self._buckets.setdefault((principal, offset), new_bucket).take(1, now)
        if len(self._buckets) > self._prune_above:  # a full bucket is the same as none
            self._buckets = {key: bucket for key, bucket in self._buckets.items() if bucket.level(now) < MAX_GUESSES}
            self._prune_above = 2 * len(self._buckets)
