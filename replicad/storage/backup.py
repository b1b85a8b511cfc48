"""Back up a node's log to a single file while the daemon is running.

Every batch is verified as it would be during replication, so a new backup is known to be intact. If a checkpoint is
supplied, the backup contains exactly the records that it covers. The file is created atomically.

SQLite's online backup is not suitable: it restarts whenever the daemon commits between two steps, so it never finishes
under load. Running it in a single transaction would make the write-ahead log grow and eventually block the daemon.
Instead, this module performs many short reads, which are consistent because the log is append-only. The one exception,
a former master truncating uncommitted records, is detected by comparing roots at the end.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from replicad.errors import (
    CorruptionError,
    DataDirectoryError,
    OffsetExpired,
    PeerError,
    Unavailable,
    VerificationError,
)
from replicad.files import sync_directory
from replicad.log.base import retention_record_id
from replicad.log.checkpoint import Checkpoint, cluster_of, origin_of
from replicad.log.erasure import Orders
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.state import Stamps
from replicad.log.tree import Tree
from replicad.progress import Progress, ReportProgress, ignore_progress
from replicad.storage.copying import STEP_BYTES, LogCopy
from replicad.storage.data_dir import open_log
from replicad.storage.draft import check_free_space, draft_directory
from replicad.storage.erasure import logged_orders
from replicad.storage.errors import translated
from replicad.storage.sqlite import SqliteStore, database, offline
from replicad.storage.sqlite.database import sync_closed
from replicad.storage.sqlite.reader import LogReader
from replicad.storage.store import batch_at

# How long to wait for the node to catch up to the checkpoint. An in-sync worker lags by less than two seconds.
CATCH_UP_S = 5.0
POLL_S = 0.05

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


def back_up(
    data_dir: Path,
    target: Path,
    *,
    cluster: str,
    keyring: Keyring,
    checkpoint: Checkpoint | None = None,
    read_bytes: int = STEP_BYTES,
    progress: ReportProgress = ignore_progress,
) -> Backup:
    """Copy the log in ``data_dir`` to a new file, whether or not the daemon is running.

    Files left by an interrupted backup are removed the next time the same node is backed up to the same directory.

    Args:
        data_dir: The node's data directory.
        target: The output file, which is created with mode 0600 and synced to disk.
        cluster: The expected cluster name.
        keyring: The public keys used to verify batches.
        checkpoint: A verified checkpoint. It is omitted if the node does not catch up to it within CATCH_UP_S.
        read_bytes: The size of each read.
        progress: Receives progress reports.

    Raises:
        DataDirectoryError: The log is missing or belongs to another cluster, or ``target`` already exists or cannot
            be created.
        CorruptionError: A batch is invalid, or the log contradicts the checkpoint or was truncated during the backup.
        OffsetExpired: Retention or an erasure removed records during the backup.
        Unavailable: The node is still catching up after receiving a log base.
        StorageError: A disk is full or has failed.
    """
    path = database.existing_database(data_dir)
    check_missing(target)
    with open_log(data_dir) as reader:
        node = reader.node_name(cluster)
        if checkpoint and not _wait_for_records(reader, checkpoint):
            checkpoint = None
        size = checkpoint.size if checkpoint else reader.size()
        check_free_space(path, target.parent, remedy="free some space or specify a different --out")
        with new_backup(target, cluster=cluster, node=node, note=checkpoint.note if checkpoint else "") as store:
            copy = LogCopy(store, cluster=cluster, keyring=keyring.accepting_erased())
            _copy_base(reader, copy, size=size)
            _copy_batches(reader, copy, size=size, read_bytes=read_bytes, progress=progress)
            orders = reader.stored_orders()  # after the batches, because a node stores an order before obeying it
            _check_erasures(reader, copy, keyring.order_book().including(orders).trusted)
            store.store_orders(orders)
            root = copy.tree.root()
            # Read the state last, so that the promised epoch is at least the epoch of every copied record.
            size_now, state = reader.size_and_state()
            if size_now < size or reader.root_at(size) != root:
                raise _truncation_error(size)
            if checkpoint and checkpoint.root != root:
                raise CorruptionError(
                    f"the first {size} records on this node contradict the cluster's checkpoint, so they were not"
                    " backed up; run `replicad-cli status` and back up another node"
                )
            # Records covered by a checkpoint are committed, even if this node has not learned that yet.
            commit_size = size if checkpoint else min(state.commit_size, size)
            store.set_promise(state.promised_epoch, state.promised_to, state.membership)
            store.set_commit_size(commit_size)
            # A node started from this file without `restore` would be missing later records, so it must not vote.
            store.set_stamps(Stamps(rollback=_COPIED_BY_HAND), makes_partial=True)
    return Backup(
        file=target,
        file_bytes=target.stat().st_size,
        cluster=cluster,
        node=node,
        size=copy.tree.size,
        commit_size=commit_size,
        last_epoch=copy.last_epoch,
        root=root,
        checkpoint=checkpoint,
        begin=store.begin,
    )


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
    with draft_directory(target.parent / f".replicad-backup-{cluster}-{node}.unfinished") as draft:
        with closing(SqliteStore(draft, cluster=cluster, node=node)) as store:
            yield store
        finished = database.database_path(draft)
        if note:
            offline.store_note(finished, note)
        sync_closed(finished)
        _publish(finished, target)


def _wait_for_records(reader: LogReader, checkpoint: Checkpoint) -> bool:
    """Wait for the node to catch up to the checkpoint.

    Returns False on timeout or if the checkpoint belongs to a different log.
    """
    deadline = time.monotonic() + CATCH_UP_S
    while True:
        size, state = reader.size_and_state()
        origin_prefix = origin_of(cluster_of(checkpoint.origin), state.membership.log_id, history="")
        if not checkpoint.origin.startswith(origin_prefix):  # log ID mismatch
            return False
        if state.commit_size >= checkpoint.size:
            return True
        # Compare roots as well, because a former master may hold conflicting records beyond its commit size.
        if size >= checkpoint.size and reader.root_at(checkpoint.size) == checkpoint.root:
            return True
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)


def _copy_base(reader: LogReader, copy: LogCopy, *, size: int) -> None:
    """Copy the log base and the first retained batch, if retention has deleted any records."""
    base = reader.base()
    if base is None:
        return
    # The backup is valid only if it includes the retention record that authorized the deletion.
    retain = reader.last_id(retention_record_id(base.begin), retention_record_id(base.begin + 1), size=MAX_INT64)
    if retain is None:
        raise Unavailable(
            "cannot back up this node: it has not caught up with the master since receiving the log base; back up "
            "another node"
        )
    _record_id, offset = retain
    if offset >= size:
        raise OffsetExpired("retention deleted records during the backup; try again", offset=base.begin)
    try:
        copy.start_at(base, batch_at(reader, base.begin))
    except PeerError as exc:
        raise _invalid_log_error(base.begin, exc) from exc


def _copy_batches(reader: LogReader, copy: LogCopy, *, size: int, read_bytes: int, progress: ReportProgress) -> None:
    """Verify and copy batches until the copy contains ``size`` records."""
    first = copy.tree.size
    while copy.tree.size < size:
        try:
            batches = reader.read(copy.tree.size, max_bytes=read_bytes, until_offset=size)
            for batch in batches:
                copy.add(batch)
        except (PeerError, CorruptionError) as exc:
            if _was_truncated(reader, copy.tree):  # the mismatch is due to truncation, not corruption
                raise _truncation_error(size) from exc
            raise _invalid_log_error(copy.tree.size, exc) from exc
        if not batches:
            raise _truncation_error(size)
        progress(Progress("backing up", copy.tree.size - first, size - first))
    copy.flush()


def _check_erasures(reader: LogReader, copy: LogCopy, trusted: Orders) -> None:
    """Check that the copy has an order for every erased record, without which it would not verify."""
    try:
        copy.erasure_audit.check()
    except VerificationError as exc:
        # A copy that includes the erasure records is preferable, because it can be verified without the erasure keys.
        if logged_orders(reader, size=MAX_INT64).chain != logged_orders(reader, size=copy.tree.size).chain:
            raise OffsetExpired("records were erased during the backup; try again") from exc
        try:
            copy.erasure_audit.check(trusted)
        except VerificationError as error:
            raise CorruptionError(f"{error}; run `replicad-cli status` and back up another node") from error


def _invalid_log_error(offset: int, exc: PeerError | CorruptionError) -> CorruptionError:
    reason = f"{exc.reason}: {exc}" if isinstance(exc, PeerError) else str(exc)
    return CorruptionError(
        f"the log is not valid at offset {offset} ({reason}), so it was not backed up; run `replicad-cli verify` on a "
        "copy of the data directory, and back up another node instead"
    )


def _was_truncated(reader: LogReader, tree: Tree) -> bool:
    """Return whether the log has been truncated since the records in Merkle tree ``tree`` were copied from it."""
    with contextlib.suppress(CorruptionError):
        return reader.size() < tree.size or reader.root_at(tree.size) != tree.root()
    return False


def _truncation_error(size: int) -> CorruptionError:
    text = (
        f"the log ({size} records) was truncated during the backup, which can happen when a former master rejoins; "
        "try again"
    )
    return CorruptionError(text)


def _publish(finished: Path, target: Path) -> None:
    """Move the file to its final name, unless another process has taken that name in the meantime."""
    with translated(f"write {target}"):
        try:
            os.link(finished, target)  # unlike a rename, this never overwrites
        except FileExistsError as exc:
            text = f"{target} was created by another process during the backup; specify a different file name"
            raise DataDirectoryError(text) from exc
        except OSError:  # the file system does not support hard links
            finished.rename(target)
        sync_directory(target.parent)
