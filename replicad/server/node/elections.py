"""Count the master changes that this process has observed."""

from __future__ import annotations

from collections import deque

# This many master changes within this period suggest a misconfigured timeout or a bad link.
FREQUENT_CHANGES = 3
FREQUENT_S = 600.0


class MasterChanges:
    """Counts the epochs that started during the life of this process."""

    def __init__(self, last_epoch: int) -> None:
        self.last_epoch = last_epoch
        self.count = 0
        self._latest_times: deque[float] = deque(maxlen=FREQUENT_CHANGES)

    def add(self, epoch: int, now: float) -> None:
        self.last_epoch = epoch
        self.count += 1
        self._latest_times.append(now)

    def are_frequent(self, now: float) -> bool:
        """Return whether the master changes so often that an operator should look for the cause."""
        return len(self._latest_times) == FREQUENT_CHANGES and self._latest_times[0] > now - FREQUENT_S
