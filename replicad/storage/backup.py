"""Back up a node's log to one file while the daemon runs.

Every batch passes the checks of a worker, so a new backup is undamaged. With a checkpoint, it has exactly the
records that the checkpoint proves. The file appears complete or not at all.

SQLite's online backup is not suitable: it restarts whenever the daemon commits between two steps, so it never ends
under load. In a single transaction it would prevent checkpoints, and eventually block the daemon. Instead, this module
makes many short reads. They are consistent because the log only grows.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from replicad.errors import DamagedError, DataDirectoryError, DiskFullError, OffsetExpired, PeerError, Unavailable
from replicad.files import exists, sync_directory
from replicad.log.base import check_base, retain_id
from replicad.log.check import check_batch
from replicad.log.checkpoint import Checkpoint, cluster_of, origin_of
from replicad.log.keyring import Keyring
from replicad.log.tree import Tree
from replicad.storage.errors import opening, translated
from replicad.storage.lock import LOCK_NAME, DirectoryLock
from replicad.storage.sqlite import SqliteStore, schema
from replicad.storage.sqlite.reader import LogReader, StoredState, intact_state, log_end

#: The size of one read and one transaction. It keeps the disk busy for about 20 ms, which may delay a daemon's commit.
STEP_BYTES = 4 << 20
CATCH_UP_S, POLL_S = 5.0, 0.05  # a worker in sync lags by less than two seconds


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
    data_dir: Path, target: Path, *, cluster: str, keyring: Keyring, checkpoint: Checkpoint | None = None
) -> Backup:
    """Copy the current log in ``data_dir`` to the new file ``target`` (mode 0600, synced).

    ``checkpoint`` must be verified. It is left out if the node does not get its records within CATCH_UP_S.

    Works with and without a running daemon. The next backup of the same node to the same directory deletes the files of
    an interrupted one. Raises DataDirectoryError if there is no log, it is of another cluster, or ``target`` exists or
    cannot be created; DamagedError if a batch is not valid, or the log contradicts the checkpoint or was truncated
    meanwhile; OffsetExpired if the node has dropped records meanwhile; Unavailable if it has not caught up since it got
    its base; DiskFullError; DiskFailedError.
    """
    path = schema.existing_database(data_dir)
    check_missing(target)
    with closing(LogReader(path)) as reader:
        with opening(path):
            reader.prepare(1)
        with reader.snapshot() as connection:
            node = schema.read_meta(connection, path, cluster=cluster).get("node", "")
        checkpoint = checkpoint if checkpoint and _has_records_of(reader, checkpoint) else None
        size = checkpoint.size if checkpoint else reader.size()
        check_free_space(path, target.parent, remedy="free some space, or use another --out")
        with new_backup(target, cluster=cluster, node=node, note=checkpoint.note if checkpoint else "") as store:
            tree, last_epoch = _copy(reader, store, size, cluster=cluster, keyring=keyring)
            end, state = _read_state(reader)  # again, so that the promise is not below the copied epochs
            if end < size or reader.root_at(size) != tree.root():
                raise _truncated(size)
            if checkpoint and checkpoint.root != tree.root():
                raise DamagedError(
                    f"the first {size} records of this node contradict the cluster's checkpoint, so they were not"
                    " backed up: run `replicad-cli status`, and back up another node"
                )
            store.set_promise(state.promised_epoch, state.promised_to, state.membership)
            store.set_commit_size(commit_size := size if checkpoint else min(state.commit_size, size))
    file_bytes = target.stat().st_size
    return Backup(
        target, file_bytes, cluster, node, tree.size, commit_size, last_epoch, tree.root(), checkpoint, store.begin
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
        finished = schema.database_path(draft)
        if note:
            with translated(f"write {finished}"), closing(schema.connect(finished, mode="rw")) as connection:
                connection.execute("INSERT INTO meta VALUES (?, ?)", (schema.CHECKPOINT_KEY, note))
        sync_closed(finished)
        _publish(finished, target)


def _has_records_of(reader: LogReader, checkpoint: Checkpoint) -> bool:
    """Wait until the node has the records of a checkpoint of its log. Return whether it has them in time."""
    deadline = time.monotonic() + CATCH_UP_S
    while True:
        size, state = _read_state(reader)
        if not checkpoint.origin.startswith(origin_of(cluster_of(checkpoint.origin), state.membership.log_id, "")):
            return False
        # Above its commit size, a former master may still have other records.
        if state.commit_size >= checkpoint.size or (
            size >= checkpoint.size and reader.root_at(checkpoint.size) == checkpoint.root
        ):
            return True
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)


def sync_closed(database: Path) -> None:
    """Check that a database is complete after it was closed, and sync it. Raises DiskFullError, DiskFailedError."""
    with translated(f"write {database}"):
        wal = database.with_name(database.name + "-wal")
        if exists(wal) and wal.stat().st_size:  # SQLite does not report errors of close
            raise DiskFullError(f"{database} could not be completed: free some disk space")
        schema.sync_file(database)


def _read_state(reader: LogReader) -> tuple[int, StoredState]:
    """Return the log's size and the node's state."""
    with reader.snapshot() as connection:
        return log_end(connection).size, intact_state(connection)


def _copy(reader: LogReader, store: SqliteStore, size: int, *, cluster: str, keyring: Keyring) -> tuple[Tree, int]:
    """Copy and check the base and the kept records below ``size``. Return the tree and the last epoch."""
    tree, last_epoch, base = Tree(), 0, reader.base()
    if base:
        own = retain_id(base.begin)
        if (offset := reader.find_ids([own]).get(own)) is None:
            raise Unavailable("this node has not caught up since it got the base of the log; back up another node")
        if offset >= size:
            raise OffsetExpired("the node has dropped records during the backup; try again", offset=base.begin)
        try:
            first, tree = check_base(base, reader.read(base.begin, max_bytes=1)[0], cluster=cluster, keyring=keyring)
        except PeerError as exc:
            raise _invalid(base.begin, exc) from exc
        store.install(base, first)
        last_epoch = base.retain.epoch
    while tree.size < size:
        appends = []
        try:
            for batch in reader.read(tree.size, max_bytes=STEP_BYTES, until_offset=size):
                append, tree = check_batch(batch, tree=tree, last_epoch=last_epoch, cluster=cluster, keyring=keyring)
                last_epoch = batch.epoch
                appends.append(append)
        except (PeerError, DamagedError) as exc:
            if _was_truncated(reader, tree):
                raise _truncated(size) from exc
            raise _invalid(tree.size, exc) from exc
        if not appends:
            raise _truncated(size)
        store.append(appends, commit_size=0)
    return tree, last_epoch


def _invalid(offset: int, exc: PeerError | DamagedError) -> DamagedError:
    reason = f"{exc.reason}: {exc}" if isinstance(exc, PeerError) else str(exc)
    return DamagedError(
        f"the log is not valid at offset {offset} ({reason}), so it was not backed up: run `replicad-cli verify` on a "
        "copy, and back up another node"
    )


def _was_truncated(reader: LogReader, tree: Tree) -> bool:
    """Return whether the log no longer has the records of ``tree``."""
    with contextlib.suppress(DamagedError):
        return reader.size() < tree.size or reader.root_at(tree.size) != tree.root()
    return False


def _truncated(size: int) -> DamagedError:
    text = f"the log had {size} records but was truncated meanwhile, as happens when a former master rejoins: try again"
    return DamagedError(text)


def check_free_space(source: Path, directory: Path, *, remedy: str) -> None:
    """Raise DiskFullError if ``directory`` has too little free space for a copy of the database ``source``."""
    with translated(f"check the free space of {directory}"):
        try:
            free = shutil.disk_usage(directory).free
        except FileNotFoundError as exc:
            raise DataDirectoryError(f"{directory} does not exist: create it, or use another one") from exc
        needed = source.stat().st_size + 2 * schema.WAL_BYTES
    if free < needed:
        raise DiskFullError(f"{directory} has {free >> 20} MiB free, but {needed >> 20} MiB may be needed: {remedy}")


@contextmanager
def draft_directory(directory: Path) -> Iterator[Path]:
    """Create an empty directory for the block, and delete it with all its files afterwards."""
    try:
        directory.mkdir(mode=0o700)
    except FileExistsError as exc:
        left = directory.lstat()
        owners = {os.geteuid(), directory.parent.stat().st_uid}  # root may clean up after the daemon's user
        if not stat.S_ISDIR(left.st_mode) or left.st_uid not in owners:  # its files are deleted below
            raise DataDirectoryError(f"{directory} exists and is not a directory of this user: remove it") from exc
    except OSError as exc:
        raise DataDirectoryError(f"{directory.parent} is not writable ({exc.strerror}): use another directory") from exc
    DirectoryLock(directory).close()  # fails while another process uses the same directory
    _empty(directory)
    try:
        yield directory
    finally:
        with contextlib.suppress(OSError):
            _empty(directory)
            (directory / LOCK_NAME).unlink(missing_ok=True)
            directory.rmdir()


def _empty(directory: Path) -> None:
    """Delete all files of a directory except its lock."""
    for each in directory.iterdir():
        if each.name != LOCK_NAME:
            each.unlink()


def _publish(finished: Path, target: Path) -> None:
    """Move the file to its final name, unless another process created that meanwhile."""
    with translated(f"write {target}"):
        try:
            os.link(finished, target)
        except FileExistsError as exc:
            text = f"{target} was created meanwhile and is not overwritten: use another file name"
            raise DataDirectoryError(text) from exc
        except OSError:  # the file system does not support hard links
            finished.rename(target)
        sync_directory(target.parent)
