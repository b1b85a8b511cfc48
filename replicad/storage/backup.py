"""Back up a node's log to one file while the daemon runs.

Every batch passes the checks of a worker, so a new backup is undamaged. A *checkpoint* is a size and root that a
majority of the nodes has signed. With one, the backup has exactly the records that it proves. The file appears complete
or not at all.

SQLite's online backup is not suitable: it restarts whenever the daemon commits between two steps, so it never ends
under load. In a single transaction it would make the write-ahead log grow, and eventually block the daemon. Instead,
this module makes many short reads. They are consistent because the log only grows. The exception is a former master
that truncates uncommitted records; a comparison of the roots at the end detects that.

Retention drops old records. The *begin* is the oldest offset that is kept, and the *base* has the hashes that stand for
the records below it. A *retain record* is the record in the log that allows nodes to drop the records below an offset.
A node's *promise* is the highest epoch (a master's term) that it has accepted, with the master of that epoch.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from replicad.errors import CorruptionError, DataDirectoryError, OffsetExpired, PeerError, Unavailable
from replicad.files import sync_directory
from replicad.log.base import retention_record_id
from replicad.log.checkpoint import Checkpoint, cluster_of, origin_of
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.state import Stamps
from replicad.log.tree import Tree
from replicad.storage.copying import STEP_BYTES, LogCopy
from replicad.storage.data_dir import open_log
from replicad.storage.draft import check_free_space, draft_directory
from replicad.storage.errors import translated
from replicad.storage.sqlite import SqliteStore, database, offline
from replicad.storage.sqlite.database import sync_closed
from replicad.storage.sqlite.reader import LogReader
from replicad.storage.store import batch_at

# How long a backup waits for the records of its checkpoint. A worker in sync lags by less than two seconds.
CATCH_UP_S = 5.0
POLL_S = 0.05

_COPIED_BY_HAND = "its log was replaced by a backup: it has no vote until a master has sent it the log"


@dataclass(frozen=True, slots=True)
class Backup:
    """The description of a finished backup."""

    file: Path
    file_bytes: int
    cluster: str
    node: str  # the node whose log it is
    size: int  # the number of records
    commit_size: int  # the number of records that were known to be committed
    last_epoch: int
    root: bytes
    checkpoint: Checkpoint | None  # that is stored in it
    begin: int = 0  # the oldest offset in it


def back_up(
    data_dir: Path,
    target: Path,
    *,
    cluster: str,
    keyring: Keyring,
    checkpoint: Checkpoint | None = None,
    read_bytes: int = STEP_BYTES,
) -> Backup:
    """Copy the current log in ``data_dir`` to a new file. Works with and without a running daemon.

    The next backup of the same node to the same directory deletes the files of an interrupted one.

    Args:
        data_dir: The node's data directory.
        target: The file to create. It gets mode 0600, and is synced.
        cluster: The name of the cluster to which the log must belong.
        keyring: The public keys with which the batches are checked.
        checkpoint: A verified checkpoint. It is left out if the node does not get its records within CATCH_UP_S.
        read_bytes: The size of one read.

    Raises:
        DataDirectoryError: There is no log, it is of another cluster, or ``target`` exists or cannot be created.
        CorruptionError: A batch is not valid, or the log contradicts the checkpoint or was truncated meanwhile.
        OffsetExpired: The node has dropped records meanwhile.
        Unavailable: The node has not caught up since it got its base.
        StorageError: A disk is full or has failed.
    """
    path = database.existing_database(data_dir)
    check_missing(target)
    with open_log(data_dir) as reader:
        node = reader.node_name(cluster)
        if checkpoint and not _wait_for_records(reader, checkpoint):
            checkpoint = None
        size = checkpoint.size if checkpoint else reader.size()
        check_free_space(path, target.parent, remedy="free some space, or use another --out")
        with new_backup(target, cluster=cluster, node=node, note=checkpoint.note if checkpoint else "") as store:
            copy = LogCopy(store, cluster=cluster, keyring=keyring)
            _copy_base(reader, copy, size=size)
            _copy_batches(reader, copy, size=size, read_bytes=read_bytes)
            root = copy.tree.root()
            # The state is read last, so that its promised epoch is not below that of a copied record.
            size_now, state = reader.size_and_state()
            if size_now < size or reader.root_at(size) != root:
                raise _truncation_error(size)
            if checkpoint and checkpoint.root != root:
                raise CorruptionError(
                    f"the first {size} records of this node contradict the cluster's checkpoint, so they were not"
                    " backed up: run `replicad-cli status`, and back up another node"
                )
            # The records of a checkpoint are committed, even if this node has not heard so yet.
            commit_size = size if checkpoint else min(state.commit_size, size)
            store.set_promise(state.promised_epoch, state.promised_to, state.membership)
            store.set_commit_size(commit_size)
            # A node that is started from this file without `restore` lacks all later records, so it must not vote.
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
        raise DataDirectoryError(f"{target} exists and is not overwritten: use another file name or a directory")


@contextmanager
def new_backup(target: Path, *, cluster: str, node: str, note: str) -> Iterator[SqliteStore]:
    """Yield an empty store, which becomes the file ``target`` if the block succeeds. Raises as :func:`back_up` does.

    ``note`` is the checkpoint to store in it, with or without a consistency proof; "" for none.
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
    """Wait until the node has the records of a checkpoint of its log. Return whether it has them in time."""
    deadline = time.monotonic() + CATCH_UP_S
    while True:
        size, state = reader.size_and_state()
        origin_prefix = origin_of(cluster_of(checkpoint.origin), state.membership.log_id, history="")
        if not checkpoint.origin.startswith(origin_prefix):  # the checkpoint has another log id
            return False
        if state.commit_size >= checkpoint.size:
            return True
        # Above its commit size, a former master may still have other records. So the size alone is not enough.
        if size >= checkpoint.size and reader.root_at(checkpoint.size) == checkpoint.root:
            return True
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)


