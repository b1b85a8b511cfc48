"""The node's log on disk: one SQLite database, DATA/log.db.

Tables (the SQL is in :mod:`replicad.storage.sqlite.schema`):

========  ==========================================================================================================
batches   The log: a row for each signed batch of records. ``body`` contains the records.
state     One row: the highest epoch that this node has promised, the node that it promised to follow, the commit size,
          and the membership (:class:`replicad.log.state.Membership`).
ids       The offset of each message id, to find duplicates.
tiles     Hashes of the Merkle tree, 256 in a row, so that a root can be computed without reading all records.
meta      The schema version, the names of the cluster and the node, and the base (:mod:`replicad.log.base`).
========  ==========================================================================================================

The write path:

1. The core checks new batches and passes them to :meth:`SqliteStore.append`.
2. One transaction inserts the batches, their ids and tiles, and raises the commit size.
3. SQLite writes the changed pages to the write-ahead log (WAL), DATA/log.db-wal, and syncs it. Then ``append`` returns,
   and only then the node acknowledges the records.
4. When the WAL has 16 MiB, a checkpoint copies its pages into log.db.

To drop records, one small transaction writes the base. Reads then ignore all rows below its begin, and a sweep deletes
them in short steps. The file does not shrink: SQLite reuses its pages.

Reads have connections of their own (:mod:`replicad.storage.sqlite.reader`) and see only committed transactions.

An append is one SQL statement that returns no rows. The sqlite3 module releases the GIL for every step of a statement,
and may wait milliseconds for it while the event loop is busy in another thread. So the batches are inserted into a
temporary view, a trigger distributes them over the tables, and json_each() turns a list of ids into rows inside SQLite.
"""

from __future__ import annotations

import json
import shutil
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

from replicad.errors import DamagedError, DiskFailedError, DiskFullError, DuplicateIdError, StorageError, invariant
from replicad.log.base import Base, begin_of
from replicad.log.batch import Append, Batch, Tile
from replicad.log.body import decode_body
from replicad.log.record import parse_leaf
from replicad.log.state import Membership, StoreState
from replicad.log.tree import HASH_BYTES, Tree, tile_levels
from replicad.storage.errors import creating_files, translated
from replicad.storage.lock import DirectoryLock, prepare_directory
from replicad.storage.reserve import Reserve
from replicad.storage.sqlite import schema, scrub, sweep
from replicad.storage.sqlite.derived import repaired_tiles
from replicad.storage.sqlite.reader import (
    LogReader,
    batches_from,
    epoch_record,
    greatest_id,
    id_bound,
    intact_state,
    log_end,
    read_tree,
    stored_base,
)
from replicad.storage.sqlite.schema import checksum_of, state_row
from replicad.storage.sqlite.wal import truncate_wal
from replicad.storage.store import (
    READ_THREADS,
    Gap,
    ScrubStep,
    check_appends,
    check_drop,
    check_install,
    check_promise,
    check_truncate,
)
from replicad.storage.tiles import partial_tiles

T = TypeVar("T")

# One row for each batch. The first row also has the ids, tiles and commit size of all batches: `ids` is a JSON list,
# `tile_places` is a JSON list of [level, index, start, length], where start is the position in `tile_hashes`, from 1.
_APPEND_VIEW = """CREATE TEMP VIEW append AS SELECT 0 AS first_offset, 0 AS count, 0 AS epoch, 0 AS time_ms, 0 AS root,
  0 AS signer, 0 AS signature, 0 AS body, 0 AS checksum, 0 AS ids, 0 AS tile_places, 0 AS tile_hashes,
  0 AS commit_size, 0 AS state_checksum"""
