"""Convert a log or a backup of release 0.4, which has schema version 4, to the current format.

A node converts its log at its first start, with the data directory locked:

1. It moves SQLite's write-ahead log (WAL) into the old file, which then has everything.
2. It copies the batches to a new log in a subdirectory. Each must match its checksum and its Merkle root. Signatures
   are copied unchecked: the node checked them when it got them, and the config may no longer have their keys.
3. It syncs the new file, and renames it over the old one.

So at any moment, log.db is either the whole old log or the whole new one. After a crash, the next start begins again.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from replicad.errors import DamagedError, DataDirectoryError, DiskFullError, PeerError, PromiseLostError
from replicad.log.base import begin_of
from replicad.log.keyring import NoKeyring
from replicad.storage.copying import LogCopy
from replicad.storage.draft import draft_directory
from replicad.storage.errors import creating_files, translated
from replicad.storage.lock import prepare_directory
from replicad.storage.salvage import locked, swap
from replicad.storage.sqlite import SqliteStore, database, offline, version4
from replicad.storage.sqlite.salvage import apply_wal
from replicad.storage.sqlite.version4_space import CONVERSION_DRAFT, is_version_4, lack_of_space

#: Is called before each batch, with the numbers of converted and of all records. An exception ends the conversion.
Progress = Callable[[int, int], None]

_STALLED_S = 60.0  # a conversion writes several times a second, unless the disk hangs


def needs_conversion(data_dir: Path) -> bool:
    """Return whether the directory has a log of release 0.4. This changes nothing."""
    path = database.database_path(data_dir)
    return is_version_4(path) and not path.is_symlink()  # the store refuses a link, and says why


def is_converting(data_dir: Path) -> bool:
    """Return whether another process is converting the log, and makes progress."""
    written_s = database.written_ms(database.database_path(data_dir / CONVERSION_DRAFT)) / 1000
    return time.time() - written_s < _STALLED_S


def convert_log(data_dir: Path, *, cluster: str, node: str, on_progress: Progress | None = None) -> None:
    """Replace a node's log of release 0.4 by one in the current format. After an error, the old log is intact.

    Raises:
        DirectoryInUseError: Another program has locked the directory, or has the log open.
        DataDirectoryError: The directory is of another node, the disk is too small, or the log is damaged.
            After this class, systemd does not restart the node, which would convert up to the same error for ever.
        PromiseLostError: The node's state cannot be read.
        DiskFailedError: The disk has failed.
    """
    path = database.database_path(data_dir)
    failure = f"the log of release 0.4 was not converted, and {path} is unchanged"
    try:
        with creating_files(data_dir), translated(f"convert {path}"):
            prepare_directory(data_dir)
            with locked(data_dir):
                if is_version_4(path):  # another process may have converted it before this one got the lock
                    _replace_log(path, cluster=cluster, node=node, on_progress=on_progress)
    except PromiseLostError:  # a DamagedError that has its own remedy
        raise
    except DamagedError as exc:
        remedy = (
            "if records are damaged that no other node has, install 0.4 again, which serves the intact ones, and see "
            "docs/operate/upgrade.md; otherwise run `replicad-cli rebuild`, which repairs and converts the log"
        )
        raise DataDirectoryError(f"{failure}: {exc}; {remedy}") from exc
    except DiskFullError as exc:
        raise DataDirectoryError(f"{failure}: {exc}; free some space or enlarge the disk, and start the node") from exc


def _replace_log(path: Path, *, cluster: str, node: str, on_progress: Progress | None) -> None:
    """Take the three steps. Both files keep the time of the last write, by which retention notices a wrong clock."""
    written_ns = database.written_ms(path) * 1_000_000
    if lack := lack_of_space(path, path.parent):
        raise DiskFullError(lack)
    with draft_directory(path.parent / CONVERSION_DRAFT) as draft:
        try:
            apply_wal(path)
        finally:
            with suppress(PermissionError):  # only the file's owner may set its time
                os.utime(path, ns=(written_ns, written_ns))
        with version4.reading(path, cluster=cluster, node=node) as old:
            converted = _write_new_log(old, draft, cluster=cluster, on_progress=on_progress)
        status = path.stat()
        with suppress(OSError):  # the node's user may be no member of that group; then the file stays private
            os.chown(converted, -1, status.st_gid)
            converted.chmod(stat.S_IMODE(status.st_mode))
        os.utime(converted, ns=(written_ns, written_ns))
        swap(path, converted, kept_as=None)


def convert_backup(backup: Path, target: Path, *, cluster: str) -> None:
    """Write a backup of release 0.4 to ``target`` in the current format. The caller must verify that.

    Raises DamagedError, DataDirectoryError, DiskFullError, DiskFailedError.
    """
    with translated(f"convert {backup}"), draft_directory(target.parent / CONVERSION_DRAFT) as draft:
        if lack := lack_of_space(backup, target.parent):
            raise DiskFullError(f"{lack}: free some space")
        with version4.reading(backup, cluster=cluster) as old:
            converted = _write_new_log(old, draft, cluster=cluster)
        if old.note is not None:
            offline.store_note(converted, old.note)
        database.sync_closed(converted)
        converted.rename(target)


def _write_new_log(old: version4.Content, draft: Path, *, cluster: str, on_progress: Progress | None = None) -> Path:
    """Write a log with this content in the empty directory ``draft``, and return its file. Raises StorageError."""
    begin = begin_of(old.base)
    state = old.state
    with closing(SqliteStore(draft, cluster=cluster, node=old.node)) as store:
        copy = LogCopy(store, cluster=cluster, keyring=NoKeyring())
        for batch in old.batches:
            if on_progress:
                on_progress(batch.first_offset - begin, max(state.size, batch.end) - begin)
            try:
                if old.base and batch.first_offset == begin:
                    copy.begin_at(old.base, batch)
                else:
                    copy.add(batch)
            except PeerError as exc:
                raise DamagedError(str(exc), offset=batch.first_offset) from exc
        copy.flush()
        expected_size = max(state.size, state.commit_size, begin)
        if copy.tree.size != expected_size:
            raise DamagedError(f"only {copy.tree.size} of {expected_size} records can be read")
        if state.promised_epoch < copy.last_epoch:
            raise DamagedError(f"the promised epoch {state.promised_epoch} is below that of the last record")
        store.set_promise(state.promised_epoch, state.promised_to, state.membership)
        store.set_commit_size(state.commit_size)
    return database.database_path(draft)
