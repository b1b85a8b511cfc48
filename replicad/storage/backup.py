"""Back up a node's log to a single file while the daemon is running.

The rows are copied as they are (:mod:`replicad.storage.sqlite.row_copy`), and the copy is then verified, so a new
backup is known to be intact. If a checkpoint is available, the backup contains exactly the records that it covers. The
file is created atomically.

SQLite's online backup is not suitable: it restarts whenever the daemon commits between two steps, so it never finishes
under load. Running it in a single transaction would make the write-ahead log grow and eventually block the daemon.
"""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, NamedTuple

from replicad.errors import CorruptionError, DataDirectoryError, OffsetExpired, Unavailable
from replicad.files import sync_directory
from replicad.log.base import retention_record_id
from replicad.log.checkpoint import Checkpoint, is_of_log
from replicad.log.erasure import Order, Orders
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.order_book import OrderBook
from replicad.log.state import Stamps
from replicad.progress import ReportProgress, ignore_progress
from replicad.storage.data_dir import open_log
from replicad.storage.draft import check_free_space, draft_directory
from replicad.storage.erasure import erase_offline, logged_orders
from replicad.storage.errors import translated
from replicad.storage.sqlite import SqliteStore, database, offline
from replicad.storage.sqlite.database import sync_closed
from replicad.storage.sqlite.reader import LogReader
from replicad.storage.sqlite.row_copy import RowCopy, copying_rows
from replicad.storage.verify import verify_directory

# How long to wait for the node to catch up to the checkpoint. An in-sync worker lags by less than two seconds.
CATCH_UP_S = 5.0
POLL_S = 0.05
# The end of a backup is repeated with a newer checkpoint if retention or an erasure has just overtaken it.
ATTEMPTS = 4
RETRY_S = 0.5

_SEED_COPY = "replicad-seed-{}.unfinished"  # with a random part, so that no other user can create it first
_COPIED_BY_HAND = "the node's log was replaced by a backup, so it cannot vote until it has caught up with a master"


@dataclass(frozen=True, slots=True)
class Backup:
    """Summary of a completed backup."""

    file: Path
    file_bytes: int
    cluster: str
    node: str  # the node that was backed up
    size: int  # the number of records
    commit_size: int  # the number of records that were known to be committed
    last_epoch: int
    root: bytes
    checkpoint: Checkpoint | None  # the checkpoint stored in the backup
    begin: int = 0  # start offset


class _Snapshot(NamedTuple):
    """What a finished row copy must be turned into."""

    size: int  # may be less than what was copied
    checkpoint: Checkpoint | None
    stored_orders: list[Order]
    order_book: OrderBook
    is_settled: bool  # the first ``size`` records include the erasure record of every order


def back_up(
    data_dir: Path,
    target: Path,
    *,
    cluster: str,
    keyring: Keyring,
    get_checkpoint: Callable[[], Checkpoint | None] = lambda: None,
    reserve_bytes: int = 0,
    progress: ReportProgress = ignore_progress,
) -> Backup:
    """Copy the log in ``data_dir`` to a new file, whether or not the daemon is running.

    Files left by an interrupted backup are removed the next time the same node is backed up to the same directory.

    Args:
        data_dir: The node's data directory.
        target: The output file, which is created with mode 0600 and synced to disk.
        cluster: The expected cluster name.
        keyring: The public keys used to verify batches, and the erasure keys.
        get_checkpoint: Returns the cluster's current, verified checkpoint. It is called when the copy is nearly
            complete, and its result is omitted if the node does not catch up to it within CATCH_UP_S.
        reserve_bytes: The space to leave free for the node, if ``target`` is on its file system.
        progress: Receives progress reports.

    Raises:
        DataDirectoryError: The log is missing or belongs to another cluster, or ``target`` already exists or cannot
            be created.
        CorruptionError: The log is invalid or contradicts the checkpoint.
        OffsetExpired: Retention kept deleting records after each checkpoint.
        Unavailable: The node is still catching up after receiving a log base.
        StorageError: A disk is full or has failed.
    """
    path = database.existing_database(data_dir)
    check_missing(target)
    with open_log(data_dir) as reader:
        node = reader.node_name(cluster)
        check_free_space(
            path, target.parent, remedy="free some space or specify a different --out", reserve_bytes=reserve_bytes
        )
        with _draft_of(target, cluster=cluster, node=node) as draft:
            file = database.database_path(draft)
            try:
                checkpoint = _copy_log(
                    reader,
                    path,
                    draft,
                    cluster=cluster,
                    keyring=keyring,
                    get_checkpoint=get_checkpoint,
                    progress=progress,
                )
                report = verify_directory(draft, cluster=cluster, keyring=keyring, progress=progress)
                if report.fault:
                    raise CorruptionError(report.fault.reason, offset=report.fault.offset)
            except CorruptionError as exc:
                raise _invalid_log_error(exc) from exc
            if checkpoint and (checkpoint.size, checkpoint.root) != (report.records, report.root):
                raise _invalid_log_error(_contradiction(checkpoint))
            _publish(file, target, note=checkpoint.note if checkpoint else "")
    return Backup(
        file=target,
        file_bytes=target.stat().st_size,
        cluster=cluster,
        node=node,
        size=report.records,
        commit_size=report.commit_size,
        last_epoch=report.last_epoch,
        root=report.root,
        checkpoint=checkpoint,
        begin=report.begin,
    )


