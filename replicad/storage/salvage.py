"""Replace a database, either by rebuilding it from its readable batches or by resetting it to an empty log.

The new database is built in a subdirectory and swapped in atomically, and the old file is kept under another name. A
rebuild preserves the node's promise, so the node can still vote.

An operator resets a log with ``replicad-cli reset --follow`` to resolve a fork or to replace a node with its clone. A
reset discards the promise, which is safe because the node is then treated as having a new disk and cannot vote until it
has caught up with the master. The rollback counters (:mod:`replicad.core.rollback`) are discarded too, because its
peers may remember higher counters from another node with the same name.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from replicad.errors import CorruptionError, PromiseLostError
from replicad.files import sync_directory
from replicad.storage.data_dir import open_log
from replicad.storage.draft import draft_directory, make_room
from replicad.storage.errors import translated
from replicad.storage.lock import ANOTHER_INSTANCE_NAME, FORK_NAME, LOCK_NAME, DirectoryLock, Owner, set_owner
from replicad.storage.openers import check_unopened, replacing
from replicad.storage.sqlite import SqliteStore, database
from replicad.storage.sqlite.database import sync_closed
from replicad.storage.sqlite.reader import LogReader
from replicad.storage.sqlite.salvage import Salvaged, apply_wal, salvaging
from replicad.storage.store import batch_at

__all__ = ["OldLog", "Salvaged", "emptying", "rebuilding"]

#: A log that is about to be replaced by an empty one.
OldLog = LogReader

_DRAFT = "rebuild.unfinished"  # the subdirectory in which the new database is built


@contextmanager
def rebuilding(data_dir: Path, *, cluster: str, node: str) -> Iterator[tuple[Salvaged, SqliteStore]]:
    """Yield the corrupt log and an empty store for the caller to fill.

    When the ``with`` block exits, the node's promise and commit size are copied to the new log, which then replaces the
    corrupt one. If the block raises an exception or the new log is too short, the corrupt log is left in place.

    Raises:
        DataDirectoryError: The log is missing, is in use by a daemon, or belongs to another cluster or node.
        PromiseLostError: The node's promise cannot be read.
        DiskFullError: The disk is full.
        DiskFailedError: The disk has failed.
    """
    path = database.existing_database(data_dir)
    if not path.stat().st_size:
        raise PromiseLostError(f"{path} is empty")
    with _locked(data_dir):
        apply_wal(path)
        with draft_directory(data_dir / _DRAFT) as draft:
            with (
                salvaging(path, cluster=cluster, node=node) as old,
                closing(SqliteStore(draft, cluster=cluster, node=node)) as store,
            ):
                yield old, store
                _finish(old, store)
            _swap(path, database.database_path(draft), kept_as="damaged")


@contextmanager
def emptying(data_dir: Path, *, cluster: str, node: str) -> Iterator[OldLog]:
    """Yield the log for reading, then replace it with an empty log when the ``with`` block exits.

    This also removes the fork and duplicate-instance marker files, which keep the node out of the cluster. If the block
    raises an exception, the log is left unchanged.

    Raises DataDirectoryError in the same cases as :func:`rebuilding`, and may also raise CorruptionError, DiskFullError
    or DiskFailedError.
    """
    path = database.existing_database(data_dir)
    with _locked(data_dir), draft_directory(data_dir / _DRAFT) as draft:
        apply_wal(path)
        with open_log(data_dir) as old:
            old.check_owner(cluster=cluster, node=node)
            with closing(SqliteStore(draft, cluster=cluster, node=node)) as empty:
                empty.store_orders(old.stored_orders())  # they may cover quarantined records
            yield old
        _swap(path, database.database_path(draft), kept_as="replaced")
        # Remove the markers that keep the node out of the cluster. Do this last, so that a crash can never let a cloned
        # node start with its old promise.
        with translated(f"write to {data_dir}"):
            (data_dir / ANOTHER_INSTANCE_NAME).unlink(missing_ok=True)
            (data_dir / FORK_NAME).unlink(missing_ok=True)
            sync_directory(data_dir)


@contextmanager
def _locked(data_dir: Path) -> Iterator[None]:
    """Lock the data directory in order to replace its log. A newly created lock file remains even on failure.

    The search index is deleted if its space may be needed for the new log or for quarantined records.

    Raises DirectoryInUseError up front if another program has the log open, rather than failing later in :func:`_swap`.
    """
    with closing(DirectoryLock(data_dir)):
        with translated(f"write to {data_dir}"):
            _copy_owner(data_dir / LOCK_NAME, of=database.database_path(data_dir))
        check_unopened(database.database_path(data_dir))
        make_room(database.database_path(data_dir), data_dir)
        yield


def _copy_owner(file: Path, *, of: Path) -> None:
    """When running as root, give ``file`` the same owner as the path ``of``, so that the daemon can open it."""
    if os.geteuid() == 0:
        status = of.stat()
        set_owner(Owner(status.st_uid, status.st_gid), file)


def _finish(old: Salvaged, store: SqliteStore) -> None:
    """Check the new log's size, then carry over the promise, membership, commit size and rollback counters."""
    state = store.load()
    # Any of the old records may have been acknowledged.
    if state.size < old.size and not old.is_superseded(size=state.size, last_epoch=state.last_epoch):
        raise CorruptionError(f"only {state.size} of {old.size} records could be recovered")
    if state.last_epoch > old.promised_epoch:
        # Peers supplied records from a later epoch, and the promise must be at least as high as every record's epoch.
        # If this node signed them, promise to no one (""). With a promise to itself, it would start as the former
        # master and could campaign automatically even when failover is manual.
        master = batch_at(store, state.size - 1).signer
        store.set_promise(state.last_epoch, "" if master == old.node else master, old.membership)
    else:
        store.set_promise(old.promised_epoch, old.promised_to, old.membership)
    store.set_commit_size(old.commit_size)
    # If the old file came from a snapshot, its promise is stale, and only the rollback counters can reveal that.
    store.set_stamps(old.stamps())


def _swap(path: Path, rebuilt: Path, *, kept_as: str) -> None:
    """Atomically replace the old database, keeping it under another name.

    The caller must have closed the old file. Raises DataDirectoryError if another program has it open.
    """
    sync_closed(rebuilt)
    with translated(f"replace {path}"), replacing(path):
        _copy_owner(rebuilt, of=path)
        now_ms = time.time_ns() // 1_000_000
        # Link instead of renaming: if a crash left no log.db, the node would start with an empty log.
        os.link(path, path.with_name(f"{path.name}.{kept_as}-{now_ms}"))
        for name in (f"{path.name}-wal", f"{path.name}-shm"):
            path.with_name(name).unlink(missing_ok=True)  # the WAL is empty
        rebuilt.replace(path)
        sync_directory(path.parent)
