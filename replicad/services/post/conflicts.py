"""Slow down a writer that guesses the content of records through ID conflicts.

A post with an existing ID reveals whether its content equals the record's. Rejecting such posts would lose events, so
they are processed as usual, and only their responses are delayed. Two leaky buckets decide for how long:

1. Each conflict fills the principal's bucket. While it overflows, responses with a conflict or a duplicate are delayed.
   This delay is capped, because a shipper that reuses IDs looks the same, and must not time out.
2. A conflict with another author's record opens a bucket for that principal and record, which every further attempt
   fills. This delay is not capped, so batches and concurrent calls guess no faster than sequential posts. The
   principal's own records need no such protection, because it can read them through their receipts.

Once a bucket overflows, the delay is the same for right and wrong guesses, so hanging up early reveals nothing.
A bucket is stored as the time at which it will be empty.
"""

from __future__ import annotations

from collections import Counter

from replicad.log.results import FrameResult

CONFLICT_S = 0.05  # a bucket leaks 20 conflicts per second
BURST_S = 50 * CONFLICT_S  # its capacity
MAX_PRINCIPAL_DELAY_S = 1.0  # well below the timeouts of shippers


class ConflictThrottle:
    """The buckets of all principals. Times are in seconds, by a monotonic clock."""

    def __init__(self) -> None:
        self._by_principal: dict[str, float] = {}
        self._by_record: dict[tuple[str, int], float] = {}  # by principal and offset
        self._prune_above = 0

    def charge(self, principal: str, result: FrameResult, *, now: float) -> float:
        """Account for a frame's result, and return by how many seconds to delay it."""
        if not result.comparisons and not any(run.duplicate for run in result.runs):
            return 0.0
        empty_at = max(now, self._by_principal.get(principal, now))
        if conflicts := sum(comparison.is_conflict for comparison in result.comparisons):
            self._by_principal[principal] = min(
                empty_at + conflicts * CONFLICT_S, now + BURST_S + MAX_PRINCIPAL_DELAY_S
            )
        empty_at = max(empty_at, self._charge_records(principal, result, now))
        return max(0.0, empty_at - now - BURST_S)

    def _charge_records(self, principal: str, result: FrameResult, now: float) -> float:
        """Fill the buckets of other authors' records, and return when the fullest of them will be empty."""
        foreign = [comparison for comparison in result.comparisons if comparison.is_foreign]
        conflicting = {comparison.offset for comparison in foreign if comparison.is_conflict}
        latest = now
        for offset, attempts in Counter(comparison.offset for comparison in foreign).items():
            empty_at = max(now, self._by_record.get((principal, offset), now))
            if offset in conflicting or empty_at > now:  # otherwise it is a retry with a new token
                empty_at += attempts * CONFLICT_S
                self._by_record[principal, offset] = empty_at
                latest = max(latest, empty_at)
        if len(self._by_record) > self._prune_above:
            self._by_record = {key: empty_at for key, empty_at in self._by_record.items() if empty_at > now}
            self._prune_above = 2 * len(self._by_record)
        return latest
