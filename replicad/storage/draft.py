"""Make room for a database that is still being written, so that an interrupted command leaves no incomplete one."""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from replicad.errors import DataDirectoryError, DiskFullError
from replicad.storage.errors import translated
from replicad.storage.lock import LOCK_NAME, DirectoryLock
from replicad.storage.sqlite import database


def check_free_space(source: Path, directory: Path, *, remedy: str) -> None:
    """Raise DiskFullError if ``directory`` has too little free space for a copy of the database ``source``."""
    with translated(f"check the free space of {directory}"):
        try:
            free = shutil.disk_usage(directory).free
        except FileNotFoundError as exc:
            raise DataDirectoryError(f"{directory} does not exist: create it, or use another one") from exc
        # While the copy is written, it also has a write-ahead log, which may keep twice its usual size.
        needed = source.stat().st_size + 2 * database.WAL_BYTES
    if free < needed:
        raise DiskFullError(f"{directory} has {free >> 20} MiB free, but {needed >> 20} MiB may be needed: {remedy}")


@contextmanager
def draft_directory(directory: Path) -> Iterator[Path]:
    """Create an empty directory for the block, and delete it with all its files afterwards."""
    try:
        directory.mkdir(mode=0o700)
    except FileExistsError as exc:  # from an interrupted run, or from one that is still going on
        leftover = directory.lstat()
        owners = {os.geteuid(), directory.parent.stat().st_uid}  # root may clean up after the daemon's user
        # Its files are deleted below, so it must not be a link or somebody else's directory.
        if not stat.S_ISDIR(leftover.st_mode) or leftover.st_uid not in owners:
            raise DataDirectoryError(f"{directory} exists and is not a directory of this user: remove it") from exc
    except OSError as exc:
        raise DataDirectoryError(f"{directory.parent} is not writable ({exc.strerror}): use another directory") from exc
    DirectoryLock(directory).close()  # fails while another process uses the same directory
    _delete_files(directory)
    try:
        yield directory
    finally:
        with contextlib.suppress(OSError):
            _delete_files(directory)
            (directory / LOCK_NAME).unlink(missing_ok=True)
            directory.rmdir()


def _delete_files(directory: Path) -> None:
    """Delete all files of a directory except its lock."""
    for file in directory.iterdir():
        if file.name != LOCK_NAME:
            file.unlink()
