"""Keep some disk space free for a node's own state."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from pathlib import Path

from replicad.errors import DiskFullError
from replicad.storage.errors import check_inodes

# How often free space is checked: each check releases the GIL, and may have to wait for it.
_CHECK_S = 0.1
_CHECK_PARTS = 16  # also check after 1/16 of the reserve has been written


class Reserve:
    """Disk space that appends may not use, so that a node with a full disk can still store its promises."""

    def __init__(self, directory: Path, reserve_bytes: int, *, growth_bytes: Callable[[], int]) -> None:
        """``growth_bytes`` returns the space that a checkpoint needs. If appends used it, the WAL could not shrink."""
        self._directory, self.size_bytes, self._checkpoint_growth_bytes = directory, reserve_bytes, growth_bytes
        self.reader = ""  # a message that names the process that prevents the WAL from shrinking
        self.is_used = False
        self.reusable_bytes = 0  # within the database; they count as free
        self._next_check, self._unchecked_bytes = 0.0, 0

    def check(self, size: int) -> None:
        """Raise DiskFullError if ``size`` bytes may not be appended. Measures only after some time or many bytes."""
        self._unchecked_bytes += size
        if (
            self.is_used
            or 0 < self.size_bytes <= self._unchecked_bytes * _CHECK_PARTS
            or time.monotonic() >= self._next_check
        ):
            self.measure()

    def measure(self) -> None:
        """Raise DiskFullError without inodes, or below the reserve. Once raised, require 1.25 times the reserve."""
        self._next_check, self._unchecked_bytes = 0.0, 0  # after an error, each append measures
        check_inodes(self._directory)
        self._next_check = time.monotonic() + _CHECK_S
        if not self.size_bytes:
            self.is_used = False
            return
        free, need = shutil.disk_usage(self._directory).free, self._checkpoint_growth_bytes()
        self.is_used = free + self.reusable_bytes - need < self.size_bytes + (
            self.size_bytes // 4 if self.is_used else 0
        )
        if self.is_used:
            text = (
                f"the disk of {self._directory} has {free >> 20} MiB free; the write-ahead log needs {need >> 20} MiB, "
                f"and limits.disk_reserve keeps {self.size_bytes >> 20} MiB for the node's own state: "
                "free some disk space"
            )
            raise DiskFullError(f"{text}; {self.reader}" if self.reader else text)
