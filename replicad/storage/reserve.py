"""Reserve disk space for the node's own state, because a node that cannot persist a promise cannot vote.

The disk counts as full once only the reserve is left, and the master then rejects posts. The reserve has three equal
parts, which are used in this order:

1. For any batch that the master has accepted. Batches are stored in order, so a rejected one would block all others.
2. For timestamps, and for the erasure and retention records that free space.
3. For promises and other state, but never for records.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from replicad.errors import DiskFullError
from replicad.log.base import RETENTION_PREFIX
from replicad.log.erasure import ERASURE_PREFIX
from replicad.log.record import TIMESTAMP_PREFIX
from replicad.storage.errors import check_inodes

# Interval between free space checks. Each check releases the GIL and may have to wait to reacquire it.
_CHECK_S = 0.1
_CHECK_PARTS = 16  # also check after 1/16 of the reserve has been written
_ESSENTIAL_PREFIXES = (TIMESTAMP_PREFIX, ERASURE_PREFIX, RETENTION_PREFIX)


class Reserve:
    """Disk space that posts may not use, so that a node with a full disk can still store its promises."""

    def __init__(self, directory: Path, reserve_bytes: int, *, growth_bytes: Callable[[], int]) -> None:
        """Set up the disk space reserve.

        ``growth_bytes`` returns the number of bytes by which the next WAL checkpoint will grow the database. This space
        is also reserved, because if appends used it up, the checkpoint could not run and the WAL could not shrink.
        """
        self._directory = directory
        self._checkpoint_growth_bytes = growth_bytes
        self.size_bytes = reserve_bytes  # 0 for no reserve
        self.no_space = ""  # the disk-full message from the last measurement, if any
        self.spare_bytes = 0  # available above the reserve at the last measurement; 0 if the disk was full
        self.reusable_bytes = 0  # free space inside the database file; set by the store
        self.wal_obstacle = ""  # message naming the process that keeps the WAL from shrinking; set by the store
        self._next_check = 0.0  # monotonic time
        self._unchecked_bytes = 0  # appended since the last measurement

    def is_due(self, new_bytes: int) -> bool:
        """Count an append, and return whether it needs a :meth:`check`, which is too slow to run every time."""
        self._unchecked_bytes += new_bytes
        has_written_much = 0 < self.size_bytes <= self._unchecked_bytes * _CHECK_PARTS
        return bool(self.no_space) or has_written_much or time.monotonic() >= self._next_check

    def check(self, ids: Iterable[str]) -> None:
        """Raise DiskFullError if there is no room to append the records with these IDs."""
        available_bytes = self.measure()
        if no_space := self.no_space:
            is_essential = all(record_id.startswith(_ESSENTIAL_PREFIXES) for record_id in ids)
            kept_thirds = 1 if is_essential else 2
            if 3 * available_bytes < kept_thirds * self.size_bytes:
                raise DiskFullError(no_space)

    def measure(self) -> int:
        """Return the available bytes, including the reserve. Raises DiskFullError if the disk has too few inodes."""
        self._unchecked_bytes = 0
        self._next_check = 0.0  # forces a recheck on the next append if check_inodes() raises
        check_inodes(self._directory)
        self._next_check = time.monotonic() + _CHECK_S
        resume_bytes = self.size_bytes + self.size_bytes // 4  # hysteresis prevents flapping at the threshold
        required = resume_bytes if self.no_space else self.size_bytes
        free = shutil.disk_usage(self._directory).free
        need = self._checkpoint_growth_bytes()
        available_bytes = max(0, free + self.reusable_bytes - need)
        if available_bytes >= required:
            self.no_space = ""
            self.spare_bytes = available_bytes - self.size_bytes
            return available_bytes
        text = (
            f"{self._directory} has {free >> 20} MiB free, but the write-ahead log needs {need >> 20} MiB "
            f"and limits.disk_reserve sets aside {self.size_bytes >> 20} MiB for the node's own state; "
            f"free some disk space (posts resume once {(resume_bytes + need) >> 20} MiB are free)"
        )
        self.no_space = f"{text}; {self.wal_obstacle}" if self.wal_obstacle else text
        self.spare_bytes = 0
        return available_bytes