def remove_abandoned_copies(temp_dir: Path) -> None:
    """Delete what this user's killed calls of :func:`open_unverified_copy` have left, because no erasure reaches it."""
    for directory in temp_dir.glob(_SEED_COPY.format("*")):
        with suppress(DataDirectoryError, OSError), draft_directory(directory):  # unless it is foreign or in use
            pass


def log_bytes(data_dir: Path, *, temp_dir: Path, reserve_bytes: int) -> int:
    """Return the size of the log. Raises DiskFullError unless ``temp_dir`` has room for a copy."""
    path = database.existing_database(data_dir)
    remedy = "free some space or specify a different --temp-dir (replicad_backup_space in Ansible)"
    check_free_space(path, temp_dir, remedy=remedy, reserve_bytes=reserve_bytes)
    return path.stat().st_size


def open_unverified_copy(
    data_dir: Path,
    *,
    temp_dir: Path,
    cluster: str,
    keyring: Keyring,
    get_checkpoint: Callable[[], Checkpoint],
    progress: ReportProgress,
) -> BinaryIO:
    """Like :func:`back_up`, but return a nameless file, which the recipient must verify."""
    path = database.existing_database(data_dir)
    with open_log(data_dir) as reader:
        node = reader.node_name(cluster)
        with draft_directory(temp_dir / _SEED_COPY.format(secrets.token_hex(16))) as draft:
            checkpoint = _copy_log(
                reader, path, draft, cluster=cluster, keyring=keyring, get_checkpoint=get_checkpoint, progress=progress
            )
            if checkpoint is None:
                raise Unavailable(f"{node} is missing records covered by the cluster's checkpoint; use another node")
            return database.database_path(draft).open("rb")


def _copy_log(
    reader: LogReader,
    source: Path,
    draft: Path,
    *,
    cluster: str,
    keyring: Keyring,
    get_checkpoint: Callable[[], Checkpoint | None],
    progress: ReportProgress,
) -> Checkpoint | None:
    """Copy the log into the directory ``draft``, and return the checkpoint at which the copy ends."""
    node = reader.node_name(cluster)
    file = database.database_path(draft)
    SqliteStore(draft, cluster=cluster, node=node).close()
    with translated(f"copy {source} to {file}"), copying_rows(source, file) as copy:
        snapshot = _copy_rows(reader, copy, keyring.order_book(), get_checkpoint, progress)
        copy.finish(file)
    _clean_up(draft, snapshot, cluster=cluster, node=node, progress=progress)
    return snapshot.checkpoint


def _copy_rows(
    reader: LogReader,
    copy: RowCopy,
    configured: OrderBook,
    get_checkpoint: Callable[[], Checkpoint | None],
    progress: ReportProgress,
) -> _Snapshot:
    """Copy the log up to a checkpoint that is recent enough to explain the deleted and erased records."""

    def attempt() -> _Snapshot:
        copy.copy_committed(progress)
        checkpoint = get_checkpoint()
        if checkpoint and not _wait_for_records(reader, checkpoint):
            checkpoint = None
        size = copy.copy_rest()
        if checkpoint:
            size = checkpoint.size
        # Read these after the rows, because a node stores its start offset and its orders before it acts on them.
        _check_retention_record(reader, size=size)
        stored = reader.stored_orders()
        logged = logged_orders(reader, size=size)
        book = configured.including([*stored, *logged.orders], logged=logged.chain)
        is_settled = (
            not book.pending and logged_orders(reader, size=MAX_INT64, known=logged.chain).chain == logged.chain
        )
        return _Snapshot(size, checkpoint, stored, book, is_settled)

    for _ in range(ATTEMPTS - 1):
        try:
            snapshot = attempt()
        except OffsetExpired:
            pass
        else:
            # A backup that includes its erasure records is preferable, because verifying it needs no erasure keys.
            if snapshot.is_settled or snapshot.checkpoint is None:
                return snapshot
        time.sleep(RETRY_S)
    return attempt()


