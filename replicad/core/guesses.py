"""Limit how fast a principal can test guesses against another author's record (ADR 0060).

Posting under an existing ID reveals whether the content matches. Each mismatch fills a leaky bucket for that principal
and record, and admission skips the comparison while the bucket is full. A comparison that never ran cannot leak through
timing, metrics or later responses. A principal's own records need no limit, because it can fetch their receipts.
"""

from __future__ import annotations

CONFLICT_S = 0.05  # a bucket leaks 20 conflicts per second
# This exceeds the burst size in services/post/conflicts.py, so the delay imposed there keeps sequential posts from
# filling the bucket.
MAX_GUESSES = 100


class GuessLimit:
    """Rate-limits ID conflicts with one leaky bucket per principal and record.

    Each bucket is represented by the time at which it will be empty.
    """

    def __init__(self) -> None:
        self._empty_at: dict[tuple[str, int], float] = {}  # by principal and offset
        self._prune_above = 0

    def allows(self, principal: str, offset: int, *, now: float) -> bool:
        """Return whether the principal's next message may be compared with the record."""
        return self._empty_at.get((principal, offset), now) - now < MAX_GUESSES * CONFLICT_S

    def charge(self, principal: str, offset: int, *, now: float) -> None:
        """Record that the principal posted a message that did not match the record at ``offset``."""
        self._empty_at[principal, offset] = max(now, self._empty_at.get((principal, offset), now)) + CONFLICT_S
        if len(self._empty_at) > self._prune_above:
            self._empty_at = {key: empty_at for key, empty_at in self._empty_at.items() if empty_at > now}
            self._prune_above = 2 * len(self._empty_at)
