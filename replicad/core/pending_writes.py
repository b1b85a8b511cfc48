"""Track the master's outstanding batch writes and retry them if the disk is full.

A batch is sent to the workers while it is being written locally, so the master cannot retract it if the write fails.
Instead, it keeps the batch and retries until space is available.
"""

from __future__ import annotations

from collections import deque

from replicad.core.effects import (
    Effect,
    StoreBatch,
)
from replicad.core.settings import NEVER
from replicad.log.batch import Append


class PendingWrites:
    """The batches that have been appended in memory but are not yet on disk."""

    def __init__(self) -> None:
        self.batches: deque[Append] = deque()  # in log order
        self.progress_at = 0.0  # when the current write started
        self.no_space = ""  # the disk-full error; cleared once all batches are stored
        self.retry_at = NEVER  # when to retry the failed writes

    def add(self, append: Append, now: float) -> None:
        """Track a new batch write.

        The progress timer is reset only if no earlier write is pending. Otherwise new batches could mask a hung write.
        """
        if not self.batches:
            self.progress_at = now
        self.batches.append(append)

    def stored(self, size: int, now: float) -> bool:
        """Remove the batches below ``size`` and return whether this clears a disk-full condition."""
        self.progress_at = now
        while self.batches and self.batches[0].batch.end <= size:
            self.batches.popleft()
        if self.batches or not self.no_space:
            return False
        self.no_space = ""
        self.retry_at = NEVER
        return True

    def retry(self, commit_size: int) -> list[Effect]:
        """Resubmit all pending batches, because the runtime discards every queued write when one write fails."""
        self.retry_at = NEVER
        return [StoreBatch(append, commit_size) for append in self.batches]

    def waited_s(self, now: float) -> float:
        """Return how long the current write has been pending, or 0.0 if there is none."""
        return now - self.progress_at if self.batches else 0.0
