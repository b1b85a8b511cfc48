"""Keep some disk space free for a node's own state.

A node's *promise* is the highest epoch (a master's term) that it has accepted, with the master of that epoch. Without
storing it, the node could not take part in an election.
"""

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
        """``growth_bytes`` returns the space that the database needs to take in its write-ahead log (WAL).

        That space is kept free, too. If appends used it, the WAL could not shrink.
        """
        self._directory = directory
        self._checkpoint_growth_bytes = growth_bytes
        self.size_bytes = reserve_bytes  # 0 for no reserve
        self.is_disk_full = False  # free space was below the reserve at the last measurement, so appends fail
        self.reusable_bytes = 0  # free space within the database; the store sets it
        self.wal_obstacle = ""  # for the error's text: which process keeps the WAL from shrinking; the store sets it
        self._next_check = 0.0  # by time.monotonic()
        self._unchecked_bytes = 0  # appended since the last measurement

    def check(self, new_bytes: int) -> None:
        """Raise DiskFullError if ``new_bytes`` may not be appended. Measures only after some time or many bytes."""
        self._unchecked_bytes += new_bytes
        has_written_much = 0 < self.size_bytes <= self._unchecked_bytes * _CHECK_PARTS
        if self.is_disk_full or has_written_much or time.monotonic() >= self._next_check:
            self.measure()

    def measure(self) -> None:
        """Raise DiskFullError if the disk has too few inodes, or less free space than the reserve."""
        self._unchecked_bytes = 0
        self._next_check = 0.0  # if the next line raises, the next append measures again
        check_inodes(self._directory)
        self._next_check = time.monotonic() + _CHECK_S
        if not self.size_bytes:
            self.is_disk_full = False
            return
        required = self.size_bytes
        if self.is_disk_full:  # a quarter more, so that the node does not switch back and forth at the limit
            required += self.size_bytes // 4
        free = shutil.disk_usage(self._directory).free
        need = self._checkpoint_growth_bytes()
        self.is_disk_full = free + self.reusable_bytes - need < required
        if self.is_disk_full:
            text = (
                f"the disk of {self._directory} has {free >> 20} MiB free; the write-ahead log needs {need >> 20} MiB, "
                f"and limits.disk_reserve keeps {self.size_bytes >> 20} MiB for the node's own state: "
                "free some disk space"
            )
            raise DiskFullError(f"{text}; {self.wal_obstacle}" if self.wal_obstacle else text)