# Ids are inserted in sorted order, so that each page of the index is changed once. With random ids and batches of 4000,
# a record takes 20 % less time; with UUIDv7, which are sorted already, the order makes no measurable difference.
_APPEND_TRIGGER = """CREATE TEMP TRIGGER append_row INSTEAD OF INSERT ON append BEGIN
  INSERT INTO batches VALUES (NEW.first_offset, NEW.count, NEW.epoch, NEW.time_ms,
                              NEW.root, NEW.signer, NEW.signature, NEW.body, NEW.checksum);
  INSERT INTO ids SELECT value, key + NEW.first_offset FROM json_each(NEW.ids) ORDER BY value;
  INSERT INTO tiles SELECT value ->> 0, value ->> 1, substr(NEW.tile_hashes, value ->> 2, value ->> 3)
    FROM json_each(NEW.tile_places) WHERE true
    ON CONFLICT (level, "index") DO UPDATE SET hashes = excluded.hashes;
  UPDATE state SET commit_size = NEW.commit_size, checksum = NEW.state_checksum
    WHERE commit_size < NEW.commit_size;
END"""
_ROW = "(" + ", ".join("?" * 14) + ")"
# Python keeps this many prepared statements of different length, and more rows would save little.
_ROWS_PER_STATEMENT = 32
_APPEND = tuple(f"INSERT INTO append VALUES {', '.join([_ROW] * rows)}" for rows in range(_ROWS_PER_STATEMENT + 1))  # noqa: S608

_WRITE_BASE = "INSERT OR REPLACE INTO meta VALUES (?, ?)"
_DELETE_IDS = "DELETE FROM ids WHERE id IN (SELECT value FROM json_each(?))"
_DELETE_IDS_BELOW = f'{_DELETE_IDS} AND "offset" < ?'
_DELETE_IDS_AT = 'DELETE FROM ids WHERE "offset" >= ? AND "offset" < ?'

# How long the writer waits for readers when it empties the WAL. The node's own reads take milliseconds; another program
# may read for hours, and posts must not wait for it.
_READER_WAIT_MS = 50


