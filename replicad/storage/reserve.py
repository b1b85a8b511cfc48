"""Reserve disk space for the node's own state, because a node that cannot persist a promise cannot vote."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from pathlib import Path

from replicad.errors import DiskFullError
from replicad.storage.errors import check_inodes

# Interval between free space checks. Each check releases the GIL and may have to wait to reacquire it.
_CHECK_S = 0.1
_CHECK_PARTS = 16  # also check after 1/16 of the reserve has been written


class Reserve:
    """Disk space that appends may not use, so that a node with a full disk can still store its promises."""

    def __init__(self, directory: Path, reserve_bytes: int, *, growth_bytes: Callable[[], int]) -> None:
        """Set up the disk space reserve.

        ``growth_bytes`` returns the number of bytes by which the next WAL checkpoint will grow the database. This space
        is also reserved, because if appends used it up, the checkpoint could not run and the WAL could not shrink.
        """
        self._directory = directory
        self._checkpoint_growth_bytes = growth_bytes
        self.size_bytes = reserve_bytes  # 0 for no reserve
        self.is_disk_full = False  # free space was below the reserve at the last measurement, so appends fail
        self.reusable_bytes = 0  # free space inside the database file; set by the store
        self.wal_obstacle = ""  # message naming the process that keeps the WAL from shrinking; set by the store
        self._next_check = 0.0  # monotonic time
        self._unchecked_bytes = 0  # appended since the last measurement

    def check(self, new_bytes: int) -> None:
        """Raise DiskFullError if there is no room to append. Free space is measured periodically, not on every call."""
        self._unchecked_bytes += new_bytes
        has_written_much = 0 < self.size_bytes <= self._unchecked_bytes * _CHECK_PARTS
        if self.is_disk_full or has_written_much or time.monotonic() >= self._next_check:
            self.measure()

    def measure(self) -> None:
        """Raise DiskFullError if the disk has too few inodes, or less free space than the reserve."""
        self._unchecked_bytes = 0
        self._next_check = 0.0  # forces a recheck on the next append if check_inodes() raises
        check_inodes(self._directory)
        self._next_check = time.monotonic() + _CHECK_S
        if not self.size_bytes:
            self.is_disk_full = False
            return
        resume_bytes = self.size_bytes + self.size_bytes // 4  # hysteresis prevents flapping at the threshold
        required = resume_bytes if self.is_disk_full else self.size_bytes
        free = shutil.disk_usage(self._directory).free
        need = self._checkpoint_growth_bytes()
        self.is_disk_full = free + self.reusable_bytes - need < required
        if self.is_disk_full:
            text = (
                f"{self._directory} has {free >> 20} MiB free, but the write-ahead log needs {need >> 20} MiB "
                f"and limits.disk_reserve sets aside {self.size_bytes >> 20} MiB for the node's own state; "
                f"free some disk space (posts resume once {(resume_bytes + need) >> 20} MiB are free)"
            )
            raise DiskFullError(f"{text}; {self.wal_obstacle}" if self.wal_obstacle else text)
