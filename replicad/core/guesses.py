"""Limit how fast a principal can guess the content of another author's record (ADR 0060).

Posting a message under an existing ID reveals whether the message matches the stored record. Mismatches are therefore
rate-limited with a leaky bucket per principal and record. While the bucket is full, the master skips the comparison
entirely, so that the result cannot leak through timing, metrics or later responses.

A principal's own records are exempt, because it can already read them by fetching their receipts.
"""

from __future__ import annotations

CONFLICT_S = 0.05  # a bucket leaks 20 conflicts per second
# This exceeds the burst size in server/services/post/conflicts.py, so the delay imposed there keeps sequential posts
# from filling the bucket.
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
