"""The token bucket behind every rate limit. The caller passes in the monotonic time, in seconds."""

from __future__ import annotations


class TokenBucket:
    """Starts out with ``capacity`` tokens, and refills at ``rate`` tokens per second.

    The level can go negative. A full bucket can therefore admit an amount that exceeds its capacity, and the debt still
    enforces the average rate.
    """

    __slots__ = ("_filled_at", "_level", "capacity", "rate")

    def __init__(self, *, rate: float, capacity: float, now: float) -> None:
        self.rate = rate
        self.capacity = capacity
        self._level = capacity
        self._filled_at = now

    def level(self, now: float) -> float:
        """Return the number of tokens that are available."""
        return min(self.capacity, self._level + max(0.0, now - self._filled_at) * self.rate)

    def wait_s(self, amount: float, now: float) -> float:
        """Return the time until the bucket is full or can supply ``amount`` tokens, or 0 if it can do so now."""
        return max(0.0, (min(amount, self.capacity) - self.level(now)) / self.rate)

    def take(self, amount: float, now: float) -> None:
        """Take ``amount`` tokens, even if the level goes below zero."""
        self._level = self.level(now) - amount
        self._filled_at = now
