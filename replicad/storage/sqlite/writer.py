"""The one connection that writes: what happens if a write fails, and the care of the write-ahead log (WAL).

A commit appends the changed pages, as *frames*, to the WAL and syncs it. A *checkpoint* copies them into the database;
the next commit then overwrites the WAL from its start. While somebody reads an old state, a checkpoint cannot finish,
and the WAL grows. SQLite's automatic checkpoints ignore errors of fsync, so this module makes them instead.

After a full disk, writing goes on. After any other failure of the disk it does not: until the node has restarted, it is
not known what is on disk.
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

# How long the writer waits for readers when it empties the WAL. The node's own reads take milliseconds; another program
# may read for hours, and posts must not wait for it.
_READER_WAIT_MS = 50


class Writer:
    """The writing connection to a database, which it creates if it is missing. Only one thread may use it at a time."""

    def __init__(self, path: Path, *, cluster: str, node: str) -> None:
        self._path = path
        self.connection, self._wal = database.open_writer(path, cluster=cluster, node=node)
        self._closed = False
        self._failure: StorageError | None = None  # the error after which nothing is written any more
        self._checkpoint_at = database.CHECKPOINT_FRAMES  # the number of frames at which the next checkpoint is due
        self._kept_wal_bytes = 0  # the size to which the WAL was enlarged on purpose; 0 if it was not

    def grow_wal(self) -> None:
        """Enlarge the WAL to its usual size, so that small commits succeed even on a full disk."""
        self._kept_wal_bytes = database.grow_wal(self.connection, self._path)

    @contextmanager
    def writing(self, what: str) -> Iterator[sqlite3.Connection]:
        """Give the connection to a block that writes. If that fails, roll back, and raise one of replicad's errors.

        ``what`` names the action in the error's text.
        """
        invariant(not self._closed, "the store is closed")
        if self._failure is not None:
            raise DiskFailedError(
                f"{what}: the disk failed before ({self._failure}); check the disk, then restart the node"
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
        """Like :meth:`writing`, but make one transaction of all statements of the block."""
        with self.writing(what) as connection:
            connection.execute("BEGIN IMMEDIATE")
            yield connection
            connection.execute("COMMIT")

    def _undo_failed_commit(self) -> None:
        """Remove a commit that SQLite synced to the WAL, but then refused because the WAL's index could not grow.

        The caller is told that the commit failed, but a restart would apply it.
        """
        try:
            with translated(f"remove a refused commit from {self._path}"):
                truncate_wal(database.wal_path(self._path), self._wal.frames(), page_bytes=database.PAGE_BYTES)
        except StorageError as exc:
            self._failure = exc
            raise

    def checkpoint_if_due(self) -> None:
        """Copy the WAL into the database if it is large enough, and if there is enough free space.

        Never raises, because the caller's change is in the WAL and synced. The next writing call reports a failed disk.
        """
        frames = self._wal.frames()
        if frames < database.CHECKPOINT_FRAMES:  # a checkpoint has finished, and the WAL has begun again
            self._checkpoint_at = database.CHECKPOINT_FRAMES
        if frames < self._checkpoint_at:
            return
        # If a reader prevents it, try again after as many frames, not at every commit.
        self._checkpoint_at = frames + database.CHECKPOINT_FRAMES
        self._run_checkpoint("PASSIVE")

    def _run_checkpoint(self, mode: str) -> bool:
        """Make a checkpoint in one of SQLite's modes. Return whether it was complete. Never raises."""
        try:
            with translated(f"checkpoint {self._path}"):
                if shutil.disk_usage(self._path.parent).free < self.checkpoint_growth_bytes():
                    return False  # SQLite would fill the disk, and fail
                busy, _, _ = self.connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()
                return not busy
        except DiskFullError:
            return False
        except StorageError as exc:
            self._failure = exc
            return False

    def checkpoint_growth_bytes(self) -> int:
        """Return the number of bytes that a checkpoint adds to the database."""
        return max(0, self._wal.pages() * database.PAGE_BYTES - self._path.stat().st_size)

    def shrink_wal(self, *, is_disk_full: bool) -> str:
        """Shrink the WAL if it is too large. Return "", or which process prevents that, with the remedy."""
        wal = database.wal_path(self._path)
        with translated(f"read the size of {wal}"):
            size = wal.stat().st_size
        allowed_bytes = self._kept_wal_bytes if is_disk_full else database.WAL_KEEP_BYTES
        if size <= allowed_bytes or self._failure is not None:
            return ""
        # SQLite can only empty the file, so it must be enlarged again afterwards.
        self.connection.execute(f"PRAGMA busy_timeout = {_READER_WAIT_MS}")
        is_empty = self._run_checkpoint("TRUNCATE")
        if is_empty and self._kept_wal_bytes:
            grown = database.grow_wal(self.connection, self._path, headroom=1)
            self._kept_wal_bytes = max(self._kept_wal_bytes, grown)  # else the next call would shrink it again
        self.connection.execute(f"PRAGMA busy_timeout = {int(database.BUSY_TIMEOUT_S * 1000)}")
        if not is_empty and (pid := self._wal.reader_pid()):
            return (
                f"{wal} has grown to {size >> 20} MiB and can't shrink while process {pid} reads the database: "
                f"see `ps -fp {pid}`, and stop that process"
            )
        return ""

    def close(self) -> None:
        self._closed = True
        self.connection.close()
        self._wal.close()