def _clean_up(draft: Path, snapshot: _Snapshot, *, cluster: str, node: str, progress: ReportProgress) -> None:
    """Remove from a row copy what lies beyond the checkpoint, has expired or must be erased."""
    checkpoint = snapshot.checkpoint
    if checkpoint:
        # Records covered by a checkpoint are committed, even if this node has not learned that yet.
        with offline.editing_copy(database.database_path(draft)) as log:
            log.set_state(log.state()._replace(commit_size=checkpoint.size))
    with closing(SqliteStore(draft, cluster=cluster, node=node)) as store:
        if checkpoint and store.size() > checkpoint.size:
            if store.root_at(checkpoint.size) != checkpoint.root:
                raise _contradiction(checkpoint)
            store.truncate(checkpoint.size)
        if store.begin:
            while store.sweep():
                pass
            after: str | None = ""
            while after is not None:
                after = store.sweep_ids(after)
        store.store_orders(snapshot.stored_orders)
        orders = Orders([*snapshot.order_book.erasable, *snapshot.order_book.pending])
        erase_offline(store, orders, size=store.commit_size(), progress=progress)
        # A node started from this file without `restore` would be missing later records, so it must not vote.
        store.set_stamps(Stamps(rollback=_COPIED_BY_HAND), makes_partial=True)
    sync_closed(database.database_path(draft))


def check_missing(target: Path) -> None:
    """Raise DataDirectoryError if the file exists."""
    if os.path.lexists(target):
        raise DataDirectoryError(f"{target} already exists; specify a directory or a different file name")


@contextmanager
def new_backup(target: Path, *, cluster: str, node: str, note: str) -> Iterator[SqliteStore]:
    """Yield an empty store for the caller to fill. If the ``with`` block succeeds, save the store as ``target``.

    ``note`` is the checkpoint to embed in the backup, optionally with a consistency proof, or "" for none. Raises the
    same errors as :func:`back_up`.
    """
    with _draft_of(target, cluster=cluster, node=node) as draft:
        with closing(SqliteStore(draft, cluster=cluster, node=node)) as store:
            yield store
        _publish(database.database_path(draft), target, note=note)


def _draft_of(target: Path, *, cluster: str, node: str) -> AbstractContextManager[Path]:
    return draft_directory(target.parent / f".replicad-backup-{cluster}-{node}.unfinished")


def _wait_for_records(reader: LogReader, checkpoint: Checkpoint) -> bool:
    """Wait for the node to catch up to the checkpoint.

    Returns False on timeout or if the checkpoint belongs to a different log.
    """
    deadline = time.monotonic() + CATCH_UP_S
    while True:
        size, state = reader.size_and_state()
        if not is_of_log(checkpoint, state.membership.log_id):
            return False
        if state.commit_size >= checkpoint.size:
            return True
        # Compare roots as well, because a former master may hold conflicting records beyond its commit size.
        if size >= checkpoint.size and reader.root_at(checkpoint.size) == checkpoint.root:
            return True
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)


def _check_retention_record(reader: LogReader, *, size: int) -> None:
    """Check that the first ``size`` records include the one that authorized the start offset, as a valid log must."""
    base = reader.base()
    if base is None:
        return
    retain = reader.last_id(retention_record_id(base.begin), retention_record_id(base.begin + 1), size=MAX_INT64)
    if retain is None:
        raise Unavailable(
            "cannot back up this node: it has not caught up with the master since receiving the log base; back up "
            "another node"
        )
    _record_id, offset = retain
    if offset >= size:
        raise OffsetExpired("retention deleted records during the backup; try again", offset=base.begin)


def _contradiction(checkpoint: Checkpoint) -> CorruptionError:
    return CorruptionError(f"its first {checkpoint.size} records contradict the cluster's checkpoint")


def _invalid_log_error(exc: CorruptionError) -> CorruptionError:
    where = "" if exc.offset is None else f" at offset {exc.offset}"
    return CorruptionError(
        f"the log is not valid{where} ({exc}), so it was not backed up; run `replicad-cli status`, and back up "
        "another node instead"
    )


def _publish(finished: Path, target: Path, *, note: str) -> None:
    """Embed the checkpoint, and move the file to its final name unless another process has taken that name."""
    if note:
        offline.store_note(finished, note)
    sync_closed(finished)
    with translated(f"write {target}"):
        try:
            os.link(finished, target)  # unlike a rename, this never overwrites
        except FileExistsError as exc:
            text = f"{target} was created by another process during the backup; specify a different file name"
            raise DataDirectoryError(text) from exc
        except OSError:  # the file system does not support hard links
            finished.rename(target)
        sync_directory(target.parent)
