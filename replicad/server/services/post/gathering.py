"""Decide how long concurrent unary posts wait for each other, like PostgreSQL's ``commit_delay``. Performs no I/O.

A batch costs far more than a post: a signature, messages and a sync on every node. Posts are therefore gathered into
*rounds*. Callers usually post again as soon as they have a result, so a round expects as many posts as were recently in
progress, and ends when it has them. A single caller thus never waits. If the expected posts do not come, the round ends
after a short silence.
"""

from __future__ import annotations

MAX_POSTS = 32  # with more callers, one round is replicated while the next one is gathered
CHECK_S = 0.003  # a silence of this length ends a round; enough for a nearby caller to post again
GATHER_S = 0.02  # how long a trickle of posts can prolong a round
HOLD_S = 0.1  # how long a round waits for the previous batch to commit
MIN_HELD_POSTS = 4  # fewer do not wait for that, because it would save little and could double their latency


class Round:
    """The posts that will share a batch. Times are monotonic."""

    def __init__(self, *, expected: int, now: float) -> None:
        self._expected = expected
        self._started_at = now
        self._posts = 0
        self._is_active = False  # since the last check
        self._previous_end: int | None = None  # the log size including the previous batch

    def add(self, *, in_progress: int) -> bool:
        """Count a post, and return whether the round is complete. ``in_progress`` includes the last round's posts."""
        self._is_active = self._posts > 0
        self._posts += 1
        self._expected = max(self._expected, in_progress)
        return self._posts >= min(self._expected, MAX_POSTS)

    def is_over(self, *, tip: int, commit_size: int, now: float) -> bool:
        """Return whether to stop waiting for more posts. Call this every CHECK_S."""
        if self._previous_end is None:  # when the round started, the previous one may not have been batched yet
            self._previous_end = tip
        waited_s = now - self._started_at
        if commit_size < self._previous_end and self._expected >= MIN_HELD_POSTS:
            self._is_active = True  # that batch's callers will need time to return
            return waited_s >= HOLD_S
        was_active = self._is_active
        self._is_active = False
        return not was_active or waited_s >= GATHER_S