class SqliteStore(LogReader):
    """A node's log in ``data_dir``. The directory is locked until :meth:`close`.

    The constructor creates a missing database.

    It raises DataDirectoryError (in use, of another cluster, node or schema, writable by others), DamagedError,
    DiskFullError or DiskFailedError. After a DiskFailedError, every later writing call raises one too: until the node
    has restarted, it is not known what is on disk.

    ``_size``, ``_commit_size`` and the promise match the disk: they change after the commit, never before.
    """

    def __init__(self, data_dir: Path, *, cluster: str, node: str, reserve_bytes: int = 0) -> None:
        """``reserve_bytes``: with less free disk space than this, appends fail; other changes are still stored."""
        super().__init__(schema.database_path(data_dir))
        self.written_ms = schema.written_ms(self._path)  # before this process writes
        self._reserve = Reserve(data_dir, reserve_bytes, growth_bytes=self._checkpoint_growth_bytes)
        self._failure: StorageError | None = None
        self._checkpoint_at = schema.CHECKPOINT_FRAMES
        with creating_files(data_dir):
            prepare_directory(data_dir)
            self._lock = DirectoryLock(data_dir)
            try:
                self._writer, self._wal = schema.open_writer(self._path, cluster=cluster, node=node)
            except BaseException:
                self._lock.close()
                raise
        try:
            with translated(f"open {self._path}"):
                self._set_up()
        except BaseException:
            self.close()
            raise

    def _set_up(self) -> None:
        schema.check_schema(self._writer)  # otherwise a damaged schema would look like a bug
        self._size, self._last_epoch, _ = log_end(self._writer)
        self._promised_epoch, self._promised_to, self._commit_size, self._membership, _ = intact_state(self._writer)
        if not 0 <= self._commit_size <= self._size:
            raise DamagedError(f"{self._path} has {self._size} records, but the commit size is {self._commit_size}")
        self._begin = begin_of(stored_base(self._writer))
        if self._begin and self._begin >= self._commit_size:
            raise DamagedError(f"{self._path} begins at {self._begin}, but the commit size is {self._commit_size}")
        self._kept_wal_bytes = schema.grow_wal(self._writer, self._path)
        self._count_free_pages()
        self._writer.execute(_APPEND_VIEW)
        self._writer.execute(_APPEND_TRIGGER)
        self.prepare(READ_THREADS)

    @property
    def log_id(self) -> int:
        return self._membership.log_id

    @property
    def begin(self) -> int:
        return self._begin

    @property
    def reusable_bytes(self) -> int:
        return self._reserve.reusable_bytes

    def set_reserve(self, reserve_bytes: int) -> None:
        """Change the constructor's ``reserve_bytes``."""
        self._reserve.size_bytes = reserve_bytes

    def _count_free_pages(self) -> None:
        with translated(f"read {self._path}"):
            self._reserve.reusable_bytes = schema.reusable_bytes(self._writer)

    def _state_row(self, commit_size: int) -> schema.StateRow:
        return state_row(self._promised_epoch, self._promised_to, commit_size, self._membership)

    def load(self) -> StoreState:
        """Return the core's start state, from the last batches (at least 255 records) and one tile per tree level.

        Raises DamagedError if the root of the tree is not the last batch's.
        """
        with translated(f"read {self._path}"):
            tree = read_tree(self._writer)
            greatest = greatest_id(self._writer)
            record = epoch_record(self._writer, self._last_epoch)
        return StoreState(
            size=self._size,
            last_epoch=self._last_epoch,
            promised_epoch=self._promised_epoch,
            promised_to=self._promised_to,
            greatest_id=greatest,
            commit_size=self._commit_size,
            epoch_record=record,
            tree=tree,
            membership=self._membership,
            begin=self._begin,
        )

    def append(self, appends: Sequence[Append], *, commit_size: int) -> None:
        if not appends:
            self.set_commit_size(commit_size)
            return
        end = check_appends(appends, size=self._size, commit_size=commit_size)
        try:
            self._append(appends, commit_size)
        except DuplicateIdError:
            self._append_reusing_ids(appends, commit_size)
        self._size = end
        self._last_epoch = appends[-1].batch.epoch
        self._commit_size = max(self._commit_size, commit_size)
        self._checkpoint()

    def _append(self, appends: Sequence[Append], commit_size: int) -> None:
        with self._writing("append"):
            self._reserve.check(sum(len(append.batch.body) for append in appends))
            if len(appends) <= _ROWS_PER_STATEMENT:
                self._append_rows(appends, commit_size)
            else:
                self._writer.execute("BEGIN IMMEDIATE")
                for at in range(0, len(appends), _ROWS_PER_STATEMENT):
                    self._append_rows(appends[at : at + _ROWS_PER_STATEMENT], commit_size)
                self._writer.execute("COMMIT")

    def _append_reusing_ids(self, appends: Sequence[Append], commit_size: int) -> None:
        """Append batches with ids that the master has dropped, and this node's index still has."""
        with self._writing("append"):
            self._writer.execute("BEGIN IMMEDIATE")
            for append in appends:
                self._writer.execute(_DELETE_IDS_BELOW, (json.dumps(list(append.ids)), id_bound(self._writer)))
                self._append_rows([append], commit_size)
            self._writer.execute("COMMIT")

    def _append_rows(self, appends: Sequence[Append], commit_size: int) -> None:
        """Insert the batches with one statement, which is a transaction of its own if none is open."""
        values: list[object] = []
        places, hashes = _pack_tiles(appends)
        ids = json.dumps([message_id for append in appends for message_id in append.ids])
        state_checksum = self._state_row(commit_size)[-1]
        shared: tuple[object, ...] = (ids, places, hashes, commit_size, state_checksum)
        for append in appends:
            batch = append.batch
            values += (batch.first_offset, batch.count, batch.epoch, batch.time_ms)
            values += (batch.root, batch.signer, batch.signature, batch.body, checksum_of(batch))
            values += shared
            shared = (None, None, None, None, None)
        self._writer.execute(_APPEND[len(appends)], values)

    def check_disk_space(self) -> None:
        with translated(f"check the free space for {self._path}"):
            self._reserve.measure()

    def set_promise(self, epoch: int, master: str, membership: Membership | None = None) -> None:
        check_promise(epoch, master, promised_epoch=self._promised_epoch, promised_to=self._promised_to)
        membership = membership or self._membership
        if (epoch, membership) != (self._promised_epoch, self._membership):
            self._write_state("promise", epoch, master, self._commit_size, membership)

    def set_commit_size(self, commit_size: int) -> None:
        invariant(commit_size <= self._size, f"commit size {commit_size} exceeds the log's size {self._size}")
        if commit_size > self._commit_size:
            self._write_state("commit size", self._promised_epoch, self._promised_to, commit_size, self._membership)

    def _write_state(self, what: str, epoch: int, master: str, commit_size: int, membership: Membership) -> None:
        state = (epoch, master, commit_size, membership)
        with self._writing(what):
            self._writer.execute(schema.WRITE_STATE, state_row(*state))
        self._promised_epoch, self._promised_to, self._commit_size, self._membership = state
        self._checkpoint()

    def drop(self, base: Base) -> None:
        check_drop(base, commit_size=self._commit_size)
        if base.begin > self._begin:
            with self._writing("drop"):
                self._writer.execute(_WRITE_BASE, (schema.BASE_KEY, schema.base_text(base)))
            self._begin = base.begin

    def install(self, base: Base, first: Append) -> None:
        end = check_install(base, first, size=self._size)
        with self._writing("store the base"):
            self._writer.execute("BEGIN IMMEDIATE")
            self._writer.execute(_WRITE_BASE, (schema.BASE_KEY, schema.base_text(base)))
            self._writer.execute(_DELETE_IDS, (json.dumps(list(first.ids)),))
            self._append_rows([replace(first, tiles=[*base.tiles(), *first.tiles])], end)
            self._writer.execute("COMMIT")
        self._begin, self._size, self._commit_size, self._last_epoch = base.begin, end, end, first.batch.epoch
        self._checkpoint()

    def sweep(self) -> bool:
        return self._sweeping(lambda: sweep.delete_records(self._writer, self._begin))

    def sweep_ids(self, after: str) -> str | None:
        return self._sweeping(lambda: sweep.delete_ids(self._writer, self._begin, after))

    def _sweeping(self, step: Callable[[], T]) -> T:
        """Perform a step of a sweep. It overwrites what it deletes, so that dropped records leave the file."""
        with self._writing("delete dropped records"):
            self._writer.execute("PRAGMA secure_delete = ON")
            try:
                self._writer.execute("BEGIN IMMEDIATE")
                result = step()
                self._writer.execute("COMMIT")
            finally:
                self._writer.execute("PRAGMA secure_delete = OFF")
        self._checkpoint()
        self._count_free_pages()
        return result

    def truncate(self, size: int) -> Tree:
        check_truncate(size, log_size=self._size, commit_size=self._commit_size)
        with self._writing("truncate"):
            self._writer.execute("BEGIN IMMEDIATE")
            begins = self._writer.execute("SELECT 1 FROM batches WHERE first_offset = ?", (size,)).fetchone()
            invariant(begins is not None or size == self._size, f"truncate to {size}: no batch begins there")
            ids_from = id_bound(self._writer)
            for batch in batches_from(self._writer, size):
                self._delete_ids(batch, are_indexed=batch.first_offset >= ids_from)
            self._writer.execute("DELETE FROM batches WHERE first_offset >= ?", (size,))
            self._cut_tiles(size)
            tree = read_tree(self._writer)
            end = log_end(self._writer)
            self._writer.execute("COMMIT")
        self._size = size
        self._last_epoch = end.last_epoch
        self._checkpoint()
        return tree

    def _delete_ids(self, batch: Batch, *, are_indexed: bool) -> None:
        try:
            ids = [parse_leaf(leaf).id for leaf in decode_body(batch).leaves]
        except ValueError as exc:
            raise DamagedError(f"the batch at offset {batch.first_offset} has an invalid leaf: {exc}") from exc
        deleted = self._writer.execute(_DELETE_IDS_BELOW, (json.dumps(ids), batch.end)).rowcount
        if are_indexed and deleted != batch.count:
            raise DamagedError(f"the index has only {deleted} of the {batch.count} ids at offset {batch.first_offset}")

    def _cut_tiles(self, size: int) -> None:
        """Reduce the tiles to those of a log of ``size`` records: full ones, and partial ones above level 0.

        The caller reads the tree from them, which raises DamagedError if one is too short.
        """
        for level, index, length in partial_tiles(size):
            kept = length if level else 0
            self._writer.execute(
                'UPDATE tiles SET hashes = substr(hashes, 1, ?) WHERE level = ? AND "index" = ?',
                (kept * HASH_BYTES, level, index),
            )
            self._writer.execute(
                'DELETE FROM tiles WHERE level = ? AND "index" >= ?', (level, index + 1 if kept else index)
            )
        self._writer.execute("DELETE FROM tiles WHERE level >= ?", (tile_levels(size),))

    @contextmanager
    def _writing(self, what: str) -> Iterator[None]:
        """Roll back if the block fails, and raise the error as one of replicad's."""
        invariant(not self._closed, "the store is closed")
        if self._failure is not None:
            raise DiskFailedError(
                f"{what}: the disk failed before ({self._failure}); check the disk, then restart the node"
            ) from self._failure
        try:
            with translated(f"{what} in {self._path}"):
                try:
                    yield
                finally:
                    if self._writer.in_transaction:
                        self._writer.execute("ROLLBACK")
        except DiskFullError as exc:
            if getattr(exc.__cause__, "sqlite_errorcode", None) == sqlite3.SQLITE_IOERR_SHMSIZE:
                self._undo_failed_commit()
            raise
        except DiskFailedError as exc:
            self._failure = exc
            raise

    def _undo_failed_commit(self) -> None:
        """Remove a commit that SQLite synced to the WAL, but then refused because the WAL's index could not grow.

        The caller is told that the commit failed, but a restart would apply it.
        """
        try:
            with translated(f"remove a refused commit from {self._path}"):
                truncate_wal(schema.wal_path(self._path), self._wal.frames(), page_bytes=schema.PAGE_BYTES)
        except StorageError as exc:
            self._failure = exc
            raise

    def _checkpoint(self) -> None:
        """Copy the WAL into the database if it is large enough, and if there is enough free space.

        Never raises, because the caller's change is in the WAL and synced. The next writing call reports a failed disk.
        """
        frames = self._wal.frames()
        if frames < schema.CHECKPOINT_FRAMES:  # the WAL was reset
            self._checkpoint_at = schema.CHECKPOINT_FRAMES
        if frames < self._checkpoint_at:
            return
        # If a reader prevents it, try again after as many frames, not at every commit.
        self._checkpoint_at = frames + schema.CHECKPOINT_FRAMES
        self._run_checkpoint("PASSIVE")

    def _run_checkpoint(self, mode: str) -> bool:
        """Make a checkpoint in one of SQLite's modes. Return whether it was complete. Never raises."""
        try:
            with translated(f"checkpoint {self._path}"):
                if shutil.disk_usage(self._path.parent).free < self._checkpoint_growth_bytes():
                    return False  # SQLite would fill the disk, and fail
                busy, _, _ = self._writer.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()
                return not busy
        except DiskFullError:
            return False
        except StorageError as exc:
            self._failure = exc
            return False

    def _checkpoint_growth_bytes(self) -> int:
        """Return the number of bytes that a checkpoint adds to the database."""
        return max(0, self._wal.pages() * schema.PAGE_BYTES - self._path.stat().st_size)

    def shrink_wal(self) -> str:
        wal = schema.wal_path(self._path)
        with translated(f"read the size of {wal}"):
            size = wal.stat().st_size
        self._reserve.reader = ""
        self._count_free_pages()
        spare_bytes = self._kept_wal_bytes if self._reserve.is_used else schema.WAL_KEEP_BYTES
        if size <= spare_bytes or self._failure is not None:
            return ""
        self._writer.execute(f"PRAGMA busy_timeout = {_READER_WAIT_MS}")
        is_empty = self._run_checkpoint("TRUNCATE")
        if is_empty and self._kept_wal_bytes:
            grown = schema.grow_wal(self._writer, self._path, headroom=1)
            self._kept_wal_bytes = max(self._kept_wal_bytes, grown)  # else the next call would shrink it again
        self._writer.execute(f"PRAGMA busy_timeout = {int(schema.BUSY_TIMEOUT_S * 1000)}")
        if not is_empty and (pid := self._wal.reader_pid()):
            self._reserve.reader = (
                f"{wal} has grown to {size >> 20} MiB and can't shrink while process {pid} reads the database: "
                f"see `ps -fp {pid}`, and stop that process"
            )
        return self._reserve.reader

    def next_intact(self, offset: int) -> int:
        with self.snapshot() as connection:
            return min(scrub.next_intact(connection, offset), self._size)

    def scrub_step(self, tree: Tree, *, until: int, max_bytes: int) -> ScrubStep:
        with self.snapshot() as connection:
            return scrub.scrub_step(connection, tree, until=until, max_bytes=max_bytes)

    def gap_at(self, offset: int) -> Gap:
        with self.snapshot() as connection:
            return scrub.gap_at(connection, offset, size=self._size)

    def tree_at(self, size: int) -> Tree:
        with self.snapshot() as connection:
            return read_tree(connection, size)

    def replace(self, gap: Gap, appends: Sequence[Append]) -> None:
        first, end = appends[0].batch.first_offset, appends[-1].batch.end
        fills = (first, end) == (gap.start, gap.end)
        invariant(fills, f"batches of {first} to {end} do not fill {gap.start} to {gap.end}")
        if first < self._begin:  # dropped meanwhile; damage among the other records is found again
            return
        if end > self._commit_size and not all(self._matches_stored_row(append.batch) for append in appends):
            raise DamagedError(
                f"the damaged records from offset {first} on may not have been committed, so other nodes may have "
                "different ones",
                offset=first,
            )
        try:
            self._replace(gap, appends)
        except DamagedError:  # SQLite does not find the index entry of a row whose time is damaged
            with self._writing("rebuild the index"):
                self._writer.execute("REINDEX batches_by_time")
            self._replace(gap, appends)

    def _matches_stored_row(self, batch: Batch) -> bool:
        """Return whether the damaged row was this batch: it has the same root or the same signature."""
        query = "SELECT root, signature FROM batches WHERE first_offset = ?"
        with translated(f"read {self._path}"):
            row = self._writer.execute(query, (batch.first_offset,)).fetchone()
        return row is not None and (row[0] == batch.root or row[1] == batch.signature)

    def _replace(self, gap: Gap, appends: Sequence[Append]) -> None:
        with self._writing("repair"):
            self._writer.execute("BEGIN IMMEDIATE")
            ids_from = id_bound(self._writer)
            self._writer.execute(
                "DELETE FROM batches WHERE first_offset >= ? AND first_offset < ?", (gap.start, gap.end)
            )
            for append in appends:
                ids = list(append.ids) if append.batch.first_offset >= ids_from else []
                deleted = self._writer.execute(_DELETE_IDS, (json.dumps(ids),)).rowcount
                if deleted < len(ids):  # they are damaged: search the whole table, which is rare
                    self._writer.execute(_DELETE_IDS_AT, (append.batch.first_offset, append.batch.end))
                self._append_rows([replace(append, ids=ids, tiles=repaired_tiles(self._writer, append))], 0)
            self._writer.execute("COMMIT")
        if gap.end == self._size:
            self._last_epoch = appends[-1].batch.epoch
        self._checkpoint()

    def close(self) -> None:
        """Close the database and unlock the directory. May be called twice."""
        if self._closed:
            return
        super().close()
        self._writer.close()
        self._wal.close()
        self._lock.close()


def _pack_tiles(appends: Sequence[Append]) -> tuple[str | None, bytes | None]:
    """Return the positions (JSON) and the joined hashes of the last version of each changed tile."""
    tiles: dict[tuple[int, int], Tile] = {}
    for append in appends:
        for tile in append.tiles:
            tiles[tile.level, tile.index] = tile
    if not tiles:
        return None, None
    places, start = [], 1
    for tile in tiles.values():
        places.append((tile.level, tile.index, start, len(tile.hashes)))
        start += len(tile.hashes)
    return json.dumps(places), b"".join(tile.hashes for tile in tiles.values())
