"""Translate errors of SQLite and the kernel into replicad's own.

The class decides what the node does. After DiskFullError it goes on, and refuses posts. After CorruptionError it tries a
repair. After DiskFailedError, or InvariantError for a bug, it stops.
"""

from __future__ import annotations

import errno
import os
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from replicad.errors import (
    CorruptionError,
    DataDirectoryError,
    DiskFailedError,
    DiskFullError,
    InvariantError,
    ReplicadError,
)
from replicad.files import exists

MIN_INODES = 8  # a start and an entry of the quarantine each create up to five files

_NO_SPACE = {errno.ENOSPC, errno.EDQUOT}

_CANNOT_OPEN = {
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_AUTH,
    sqlite3.SQLITE_READONLY,
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_LOCKED,
}

_NOT_UTF8 = "Could not decode to UTF-8"  # the message of Python's module for stored text, which has no error code
# SQLite reports these with the same code as a mistake in a statement.
_DAMAGED_SCHEMA = ("no such table", "no such column", "unsupported file format")

_PRIMARY = 0xFF  # the low byte of an extended result code, https://www.sqlite.org/rescode.html


def from_sqlite(exc: sqlite3.Error, action: str) -> ReplicadError:
    """Return the replicad error for ``exc``. ``action`` is the failed action, with the file's path."""
    # Errors that Python's module raises itself have no code: they mean wrong use, which is a bug.
    code = getattr(exc, "sqlite_errorcode", None)
    text = f"{action}: {exc}"
    if code is None:
        return CorruptionError(text) if str(exc).startswith(_NOT_UTF8) else InvariantError(text)
    primary = code & _PRIMARY
    # SQLITE_IOERR_SHMSIZE: the disk is full, so the shared index of the WAL cannot grow.
    if primary == sqlite3.SQLITE_FULL or code == sqlite3.SQLITE_IOERR_SHMSIZE:
        return DiskFullError(text)
    if is_corruption(exc):
        return CorruptionError(text)
    # The store checks what it writes. So a constraint fails only for a stored row with a damaged key or type.
    if primary == sqlite3.SQLITE_CONSTRAINT or str(exc).startswith(_DAMAGED_SCHEMA):
        return CorruptionError(text)
    if primary in {sqlite3.SQLITE_MISUSE, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_RANGE, sqlite3.SQLITE_MISMATCH}:
        return InvariantError(text)
    if primary in {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED}:
        text += " (another program is using the database; only the daemon may write to it)"
    # SQLITE_IOERR and all others: the node must stop.
    return DiskFailedError(text)


def is_corruption(exc: sqlite3.Error) -> bool:
    """Return whether SQLite found invalid data in the file."""
    return getattr(exc, "sqlite_errorcode", 0) & _PRIMARY in {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}


def from_os(exc: OSError, action: str) -> ReplicadError:
    """Return the replicad error for an error of the file system."""
    text = f"{action}: {exc.strerror or exc}"
    return DiskFullError(text) if exc.errno in _NO_SPACE else DiskFailedError(text)


def check_inodes(directory: Path) -> None:
    """Raise DiskFullError if the file system of the directory, or of its parent, has too few inodes for new files."""
    with suppress(OSError):
        disk = os.statvfs(directory if exists(directory) else directory.parent)
        if disk.f_files and disk.f_favail < MIN_INODES:  # btrfs has no limit, and reports 0
            raise DiskFullError(
                f"the disk of {directory} has no inodes for new files ({disk.f_favail} of {disk.f_files} are free); "
                f"delete other files from it: df -i {directory}"
            )


@contextmanager
def creating_files(directory: Path) -> Iterator[None]:
    """Name a lack of inodes as the reason if the block fails: SQLite then says only that it cannot open a file."""
    try:
        yield
    except (DataDirectoryError, DiskFullError) as exc:
        if isinstance(exc.__cause__, sqlite3.Error) or getattr(exc.__cause__, "errno", None) in _NO_SPACE:
            check_inodes(directory)
        raise


@contextmanager
def opening(path: Path) -> Iterator[None]:
    """Like :func:`translated`, but raise DataDirectoryError if the file cannot be opened or locked."""
    action = f"open {path}"
    with creating_files(path.parent), translated(action):
        try:
            yield
        except sqlite3.Error as exc:
            if getattr(exc, "sqlite_errorcode", 0) & _PRIMARY in _CANNOT_OPEN:
                raise DataDirectoryError(
                    f"{action}: {exc}: check its owner and mode, and whether another program uses it"
                ) from exc
            raise


@contextmanager
def translated(action: str) -> Iterator[None]:
    """Translate errors of SQLite and the kernel inside the block."""
    try:
        yield
    except sqlite3.Error as exc:
        raise from_sqlite(exc, action) from exc
    except UnicodeDecodeError as exc:  # in a message of SQLite that quotes a damaged schema
        raise CorruptionError(f"{action}: the file contains text that is not UTF-8") from exc
    except OverflowError as exc:  # SQLite's integers end at 2**63 - 1
        raise InvariantError(f"{action}: {exc}") from exc
    except OSError as exc:
        raise from_os(exc, action) from exc
