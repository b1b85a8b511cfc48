"""Replace a database: rebuild a damaged one from its readable batches, or reset one to an empty log.

The caller provides the batches that cannot be read. The old file is kept under another name.
"""

from __future__ import annotations

import os
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from replicad.errors import DamagedError, PromiseLostError
from replicad.files import exists, sync_directory
from replicad.log.base import Base
from replicad.log.batch import Batch
from replicad.log.limits import MAX_INT64
from replicad.log.state import Membership
from replicad.storage.backup import draft_directory, sync_closed
from replicad.storage.errors import opening, translated
from replicad.storage.lock import ANOTHER_INSTANCE_NAME, FORK_NAME, LOCK_NAME, DirectoryLock
from replicad.storage.sqlite import SqliteStore, schema
from replicad.storage.sqlite.reader import LogReader, id_bound, intact_state, stored_base
from replicad.storage.sqlite.scrub import intact_batch, next_intact

OldLog = LogReader  # that is about to be replaced

_DRAFT = "rebuild.unfinished"


@dataclass(frozen=True, slots=True)
class Salvaged:
    """The readable content of a damaged database."""

    connection: sqlite3.Connection
    node: str
    promised_epoch: int
    promised_to: str
    commit_size: int
    membership: Membership
    size: int | None  # of the old log, whose records may all have been acknowledged; None if it cannot be read
    why: str = ""  # the reason, if ``size`` is None

    def base(self) -> Base | None:
        """Return the base, if there is one and it is intact."""
        with suppress(sqlite3.DatabaseError, DamagedError):
            return stored_base(self.connection)
        return None

    def batch_at(self, offset: int) -> Batch | None:
        """Return the batch that begins at ``offset``, if it is intact."""
        return intact_batch(self.connection, offset)

    def next_after(self, offset: int) -> int:
        """Return the offset of the next intact batch; MAX_INT64 if there is none."""
        with suppress(sqlite3.DatabaseError):
            return next_intact(self.connection, offset)
        return MAX_INT64


@contextmanager
def rebuilding(data_dir: Path, *, cluster: str, node: str) -> Iterator[tuple[Salvaged, SqliteStore]]:
    """Open the damaged log, and a new, empty one that the block must fill.

    After the block, the new log gets the old one's promise and commit size and replaces it. If the block fails, or the
    new log is shorter, nothing is changed. Raises DataDirectoryError if there is no log, a daemon uses it, or it is of
    another cluster or node; PromiseLostError if the node's promise cannot be read; DiskFullError; DiskFailedError.
    """
    path = schema.existing_database(data_dir)
    if not path.stat().st_size:
        raise PromiseLostError(f"{path} is empty")
    with closing(DirectoryLock(data_dir)):
        _apply_wal(path)
        with draft_directory(data_dir / _DRAFT) as draft:
            with opening(path), closing(schema.connect(path, mode="ro&immutable=1")) as connection:
                old = _salvage(connection, path, cluster, node)
                with closing(SqliteStore(draft, cluster=cluster, node=node)) as store:
                    yield old, store
                    _finish(old, store)
            _swap(path, schema.database_path(draft), kept_as="damaged")


@contextmanager
def emptying(data_dir: Path, *, cluster: str, node: str) -> Iterator[OldLog]:
    """Open the log for reading. After the block, replace it with an empty one, and allow the node to start.

    If the block fails, the log is unchanged. Raises DataDirectoryError as :func:`rebuilding` does; DamagedError;
    DiskFullError; DiskFailedError.
    """
    path = schema.existing_database(data_dir)
    with closing(DirectoryLock(data_dir)), draft_directory(data_dir / _DRAFT) as draft:
        _apply_wal(path)
        SqliteStore(draft, cluster=cluster, node=node).close()
        with closing(LogReader(path)) as old:
            with opening(path):
                old.prepare(1)
            with old.snapshot() as connection:
                schema.check_meta(connection, path, cluster=cluster, node=node)
            yield old
        _swap(path, schema.database_path(draft), kept_as="replaced")
        with translated(f"write to {data_dir}"):  # last, so that a copy of a node never starts with its old promise
            (data_dir / ANOTHER_INSTANCE_NAME).unlink(missing_ok=True)
            (data_dir / FORK_NAME).unlink(missing_ok=True)
            sync_directory(data_dir)


