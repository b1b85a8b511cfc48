"""Build new databases in staging directories, so that an interrupted command never leaves a partial database."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import stat
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from replicad.errors import DataDirectoryError, DiskFullError
from replicad.process.termination import unwinding_on_termination
from replicad.storage.errors import translated
from replicad.storage.lock import DirectoryLock
from replicad.storage.sqlite import database

_DRAFT_LOCK_NAME = "draft-lock"
USAGE_NAME = "usage"  # the writers' history; see replicad.server.services.restraint
INDEX_NAME = "search"  # the search index's subdirectory of a data directory
#: Splits, the draft and interrupted deletions. Nothing else in the index directory is ever deleted, because an operator
#: may have put it on a disk that contains other data.
INDEX_ENTRY = re.compile(r"([0-9]{20}-[0-9]{20}-[0-9a-f]{64}|draft-split)(\.deleted)?")


def check_free_space(source: Path, directory: Path, *, remedy: str, reserve_bytes: int = 0) -> None:
    """Raise DiskFullError if ``directory`` has too little free space for a copy of the database ``source``.

    If both are on one file system, the copy must also leave ``reserve_bytes`` free, so that posts can continue.
    """
    with translated(f"check free space in {directory}"):
        try:
            free = shutil.disk_usage(directory).free
        except FileNotFoundError as exc:
            raise DataDirectoryError(f"{directory} does not exist; create it or use a different directory") from exc
        needed = _copy_bytes(source)
        if source.stat().st_dev == directory.stat().st_dev:
            needed += reserve_bytes
    if free < needed:
        raise DiskFullError(
            f"{directory} has only {free >> 20} MiB free, but {needed >> 20} MiB may be needed; {remedy}"
        )


def make_room(source: Path, data_dir: Path) -> None:
    """Delete the search index if ``data_dir`` has too little free space for a copy of the database ``source``.

    The caller must hold the directory's lock. The node rebuilds the index after it starts.
    """
    index = data_dir / INDEX_NAME
    with translated(f"check free space in {data_dir}"):
        # Applying the source's write-ahead log can enlarge both the source and the copy.
        needed = _copy_bytes(source) + 2 * database.wal_bytes(source)
        if shutil.disk_usage(data_dir).free >= needed or index.is_mount():
            return
    with contextlib.suppress(OSError):
        _delete_index(index)


def _delete_index(index: Path) -> None:
    """Delete the index's own files without following symlinks, because root may run this in the daemon's directory."""
    descriptor = os.open(index, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        for name in filter(INDEX_ENTRY.fullmatch, os.listdir(descriptor)):  # noqa: PTH208 - not a path
            if stat.S_ISDIR(os.lstat(name, dir_fd=descriptor).st_mode):
                shutil.rmtree(name, dir_fd=descriptor)
            else:
                os.unlink(name, dir_fd=descriptor)
    finally:
        os.close(descriptor)
    index.rmdir()  # fails if it contains other files


def _copy_bytes(source: Path) -> int:
    # Allow for the copy's write-ahead log, which may occupy twice its normal size.
    return source.stat().st_size + 2 * database.WAL_BYTES


@contextmanager
def draft_directory(directory: Path) -> Iterator[Path]:
    """Create an empty temporary directory, and delete it and its contents on exit."""
    try:
        directory.mkdir(mode=0o700)
    except FileExistsError as exc:  # created by an interrupted or concurrent run
        leftover = directory.lstat()
        owners = {os.geteuid(), directory.parent.stat().st_uid}  # root may clean up after the daemon's user
        # We are about to delete its contents, so it must not be a symlink or belong to another user.
        if not stat.S_ISDIR(leftover.st_mode) or leftover.st_uid not in owners:
            raise DataDirectoryError(
                f"{directory} exists but is not a directory owned by this user; remove it"
            ) from exc
    except OSError as exc:
        raise DataDirectoryError(f"{directory.parent} is not writable ({exc.strerror}); use another directory") from exc
    # A store holds the usual lock only while it is open, so a second lock covers the steps in between.
    with unwinding_on_termination(), closing(DirectoryLock(directory, name=_DRAFT_LOCK_NAME)):
        DirectoryLock(directory).close()  # fails if an older release is using the directory
        _delete_files(directory)
        try:
            yield directory
        finally:
            with contextlib.suppress(OSError):
                _delete_files(directory)
                (directory / _DRAFT_LOCK_NAME).unlink()
                directory.rmdir()


def _delete_files(directory: Path) -> None:
    """Delete every file in the directory except the lock file that the caller holds."""
    for file in directory.iterdir():
        if file.name != _DRAFT_LOCK_NAME:
            file.unlink()
