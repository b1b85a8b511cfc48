"""The store of a node: the calls that change its log. The docstring of this package describes the tables.

:mod:`replicad.storage.store` has the contract, and documents the public methods. Each writing call takes the same
steps:

1. It checks its arguments against the sizes and the state, of which the store has copies in memory.
2. It writes one transaction.
3. It updates the copies. So they always match the disk, also if the transaction fails.
4. It lets the writer copy SQLite's write-ahead log (WAL) into the database, if that is due.

Retention drops old records. The *begin* is the oldest offset that is kept, and the *base* has the hashes that stand for
the records below it. A *retain record* is the record in the log that allows nodes to drop the records below an offset.
A node's *promise* is the highest epoch (a master's term) that it has accepted, with the master of that epoch. The
*commit size* is the number of records that a majority is known to have. A *tile* has up to 256 neighboring hashes of
the log's Merkle tree. A *sweep* deletes dropped rows, a *scrub* looks for damage, and a *gap* is a damaged range. A
*checkpoint* here is SQLite's: step 4.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from replicad.errors import DamagedError, DuplicateIdError, invariant
from replicad.log.base import Base
from replicad.log.batch import Append, Batch
from replicad.log.body import decode_body
from replicad.log.record import parse_leaf
from replicad.log.state import Membership, StoreState
from replicad.log.tree import Tree
from replicad.storage.errors import creating_files, translated
from replicad.storage.lock import DirectoryLock, prepare_directory
from replicad.storage.reserve import Reserve
from replicad.storage.sqlite import database, id_index, schema, scrub, sweep
from replicad.storage.sqlite.batches import batches_from, epoch_record, log_end, next_intact
from replicad.storage.sqlite.derived import repaired_tiles
from replicad.storage.sqlite.insert import MAX_BATCHES, insert_batches, prepare_inserts
from replicad.storage.sqlite.reader import LogReader
from replicad.storage.sqlite.state import StoredState, intact_state, stored_begin, write_base, write_state
from replicad.storage.sqlite.tree import cut_tiles, read_tree
from replicad.storage.sqlite.writer import Writer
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


class SqliteStore(LogReader):
    """A node's log in ``data_dir``. The directory is locked until :meth:`close`.

    After a DiskFailedError, every later writing call raises one too.

    Attributes:
        written_ms: When the log was last written before it was opened, in ms since 1970; 0 for a new one.
    """

    def __init__(self, data_dir: Path, *, cluster: str, node: str, reserve_bytes: int = 0) -> None:
        """Open the log, and create it if it is missing.

        Args:
            data_dir: The node's data directory.
            cluster: The name of the cluster to which the log must belong.
            node: The name of the node to which it must belong.
            reserve_bytes: With less free disk space than this, appends fail. Other changes are still stored.

        Raises:
            DataDirectoryError: The directory is in use or writable by others, or the log is of another cluster, node or
                schema.
            StorageError: The log is damaged, or the disk is full or has failed.
        """
        super().__init__(database.database_path(data_dir))
        self.written_ms = database.written_ms(self._path)
        with creating_files(data_dir):
            prepare_directory(data_dir)
            self._lock = DirectoryLock(data_dir)
            try:
                self._writer = Writer(self._path, cluster=cluster, node=node)
            except BaseException:
                self._lock.close()
                raise
        self._reserve = Reserve(data_dir, reserve_bytes, growth_bytes=self._writer.checkpoint_growth_bytes)
        try:
            with translated(f"open {self._path}"):
                self._set_up()
        except BaseException:
            self.close()
            raise

    def _set_up(self) -> None:
        """Read and check the sizes and the state, and prepare the connections."""
        connection = self._writer.connection
        schema.check_schema(connection)  # otherwise a damaged schema would look like a bug
        end = log_end(connection)
        self._size = end.size
        self._last_epoch = end.last_epoch
        self._state = intact_state(connection)
        commit_size = self._state.commit_size
        if not 0 <= commit_size <= self._size:
            raise DamagedError(f"{self._path} has {self._size} records, but the commit size is {commit_size}")
        self._begin = stored_begin(connection)
        if self._begin and self._begin >= commit_size:  # the first kept batch is always committed
            raise DamagedError(f"{self._path} begins at {self._begin}, but the commit size is {commit_size}")
        self._writer.grow_wal()
        self._count_free_pages()
        prepare_inserts(connection)
        self.prepare(READ_THREADS)

    @property
    def log_id(self) -> int:
        return self._state.membership.log_id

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
        """Tell the reserve how much space within the file is free. That grows when records are dropped."""
        with translated(f"read {self._path}"):
            self._reserve.reusable_bytes = database.reusable_bytes(self._writer.connection)

    def load(self) -> StoreState:
        """Return the core's start state. This reads only the last batches, and one tile on each level of the tree.

        Raises DamagedError if the root of the tree is not the last batch's.
        """
        with translated(f"read {self._path}"):
            tree = read_tree(self._writer.connection)
            greatest = id_index.greatest_posted(self._writer.connection)
            record = epoch_record(self._writer.connection, self._last_epoch)
        return StoreState(
            size=self._size,
            last_epoch=self._last_epoch,
            promised_epoch=self._state.promised_epoch,
            promised_to=self._state.promised_to,
            greatest_id=greatest,
            commit_size=self._state.commit_size,
            epoch_record=record,
            tree=tree,
            membership=self._state.membership,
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
        if commit_size > self._state.commit_size:
            self._state = self._state._replace(commit_size=commit_size)
        self._writer.checkpoint_if_due()

    def _append(self, appends: Sequence[Append], commit_size: int) -> None:
        """Insert the batches in one transaction. Raises DuplicateIdError if the index has one of their ids."""
        with self._writer.writing("append") as connection:
            self._reserve.check(sum(len(append.batch.body) for append in appends))
            if len(appends) <= MAX_BATCHES:  # the usual case: one statement, which needs no BEGIN and COMMIT
                insert_batches(connection, appends, self._state, commit_size=commit_size)
                return
            connection.execute("BEGIN IMMEDIATE")
            for start in range(0, len(appends), MAX_BATCHES):
                insert_batches(connection, appends[start : start + MAX_BATCHES], self._state, commit_size=commit_size)
            connection.execute("COMMIT")

    def _append_reusing_ids(self, appends: Sequence[Append], commit_size: int) -> None:
        """Append batches of which the index already has an id.

        That is allowed if the master has dropped the older record with that id, and so no longer knew it. Any other
        duplicate raises DuplicateIdError again.
        """
        with self._writer.transaction("append") as connection:
            for append in appends:  # one at a time: each may have a retain record, which frees more ids
                id_index.delete_below(connection, append.ids, id_index.complete_from(connection))
                insert_batches(connection, [append], self._state, commit_size=commit_size)

    def check_disk_space(self) -> None:
        with translated(f"check the free space for {self._path}"):
            self._reserve.measure()

    def set_promise(self, epoch: int, master: str, membership: Membership | None = None) -> None:
        check_promise(epoch, master, promised_epoch=self._state.promised_epoch, promised_to=self._state.promised_to)
        membership = membership or self._state.membership
        if (epoch, membership) != (self._state.promised_epoch, self._state.membership):
            self._write_state("promise", StoredState(epoch, master, self._state.commit_size, membership))

    def set_commit_size(self, commit_size: int) -> None:
        invariant(commit_size <= self._size, f"commit size {commit_size} exceeds the log's size {self._size}")
        if commit_size > self._state.commit_size:
            self._write_state("commit size", self._state._replace(commit_size=commit_size))

    def _write_state(self, what: str, state: StoredState) -> None:
        with self._writer.writing(what) as connection:
            write_state(connection, state)
        self._state = state
        self._writer.checkpoint_if_due()

    def drop(self, base: Base) -> None:
        """Hide the records below the base's begin, for retention. :meth:`sweep` deletes their rows later."""
        check_drop(base, commit_size=self._state.commit_size)
        if base.begin > self._begin:
            with self._writer.writing("drop") as connection:
                write_base(connection, base)
            self._begin = base.begin

    def install(self, base: Base, first: Append) -> None:
        """Replace the whole log by the master's base and first kept batch, on a node that is too far behind."""
        end = check_install(base, first, size=self._size)
        with self._writer.transaction("store the base") as connection:
            write_base(connection, base)  # all former rows are below its begin, so they now count as dropped
            id_index.delete(connection, first.ids)  # a dropped record may have had the same id
            with_base_tiles = replace(first, tiles=[*base.tiles(), *first.tiles])
            insert_batches(connection, [with_base_tiles], self._state, commit_size=end)
        self._begin = base.begin
        self._size = end
        self._state = self._state._replace(commit_size=end)
        self._last_epoch = first.batch.epoch
        self._writer.checkpoint_if_due()

    def sweep(self) -> bool:
        with self._sweeping() as connection:
            return sweep.delete_records(connection, self._begin)

    def sweep_ids(self, after: str) -> str | None:
        with self._sweeping() as connection:
            return sweep.delete_ids(connection, self._begin, after)

    @contextmanager
    def _sweeping(self) -> Iterator[sqlite3.Connection]:
        """Open a transaction that overwrites what it deletes, so that dropped records leave the file."""
        with self._writer.writing("delete dropped records") as connection:
            connection.execute("PRAGMA secure_delete = ON")
            try:
                connection.execute("BEGIN IMMEDIATE")
                yield connection
                connection.execute("COMMIT")
            finally:
                connection.execute("PRAGMA secure_delete = OFF")
        self._writer.checkpoint_if_due()
        self._count_free_pages()

    def truncate(self, size: int) -> Tree:
        """Delete the uncommitted records from offset ``size`` on, which the caller has copied to quarantine."""
        check_truncate(size, log_size=self._size, commit_size=self._state.commit_size)
        with self._writer.transaction("truncate") as connection:
            row = connection.execute("SELECT 1 FROM batches WHERE first_offset = ?", (size,)).fetchone()
            invariant(row is not None or size == self._size, f"truncate to {size}: no batch begins there")
            ids_from = id_index.complete_from(connection)
            for batch in batches_from(connection, size):
                self._delete_ids(batch, are_indexed=batch.first_offset >= ids_from)
            connection.execute("DELETE FROM batches WHERE first_offset >= ?", (size,))
            cut_tiles(connection, size)
            tree = read_tree(connection)  # before the commit, so that damage rolls everything back
            end = log_end(connection)
        self._size = size
        self._last_epoch = end.last_epoch
        self._writer.checkpoint_if_due()
        return tree

    def _delete_ids(self, batch: Batch, *, are_indexed: bool) -> None:
        """Delete the ids of a batch that is truncated. If they ``are_indexed``, a missing one is damage."""
        try:
            ids = [parse_leaf(leaf).id for leaf in decode_body(batch).leaves]
        except ValueError as exc:
            raise DamagedError(f"the batch at offset {batch.first_offset} has an invalid leaf: {exc}") from exc
        deleted = id_index.delete_below(self._writer.connection, ids, batch.end)
        if are_indexed and deleted != batch.count:
            raise DamagedError(f"the index has only {deleted} of the {batch.count} ids at offset {batch.first_offset}")

    def shrink_wal(self) -> str:
        self._count_free_pages()
        obstacle = self._writer.shrink_wal(is_disk_full=self._reserve.is_disk_full)
        self._reserve.wal_obstacle = obstacle
        return obstacle

    def next_intact(self, offset: int) -> int:
        with self.snapshot() as connection:
            return min(next_intact(connection, offset), self._size)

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
        """Repair a damaged range with batches that the caller has verified, usually those of another node."""
        first = appends[0].batch.first_offset
        end = appends[-1].batch.end
        fills = (first, end) == (gap.start, gap.end)
        invariant(fills, f"batches of {first} to {end} do not fill {gap.start} to {gap.end}")
        if first < self._begin:  # dropped meanwhile; damage among the other records is found again
            return
        # Committed records are the same on all nodes. Above the commit size, another node may have different records at
        # these offsets. Its batch is taken only if our damaged row still shows that it was the same one.
        if end > self._state.commit_size and not all(self._matches_stored_row(append.batch) for append in appends):
            raise DamagedError(
                f"the damaged records from offset {first} on may not have been committed, so other nodes may have "
                "different ones",
                offset=first,
            )
        try:
            self._replace(gap, appends)
        except DamagedError:  # SQLite does not find the index entry of a row whose time is damaged
            with self._writer.writing("rebuild the index") as connection:
                connection.execute("REINDEX batches_by_time")
            self._replace(gap, appends)

    def _matches_stored_row(self, batch: Batch) -> bool:
        """Return whether the damaged row was this batch: it has the same root or the same signature."""
        query = "SELECT root, signature FROM batches WHERE first_offset = ?"
        with translated(f"read {self._path}"):
            row = self._writer.connection.execute(query, (batch.first_offset,)).fetchone()
        if row is None:
            return False
        root, signature = row
        return bool(root == batch.root or signature == batch.signature)

    def _replace(self, gap: Gap, appends: Sequence[Append]) -> None:
        """Delete the rows of the gap, and insert the batches with their ids and tiles, in one transaction."""
        with self._writer.transaction("repair") as connection:
            ids_from = id_index.complete_from(connection)
            connection.execute("DELETE FROM batches WHERE first_offset >= ? AND first_offset < ?", (gap.start, gap.end))
            for append in appends:
                batch = append.batch
                # Below `ids_from`, a newer record may have the same id, and must keep its entry.
                ids = append.ids if batch.first_offset >= ids_from else []
                if id_index.delete(connection, ids) < len(ids):
                    # Some entries are damaged, so only their offsets can find them. That is slow, but rare.
                    id_index.delete_offsets(connection, batch.first_offset, batch.end)
                repaired = replace(append, ids=ids, tiles=repaired_tiles(connection, append))
                insert_batches(connection, [repaired], self._state, commit_size=0)  # 0 leaves it unchanged
        if gap.end == self._size:
            self._last_epoch = appends[-1].batch.epoch
        self._writer.checkpoint_if_due()

    def close(self) -> None:
        """Close the database and unlock the directory. May be called twice."""
        if self._closed:
            return
        super().close()
        self._writer.close()
        self._lock.close()
