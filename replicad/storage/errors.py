"""Translate SQLite and OS errors into replicad exceptions.

The exception class determines how the node reacts. On DiskFullError it keeps running but rejects posts, on
CorruptionError it attempts a repair, and on DiskFailedError or InvariantError (a bug) it stops.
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

MIN_INODES = 8  # startup and quarantining each create up to five files

_NO_SPACE = {errno.ENOSPC, errno.EDQUOT}

_CANNOT_OPEN = {
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_AUTH,
    sqlite3.SQLITE_READONLY,
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_LOCKED,
}

_NOT_UTF8 = "Could not decode to UTF-8"  # raised by the sqlite3 module, with no error code, for invalid stored text
# SQLite reports these with the same error code as invalid SQL.
_CORRUPT_SCHEMA = ("no such table", "no such column", "unsupported file format")

_PRIMARY = 0xFF  # the low byte of an extended result code, https://www.sqlite.org/rescode.html


def from_sqlite(exc: sqlite3.Error, action: str) -> ReplicadError:
    """Translate an SQLite error. ``action`` describes the failed operation, including the file path."""
    # Errors raised by the sqlite3 module itself have no code and generally indicate API misuse, which is a bug.
    code = getattr(exc, "sqlite_errorcode", None)
    text = f"{action}: {exc}"
    if code is None:
        return CorruptionError(text) if str(exc).startswith(_NOT_UTF8) else InvariantError(text)
    primary = code & _PRIMARY
    # SQLITE_IOERR_SHMSIZE means that the WAL index could not grow because the disk is full.
    if primary == sqlite3.SQLITE_FULL or code == sqlite3.SQLITE_IOERR_SHMSIZE:
        return DiskFullError(text)
    if is_corruption(exc):
        return CorruptionError(text)
    # The store validates its writes, so a constraint violation implies a stored row with a corrupt key or type.
    if primary == sqlite3.SQLITE_CONSTRAINT or str(exc).startswith(_CORRUPT_SCHEMA):
        return CorruptionError(text)
    if primary in {sqlite3.SQLITE_MISUSE, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_RANGE, sqlite3.SQLITE_MISMATCH}:
        return InvariantError(text)
    if primary in {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED}:
        text += " (another program is using the database; only the daemon may write to it)"
    # Everything else, including SQLITE_IOERR, is fatal.
    return DiskFailedError(text)


def is_corruption(exc: sqlite3.Error) -> bool:
    """Return whether SQLite found invalid data in the file."""
    return getattr(exc, "sqlite_errorcode", 0) & _PRIMARY in {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}


def from_os(exc: OSError, action: str) -> ReplicadError:
    """Translate a file system error."""
    text = f"{action}: {exc.strerror or exc}"
    return DiskFullError(text) if exc.errno in _NO_SPACE else DiskFailedError(text)


def check_inodes(directory: Path) -> None:
    """Raise DiskFullError if the file system containing the directory (or its parent) is nearly out of inodes."""
    with suppress(OSError):
        disk = os.statvfs(directory if exists(directory) else directory.parent)
        if disk.f_files and disk.f_favail < MIN_INODES:  # btrfs has no inode limit and reports 0
            raise DiskFullError(
                f"the file system containing {directory} is out of inodes ({disk.f_favail} of {disk.f_files} free); "
                f"delete unrelated files and check with `df -i {directory}`"
            )


@contextmanager
def creating_files(directory: Path) -> Iterator[None]:
    """If the ``with`` block fails to create a file, check whether the file system is out of inodes.

    A separate check is needed because SQLite reports inode exhaustion as a generic failure to open the file.
    """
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
                    f"{action}: {exc}; check the file's owner and permissions, and whether another program is using it"
                ) from exc
            raise


@contextmanager
def translated(action: str) -> Iterator[None]:
    """Translate SQLite and OS errors raised inside the ``with`` block."""
    try:
        yield
    except sqlite3.Error as exc:
        raise from_sqlite(exc, action) from exc
    except UnicodeDecodeError as exc:  # an SQLite error message quoted a corrupt schema
        raise CorruptionError(f"{action}: the file contains text that is not UTF-8") from exc
    except OverflowError as exc:  # SQLite integers are limited to 2**63 - 1
        raise InvariantError(f"{action}: {exc}") from exc
    except OSError as exc:
        raise from_os(exc, action) from exc
