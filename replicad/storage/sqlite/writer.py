"""The single write connection, including failure handling and write-ahead log (WAL) maintenance.

A commit appends the modified pages to the WAL and syncs it. A WAL checkpoint copies them into the database, after which
the next commit reuses the WAL from the beginning. While a reader holds an old snapshot, checkpoints cannot complete and
the WAL grows. This module runs checkpoints explicitly because SQLite's automatic ones ignore fsync errors.

Writes may continue after a disk-full error. Any other disk failure disables them, because the on-disk state is unknown
until the node restarts.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from replicad.errors import DiskFailedError, DiskFullError, StorageError, invariant
from replicad.storage.errors import translated
from replicad.storage.sqlite import database
from replicad.storage.sqlite.wal import truncate_wal

# How long to wait for readers when truncating the WAL. The node's own reads take milliseconds, but an external program
# may read for hours and must not block posts.
_READER_WAIT_MS = 50


class Writer:
    """The write connection, which creates the database if necessary. Only one thread may use it at a time."""

    def __init__(self, path: Path, *, cluster: str, node: str) -> None:
        self._path = path
        self.connection, self._wal = database.open_writer(path, cluster=cluster, node=node)
        self._closed = False
        self._failure: StorageError | None = None  # once set, all writes fail
        self._checkpoint_at = database.CHECKPOINT_FRAMES  # frame count that triggers the next WAL checkpoint
        self._kept_wal_bytes = 0  # preallocated WAL size, or 0 if not preallocated

    def grow_wal(self) -> None:
        """Preallocate the WAL so that small commits succeed even on a full disk."""
        self._kept_wal_bytes = database.grow_wal(self.connection, self._path)

    @contextmanager
    def writing(self, what: str) -> Iterator[sqlite3.Connection]:
        """Yield the connection for writing. On failure, roll back and raise a replicad exception.

        ``what`` describes the operation in error messages.
        """
        invariant(not self._closed, "the store is closed")
        if self._failure is not None:
            raise DiskFailedError(
                f"{what}: the disk failed earlier ({self._failure}); check the disk, then restart the node"
            ) from self._failure
        try:
            with translated(f"{what} in {self._path}"):
                try:
                    yield self.connection
                finally:
                    if self.connection.in_transaction:
                        self.connection.execute("ROLLBACK")
        except DiskFullError as exc:
            if getattr(exc.__cause__, "sqlite_errorcode", None) == sqlite3.SQLITE_IOERR_SHMSIZE:
                self._undo_failed_commit()
            raise
        except DiskFailedError as exc:
            self._failure = exc
            raise

    @contextmanager
    def transaction(self, what: str) -> Iterator[sqlite3.Connection]:
        """Like :meth:`writing`, but run all statements in a single transaction."""
        with self.writing(what) as connection:
            connection.execute("BEGIN IMMEDIATE")
            yield connection
            connection.execute("COMMIT")

    def _undo_failed_commit(self) -> None:
        """Remove a failed commit from the WAL.

        If the WAL index cannot grow, SQLite reports a commit as failed even though it has already synced the commit to
        the WAL. Unless it is removed, the commit would be applied at the next restart.
        """
        try:
            with translated(f"remove a failed commit from {self._path}"):
                truncate_wal(database.wal_path(self._path), self._wal.frames(), page_bytes=database.PAGE_BYTES)
        except StorageError as exc:
            self._failure = exc
            raise

    def checkpoint_if_due(self) -> None:
        """Run a WAL checkpoint if the WAL is large enough and there is sufficient free space.

        A failed checkpoint does not raise, because the caller's change is already durable in the WAL. If the disk has
        failed, the next write raises instead.
        """
        frames = self._wal.frames()
        if frames < database.CHECKPOINT_FRAMES:  # the WAL has restarted after a completed checkpoint
            self._checkpoint_at = database.CHECKPOINT_FRAMES
        if frames < self._checkpoint_at:
            return
        # If a reader blocks the checkpoint, retry after another full interval rather than on every commit.
        self._checkpoint_at = frames + database.CHECKPOINT_FRAMES
        self._run_checkpoint("PASSIVE")

    def _run_checkpoint(self, mode: str) -> bool:
        """Run a WAL checkpoint in the given SQLite mode and return whether it completed. Never raises."""
        try:
            with translated(f"checkpoint {self._path}"):
                if shutil.disk_usage(self._path.parent).free < self.checkpoint_growth_bytes():
                    return False  # the checkpoint would fill the disk and fail
                busy, _, _ = self.connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()
                return not busy
        except DiskFullError:
            return False
        except StorageError as exc:
            self._failure = exc
            return False

    def checkpoint_growth_bytes(self) -> int:
        """Return how many bytes a WAL checkpoint would add to the database file."""
        return max(0, self._wal.pages() * database.PAGE_BYTES - self._path.stat().st_size)

    def shrink_wal(self, *, is_disk_full: bool) -> str:
        """Shrink an oversized WAL.

        If another process prevents this by reading the database, return a warning that identifies the process.
        Otherwise, return "".
        """
        wal = database.wal_path(self._path)
        with translated(f"read the size of {wal}"):
            size = wal.stat().st_size
        allowed_bytes = self._kept_wal_bytes if is_disk_full else database.WAL_KEEP_BYTES
        if size <= allowed_bytes or self._failure is not None:
            return ""
        if not self.empty_wal() and (pid := self._wal.reader_pid()):
            return (
                f"{wal} has grown to {size >> 20} MiB and cannot shrink while process {pid} is reading the database; "
                f"identify it with `ps -fp {pid}` and stop it"
            )
        return ""

    def empty_wal(self) -> bool:
        """Discard all old page versions in the WAL. Return False if a reader or the disk prevents this."""
        if self._failure is not None:
            return False
        # SQLite can only truncate the WAL to zero, so it must be preallocated again afterward.
        self.connection.execute(f"PRAGMA busy_timeout = {_READER_WAIT_MS}")
        is_empty = self._run_checkpoint("TRUNCATE")
        if is_empty and self._kept_wal_bytes:
            grown = database.grow_wal(self.connection, self._path, headroom=1)
            self._kept_wal_bytes = max(self._kept_wal_bytes, grown)  # or the next call would shrink it again
        self.connection.execute(f"PRAGMA busy_timeout = {int(database.BUSY_TIMEOUT_S * 1000)}")
        return is_empty

    def close(self) -> None:
        self._closed = True
        self.connection.close()
        self._wal.close()
