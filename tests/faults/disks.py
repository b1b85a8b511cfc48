"""A node's disk, backed by an ext4 image to simulate power failures and rollbacks. Requires root.

A copy of the image contains only what the file system had written to the device at that moment, just like a disk after
a power failure.
"""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

from tests.faults.network import run

COPY_TRIES = 50
INODES = 2048  # small enough for a test to exhaust


class Disk:
    def __init__(self, image: Path, directory: Path, *, megabytes: int) -> None:
        """Create the image and mount it at ``directory``."""
        self._image = image
        self._snapshot = image.with_suffix(".snapshot")
        self._directory = directory
        with image.open("wb") as file:
            file.truncate(megabytes << 20)
        run("mkfs.ext4", "-q", "-m", "0", "-N", str(INODES), str(image))
        directory.mkdir(parents=True, exist_ok=True)
        self.mount()
        directory.chmod(0o700)

    def mount(self) -> None:
        run("mount", "-o", "loop", str(self._image), str(self._directory))

    def unmount(self) -> None:
        """Unmount the disk, which must not be in use."""
        run("umount", str(self._directory))

    def cut_power(self) -> None:
        """Simulate a power failure by discarding unflushed data. The disk must not be in use."""
        self.take_snapshot()
        self.restore_snapshot()

    def take_snapshot(self) -> None:
        """Copy the current contents of the device, replacing any earlier snapshot."""
        for _ in range(COPY_TRIES):
            before = self._image.stat().st_mtime_ns
            run("cp", "--sparse=always", str(self._image), str(self._snapshot))
            if self._image.stat().st_mtime_ns == before:  # no concurrent writes, so the copy is consistent
                return
        raise RuntimeError(f"{self._image} was written to all the while")

    def restore_snapshot(self) -> None:
        """Replace the disk with its snapshot. The disk must not be in use."""
        self.unmount()
        self._snapshot.replace(self._image)
        self.mount()
        self.make_room()  # an earlier deletion of the filler files may not have reached the device

    @property
    def free_bytes(self) -> int:
        return shutil.disk_usage(self._directory).free

    def fill(self, *, left_bytes: int = 64 << 10) -> None:
        """Fill the disk until at most ``left_bytes`` are free."""
        with self._ballast.open("ab") as file:
            os.posix_fallocate(file.fileno(), file.tell(), max(1, self.free_bytes - left_bytes))

    def use_inodes(self) -> None:
        """Create empty files until the file system runs out of inodes."""
        self._empty_files.mkdir()
        for number in range(os.statvfs(self._directory).f_ffree):
            try:
                (self._empty_files / str(number)).touch()
            except OSError as exc:  # the node may have allocated an inode in the meantime
                if exc.errno != errno.ENOSPC:
                    raise

    @property
    def _empty_files(self) -> Path:
        return self._directory / "empty-files"

    def make_room(self) -> None:
        shutil.rmtree(self._empty_files, ignore_errors=True)
        self._ballast.unlink(missing_ok=True)

    @property
    def _ballast(self) -> Path:
        return self._directory / "ballast"
