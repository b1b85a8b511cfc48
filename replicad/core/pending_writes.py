"""The master's batches on their way to its own disk, and what happens to them if that disk is full.

The workers get a batch at the same time as the disk. So the master cannot take a batch back if its own write fails. It
keeps the batch, and repeats the write until there is space.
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
    """The batches that are appended to the log in memory, and not on disk yet."""

    def __init__(self) -> None:
        self.batches: deque[Append] = deque()  # in the order of the log
        self.progress_at = 0.0  # when the current write began
        self.no_space = ""  # the disk's error, from a failed write until all batches are stored
        self.retry_at = NEVER  # when to repeat the failed writes

    def add(self, append: Append, now: float) -> None:
        """Note a batch that goes to the disk.

        If it queues behind a write that hangs, that write's time keeps counting.
        """
        if not self.batches:
            self.progress_at = now
        self.batches.append(append)

    def stored(self, size: int, now: float) -> bool:
        """Forget the batches below ``size``. Return whether this ends a lack of space."""
        self.progress_at = now
        while self.batches and self.batches[0].batch.end <= size:
            self.batches.popleft()
        if self.batches or not self.no_space:
            return False
        self.no_space = ""
        self.retry_at = NEVER
        return True

    def retry(self, commit_size: int) -> list[Effect]:
        """Write all batches again: after a failure, the runtime has dropped the later ones too."""
        self.retry_at = NEVER
        return [StoreBatch(append, commit_size) for append in self.batches]

    def waited_s(self, now: float) -> float:
        """Return for how long the current write has been in progress; 0.0 if there is none."""
        return now - self.progress_at if self.batches else 0.0