def _copy_base(reader: LogReader, copy: LogCopy, *, size: int) -> None:
    """If retention has dropped records, copy the base that stands for them, with the first kept batch."""
    base = reader.base()
    if base is None:
        return
    # Such a backup is valid only if its `size` records include the retain record that allowed the drop.
    retain = reader.last_id(retention_record_id(base.begin), retention_record_id(base.begin + 1), size=MAX_INT64)
    if retain is None:
        raise Unavailable("this node has not caught up since it got the base of the log; back up another node")
    _record_id, offset = retain
    if offset >= size:
        raise OffsetExpired("the node has dropped records during the backup; try again", offset=base.begin)
    try:
        copy.begin_at(base, batch_at(reader, base.begin))
    except PeerError as exc:
        raise _invalid_log_error(base.begin, exc) from exc


def _copy_batches(reader: LogReader, copy: LogCopy, *, size: int, read_bytes: int) -> None:
    """Check and copy batches until the copy has ``size`` records."""
    while copy.tree.size < size:
        try:
            batches = reader.read(copy.tree.size, max_bytes=read_bytes, until_offset=size)
            for batch in batches:
                copy.add(batch)
        except (PeerError, CorruptionError) as exc:
            if _was_truncated(reader, copy.tree):  # then newer batches do not fit the copy, but are not damaged
                raise _truncation_error(size) from exc
            raise _invalid_log_error(copy.tree.size, exc) from exc
        if not batches:
            raise _truncation_error(size)
    copy.flush()


def _invalid_log_error(offset: int, exc: PeerError | CorruptionError) -> CorruptionError:
    reason = f"{exc.reason}: {exc}" if isinstance(exc, PeerError) else str(exc)
    return CorruptionError(
        f"the log is not valid at offset {offset} ({reason}), so it was not backed up: run `replicad-cli verify` on a "
        "copy, and back up another node"
    )


def _was_truncated(reader: LogReader, tree: Tree) -> bool:
    """Return whether the log no longer has the records of ``tree``."""
    with contextlib.suppress(CorruptionError):
        return reader.size() < tree.size or reader.root_at(tree.size) != tree.root()
    return False


def _truncation_error(size: int) -> CorruptionError:
    text = f"the log had {size} records but was truncated meanwhile, as happens when a former master rejoins: try again"
    return CorruptionError(text)


def _publish(finished: Path, target: Path) -> None:
    """Move the file to its final name, unless another process created that meanwhile."""
    with translated(f"write {target}"):
        try:
            os.link(finished, target)  # unlike a rename, this never overwrites
        except FileExistsError as exc:
            text = f"{target} was created meanwhile and is not overwritten: use another file name"
            raise DataDirectoryError(text) from exc
        except OSError:  # the file system does not support hard links
            finished.rename(target)
        sync_directory(target.parent)