def _finish(old: Salvaged, store: SqliteStore) -> None:
    """Check that the new log is not too short, and store the old one's promise, membership and commit size."""
    state = store.load()
    min_size = old.commit_size if old.size is None else old.size
    if state.size < min_size:
        raise DamagedError(f"only {state.size} of {min_size} records could be recovered")
    if state.last_epoch > old.promised_epoch:  # a promise must not be lower than the epoch of a record
        master = store.read(state.size - 1, max_bytes=1)[-1].signer
        store.set_promise(state.last_epoch, "" if master == old.node else master, old.membership)
    else:
        store.set_promise(old.promised_epoch, old.promised_to, old.membership)
    store.set_commit_size(old.commit_size)


def _apply_wal(path: Path) -> None:
    """Checkpoint the WAL. SQLite copies pages without parsing them, so this also works on a damaged file."""
    wal = schema.wal_path(path)
    if not exists(wal) or not wal.stat().st_size:
        return
    schema.check_wal(path)
    with translated(f"apply {wal}"), closing(schema.connect(path, mode="rw")) as connection:
        schema.allow_missing_pages(connection)
        busy, frames, done = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
    if busy or frames != done or (exists(wal) and wal.stat().st_size):
        raise DamagedError(f"{wal}, which has the newest records, cannot be applied to {path.name}")


def _salvage(connection: sqlite3.Connection, path: Path, cluster: str, node: str) -> Salvaged:
    try:
        schema.allow_missing_pages(connection)
        schema.set_up(connection, cache_kib=schema.READER_CACHE_KIB)
        schema.check_meta(connection, path, cluster=cluster, node=node)
        promised_epoch, promised_to, commit_size, membership, _ = intact_state(connection)
    except PromiseLostError:
        raise
    except (sqlite3.DatabaseError, DamagedError) as exc:
        raise PromiseLostError(f"the stored promise of this node cannot be read ({exc})") from exc
    size, why = _size(connection)
    size = size if size is None else max(size, commit_size)
    return Salvaged(connection, node, promised_epoch, promised_to, commit_size, membership, size, why)


def _size(connection: sqlite3.Connection) -> tuple[int | None, str]:
    """Return the size of the damaged log; None and the reason if it cannot be read.

    The size is the maximum of the last batch's end and the number of ids: a partly unreadable table appears smaller
    than it was, and the missing records may have been acknowledged.
    """
    sizes, errors = [], list[Exception]()
    try:
        (last_offset,) = connection.execute("SELECT max(first_offset) FROM batches").fetchone()
        last = None if last_offset is None else intact_batch(connection, last_offset)
        sizes += [] if last is None else [last.end]
    except sqlite3.DatabaseError as exc:
        errors.append(exc)
    try:
        query, first = 'SELECT count(*) FROM ids WHERE "offset" NOT BETWEEN 0 AND ? - 1', id_bound(connection)
        sizes.append(first + int(connection.execute(query, (first,)).fetchone()[0]))
    except (sqlite3.DatabaseError, DamagedError) as exc:
        errors.append(exc)
    why = "; ".join(map(str, errors)) or "there is neither a last batch nor an index of ids"
    return (max(sizes), "") if sizes else (None, why)


def _swap(path: Path, rebuilt: Path, *, kept_as: str) -> None:
    """Replace the old file by the new one in one step, and keep the old one under another name."""
    sync_closed(rebuilt)
    with translated(f"replace {path}"):
        owner = path.stat()
        if os.geteuid() == 0:
            for each in (rebuilt, path.with_name(LOCK_NAME)):  # DirectoryLock may have created the lock
                os.chown(each, owner.st_uid, owner.st_gid)
        os.link(path, path.with_name(f"{path.name}.{kept_as}-{time.time_ns() // 1_000_000}"))
        for name in (f"{path.name}-wal", f"{path.name}-shm"):
            path.with_name(name).unlink(missing_ok=True)  # the WAL is empty
        rebuilt.replace(path)
        sync_directory(path.parent)
