"""Replace a database: rebuild a damaged one from its readable batches, or reset one to an empty log.

The new database is built in a subdirectory, and replaces the old one in one step. The old file is kept under another
name. A rebuild keeps the node's *promise*, the highest epoch that it has accepted, so that the node may still vote.

An operator empties a log with ``replicad-cli reset --follow``: after a *fork*, in which this node has committed other
records than the cluster, or to use a copy of a node in place of the original. That discards the promise. It is safe
because the node then counts as one with a new disk: it has no vote until the master has sent it the log. The stamps
(:mod:`replicad.core.rollback`) go too: the nodes that it joins may remember higher ones of another node with its name.

An *epoch* is the number of a master's term. The *commit size* is the number of records that a majority is known to
have. The *membership* says to which log the node belongs, and whether its vote counts.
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
from replicad.storage.draft import draft_directory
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
    """Open the damaged log, and a new, empty one that the block must fill.

    After the block, the new log gets the old one's promise and commit size and replaces it. If the block fails, or the
    new log is shorter, nothing is changed. Raises DataDirectoryError if there is no log, a daemon uses it, or it is of
    another cluster or node; PromiseLostError if the node's promise cannot be read; DiskFullError; DiskFailedError.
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
    """Open the log for reading. After the block, replace it with an empty one, and allow the node to start.

    If the block fails, the log is unchanged. Raises DataDirectoryError as :func:`rebuilding` does; CorruptionError;
    DiskFullError; DiskFailedError.
    """
    path = database.existing_database(data_dir)
    with _locked(data_dir), draft_directory(data_dir / _DRAFT) as draft:
        apply_wal(path)
        SqliteStore(draft, cluster=cluster, node=node).close()  # creates the empty log
        with open_log(data_dir) as old:
            old.check_owner(cluster=cluster, node=node)
            yield old
        _swap(path, database.database_path(draft), kept_as="replaced")
        # Remove the markers that keep the node out of the cluster. This comes last, so that after a crash, a copy of a
        # node never starts with its old promise.
        with translated(f"write to {data_dir}"):
            (data_dir / ANOTHER_INSTANCE_NAME).unlink(missing_ok=True)
            (data_dir / FORK_NAME).unlink(missing_ok=True)
            sync_directory(data_dir)


@contextmanager
def _locked(data_dir: Path) -> Iterator[None]:
    """Lock the data directory to replace its log. That may create the lock's file, which stays even if the block fails.

    Raises DirectoryInUseError if any other program has the log open, so that :func:`_swap` does not fail at the end.
    """
    with closing(DirectoryLock(data_dir)):
        with translated(f"write to {data_dir}"):
            _give_to_owner(data_dir / LOCK_NAME, of=database.database_path(data_dir))
        check_unopened(database.database_path(data_dir))
        yield


def _give_to_owner(file: Path, *, of: Path) -> None:
    """If this process is root, give a file to the owner of another, so that the daemon's user can open it."""
    if os.geteuid() == 0:
        status = of.stat()
        set_owner(Owner(status.st_uid, status.st_gid), file)


def _finish(old: Salvaged, store: SqliteStore) -> None:
    """Check the size of the new log, and store the old one's promise, membership, commit size and stamps."""
    state = store.load()
    # The node may have acknowledged every record that it had.
    if state.size < old.size and not old.is_superseded(size=state.size, last_epoch=state.last_epoch):
        raise CorruptionError(f"only {state.size} of {old.size} records could be recovered")
    if state.last_epoch > old.promised_epoch:
        # Other nodes supplied records of a later epoch, and a promise must not be lower than the epoch of a record. If
        # this node signed them, the promise names nobody (""). With a promise to itself, the node would start as the
        # former master, and could campaign without an operator even if failover is manual.
        master = batch_at(store, state.size - 1).signer
        store.set_promise(state.last_epoch, "" if master == old.node else master, old.membership)
    else:
        store.set_promise(old.promised_epoch, old.promised_to, old.membership)
    store.set_commit_size(old.commit_size)
    # The old file may be from a snapshot. Its promise is then outdated, and only its stamps can show that.
    store.set_stamps(old.stamps())


def _swap(path: Path, rebuilt: Path, *, kept_as: str) -> None:
    """Replace the old file by the new one in one step, and keep the old one under another name.

    Raises DataDirectoryError if another program has the old file open. This process must have closed it, too.
    """
    sync_closed(rebuilt)
    with translated(f"replace {path}"), replacing(path):
        _give_to_owner(rebuilt, of=path)
        now_ms = time.time_ns() // 1_000_000
        # A link, not a rename: after a crash without a log.db, the node would start with a new one.
        os.link(path, path.with_name(f"{path.name}.{kept_as}-{now_ms}"))
        for name in (f"{path.name}-wal", f"{path.name}-shm"):
            path.with_name(name).unlink(missing_ok=True)  # the WAL is empty
        rebuilt.replace(path)
        sync_directory(path.parent)
