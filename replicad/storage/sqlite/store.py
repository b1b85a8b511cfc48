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
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from replicad.errors import CorruptionError, RootMismatchError, invariant
from replicad.log.base import Base
from replicad.log.batch import Append, Batch
from replicad.log.block import block_of, join_blocks
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.log.state import Membership, Stamps, StoreState
from replicad.log.tree import Tree
from replicad.storage.errors import creating_files, translated
from replicad.storage.lock import DirectoryLock, prepare_directory
from replicad.storage.reserve import Reserve
from replicad.storage.sqlite import database, schema, scrub, sweep
from replicad.storage.sqlite.batches import epoch_record, heads_from, log_end, next_intact
from replicad.storage.sqlite.blocks import Loose, decoded_blocks, plan_append, splice, stored_loose
from replicad.storage.sqlite.derived import repaired_tiles
from replicad.storage.sqlite.ids import buckets, reserved
from replicad.storage.sqlite.ids.buckets import Buckets
from replicad.storage.sqlite.ids.lookup import IndexCheck, confirmed_ids, lookup_of
from replicad.storage.sqlite.ids.repair import BucketRepair
from replicad.storage.sqlite.ids.waiting import WaitingEntries, forget_journal
from replicad.storage.sqlite.insert import (
    MAX_BATCHES,
    changes_of_append,
    changes_of_repair,
    insert_batches,
    prepare_inserts,
)
from replicad.storage.sqlite.reader import LogReader
from replicad.storage.sqlite.rows import check_deleted_from, store_rows
from replicad.storage.sqlite.state import (
    StoredState,
    intact_state,
    stored_stamps,
    stored_start_offset,
    write_base,
    write_stamps,
    write_state,
)
from replicad.storage.sqlite.times import OpenSpans, plan_times, repair_times, stored_open_spans
from replicad.storage.sqlite.tree import LeafHashCache, cut_tiles, plan_tiles, read_tree
from replicad.storage.sqlite.writer import Writer
from replicad.storage.store import (
    READ_THREADS,
    Gap,
    IdRepair,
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
        self._state = intact_state(connection)
        commit_size = self._state.commit_size
        if not 0 <= commit_size <= self._size:
            raise CorruptionError(f"{self._path} has {self._size} records, but the commit size is {commit_size}")
        self._begin = stored_start_offset(connection)
        if self._begin and self._begin >= commit_size:  # the first kept batch is always committed
            raise CorruptionError(f"{self._path} begins at {self._begin}, but the commit size is {commit_size}")
        self._loose: Loose | None = None  # None if the next append must read them from the disk
        self._open_spans: OpenSpans | None = None  # likewise
        self._open_tile_bytes = 0  # an estimate, which decides only whether the next tile of leaves is stored
        # The part of the index of ids that is in memory; None while records that it needs are damaged.
        self._waiting: WaitingEntries | None = None
        with suppress(CorruptionError):  # load() raises it again, and its caller can repair the records
            self._writable_entries(connection)
        self._writer.grow_wal()
        self._count_free_pages()
        prepare_inserts(connection)
        self.prepare(READ_THREADS)

    def _writable_entries(self, connection: sqlite3.Connection) -> WaitingEntries:
        """Return the waiting entries of the index of ids, after restoring them if necessary. Raises CorruptionError."""
        if self._waiting is None or self._waiting.has_uncommitted:  # the latter after an append that has failed
            self._waiting = WaitingEntries(connection, begin=self._begin, size=self._size)
        return self._waiting

    def _waiting_entries(self, connection: sqlite3.Connection) -> WaitingEntries:
        return self._waiting or super()._waiting_entries(connection)

    @property
    def _size(self) -> int:
        return self._state.size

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
        """Return the core's start state. This reads only the last records, and one tile on each level of the tree.

        Raises CorruptionError if the root of the tree is not the last batch's.
        """
        with translated(f"read {self._path}"):
            connection = self._writer.connection
            end = log_end(connection)
            if end.size != self._size:
                text = f"the log has {self._size} records, but its last batch ends at offset {end.size}"
                raise CorruptionError(text, offset=self._size - 1 if self._size else None)
            tree = read_tree(connection, self._size)
            record = epoch_record(connection, end.last_epoch)
            self._writable_entries(connection)
        return StoreState(
            size=self._size,
            last_epoch=end.last_epoch,
            promised_epoch=self._state.promised_epoch,
            promised_to=self._state.promised_to,
            greatest_id=self._state.greatest_id,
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
        check_appends(appends, size=self._size, commit_size=commit_size)
        state = self._state_after(appends, commit_size)
        # The usual case is one statement, which needs no BEGIN and COMMIT.
        writing = self._writer.writing if len(appends) <= MAX_BATCHES else self._writer.transaction
        with writing("append") as connection:
            self._reserve.check(sum(len(append.batch.body) for append in appends))
            if self._loose is None:
                self._loose = stored_loose(connection, begin=self._begin, size=self._size)
            open_spans = self._open_spans or stored_open_spans(connection, begin=self._begin, size=self._size)
            times = plan_times(open_spans, [append.batch for append in appends])
            new = join_blocks([block_of(append) for append in appends])
            blocks = plan_append(self._loose, new)
            waiting = self._writable_entries(connection)
            index = waiting.add(connection, new, begin=self._begin, commit_size=state.commit_size)
            tiles = plan_tiles(self._open_tile_bytes, appends)
            insert_batches(connection, appends, changes_of_append(appends, blocks, index, times, tiles, state=state))
        self._open_tile_bytes = tiles.open_bytes
        waiting.committed(index)
        self._loose = blocks.loose
        self._open_spans = times.open_spans
        self._state = state
        self._writer.checkpoint_if_due()

    def _state_after(self, appends: Sequence[Append], commit_size: int) -> StoredState:
        return self._state._replace(
            size=appends[-1].batch.end,
            commit_size=max(self._state.commit_size, commit_size),
            greatest_id=max(self._state.greatest_id, reserved.greatest_posted(appends)),
        )

    def check_disk_space(self) -> None:
        with translated(f"check the free space for {self._path}"):
            self._reserve.measure()

    def set_promise(self, epoch: int, master: str, membership: Membership | None = None) -> None:
        check_promise(epoch, master, promised_epoch=self._state.promised_epoch, promised_to=self._state.promised_to)
        membership = membership or self._state.membership
        if (epoch, membership) != (self._state.promised_epoch, self._state.membership):
            state = self._state._replace(promised_epoch=epoch, promised_to=master, membership=membership)
            self._write_state("promise", state)

    def stamps(self) -> Stamps:
        with self.snapshot() as connection:
            return stored_stamps(connection)

    def set_stamps(self, stamps: Stamps, *, makes_partial: bool = False) -> None:
        state = self._state
        with self._writer.transaction("stamps") as connection:
            write_stamps(connection, stamps)
            if makes_partial:
                state = state._replace(membership=Membership(state.membership.log_id, partial=True))
                write_state(connection, state)
        self._state = state
        self._writer.checkpoint_if_due()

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
        state = self._state_after([first], commit_size=end)
        appends = [replace(first, tiles=[*base.tiles(), *first.tiles])]
        new = block_of(first)
        blocks = plan_append(Loose(), new)
        with self._writer.transaction("store the base") as connection:
            write_base(connection, base)  # all former rows are below its begin, so they now count as dropped
            waiting = WaitingEntries(connection, begin=base.begin, size=base.begin)
            index = waiting.add(connection, new, begin=base.begin, commit_size=end)
            times = plan_times(stored_open_spans(connection, begin=base.begin, size=base.begin), [first.batch])
            tiles = plan_tiles(0, appends)
            insert_batches(connection, appends, changes_of_append(appends, blocks, index, times, tiles, state=state))
        waiting.committed(index)
        self._waiting = waiting
        self._loose = blocks.loose
        self._open_spans = times.open_spans
        self._begin = base.begin
        self._state = state
        self._writer.checkpoint_if_due()

    def sweep(self) -> bool:
        with self._sweeping() as connection:
            return sweep.delete_records(connection, self._begin)

    def sweep_ids(self, after: str) -> str | None:
        with self._sweeping() as connection:
            return sweep.delete_ids(connection, self._begin, after)

    @contextmanager
    def _sweeping(self) -> Iterator[sqlite3.Connection]:
        """Open a transaction for one step of a sweep."""
        self._loose = None  # dropped records among them must not be written again
        with self._writer.transaction("delete dropped records") as connection:
            yield connection
        self._writer.checkpoint_if_due()
        self._count_free_pages()

    def truncate(self, size: int) -> Tree:
        """Delete the uncommitted records from offset ``size`` on, which the caller has copied to quarantine."""
        check_truncate(size, log_size=self._size, commit_size=self._state.commit_size)
        state = self._state._replace(size=size)
        with self._lookup_lock:
            with self._writer.transaction("truncate") as connection:
                reserved_ids = self._delete_from(connection, size)
                write_state(connection, state)
                # Both are read before the commit, so that damage rolls everything back. The entries of kept
                # records that the undone turns had written now wait again.
                tree = read_tree(connection, size)
                waiting = WaitingEntries(connection, begin=self._begin, size=size)
                self._index_reusable_ids(connection, waiting, reserved_ids)  # an older record may have one of them
            self._waiting = waiting
        self._loose = None
        self._open_spans = None
        self._state = state
        self._writer.checkpoint_if_due()
        return tree

    def _delete_from(self, connection: sqlite3.Connection, size: int) -> list[str]:
        """Delete the rows of all records from offset ``size`` on. Return their reserved ids."""
        row = connection.execute("SELECT 1 FROM batches WHERE first_offset = ?", (size,)).fetchone()
        if row is None and size < self._size:
            is_inside = any(head.first_offset < size for head in heads_from(connection, size, until=size + 1))
            invariant(not is_inside, f"truncate to {size}: no batch begins there")
            raise CorruptionError(f"the batch with offset {size} is missing", offset=size)
        reserved_ids = []
        for block in decoded_blocks(connection, size, self._size):
            ids = (record_id.decode("ascii", "replace") for record_id in block.ids)
            reserved_ids += [record_id for record_id in ids if record_id.startswith(RESERVED_ID_PREFIX)]
        reserved.delete(connection, reserved_ids)
        connection.execute("DELETE FROM batches WHERE first_offset >= ?", (size,))
        connection.execute("DELETE FROM times WHERE number >= ?", (size,))
        splice(connection, size, self._size)
        forget_journal(connection, size, self._size)
        Buckets(connection).undo_turns(connection, range(size, self._size))
        cut_tiles(connection, size)
        # A row that is left has a valid checksum, and would be taken for that of the records which come in its place.
        for table, number in {"batches": size, "blocks": size, "times": size, "id_journal": size + 1}.items():
            check_deleted_from(connection, table, number)
        return reserved_ids

    def _index_reusable_ids(
        self, connection: sqlite3.Connection, waiting: WaitingEntries, ids: list[str], *, replacing: range = range(0)
    ) -> None:
        """Index reserved ids that retention may have allowed again, each at its newest record, which the buckets know.

        The rows with the offsets ``replacing`` are deleted first. If damage prevents the look-up, nothing changes, and
        a later scrub finds the ids missing.
        """
        try:
            lookup = lookup_of(waiting, ids)
            lookup.fetch(connection, begin=self._begin)
            offsets = confirmed_ids(connection, lookup, ids)
        except (CorruptionError, sqlite3.DatabaseError) as exc:
            if isinstance(exc, sqlite3.OperationalError):  # no damage, but e.g. an I/O error
                raise
            return
        if replacing:
            reserved.delete_offsets(connection, replacing.start, replacing.stop)
        reserved.store(connection, offsets)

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
            step, appends = scrub.check_batches(connection, tree, until=until, max_bytes=max_bytes)
        if step.fault is not None:
            with suppress(RootMismatchError):  # if the fault is an edit, reads refuse the batch from now on
                self.check_unedited(range(step.tree.size, step.tree.size + 1))
        if not appends or self._waiting is None:
            return step
        with self._looking_up(lambda waiting: IndexCheck(waiting, appends)) as (connection, check):
            return scrub.check_ids(connection, check, appends, tree=tree, step=step)

    def repair_state(self) -> None:
        with self._writer.transaction("repair the state") as connection:
            connection.execute("DELETE FROM state")  # the damaged row may have another key
            write_state(connection, self._state)
            intact_state(connection)  # raises if the page is damaged
        self._writer.checkpoint_if_due()

    def id_repair(self) -> IdRepair:
        with self.snapshot() as connection:
            # Look-ups go on with the secret in memory, also if the stored one was damaged since the start.
            waiting = self._waiting
            return _IdRepair(self, self._writer, BucketRepair(waiting.buckets if waiting else Buckets(connection)))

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
            raise CorruptionError(
                f"the damaged records from offset {first} on may not have been committed, so other nodes may have "
                "different ones",
                offset=first,
            )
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
            connection.execute("DELETE FROM batches WHERE first_offset >= ? AND first_offset < ?", (gap.start, gap.end))
            splice(connection, gap.start, gap.end, [block_of(append) for append in appends])
            reserved.check_separate(connection)
            # Below `ids_from`, a newer record may have the same id, and must keep its row.
            ids_from = reserved.complete_from(connection)
            reserved.delete_offsets(connection, max(gap.start, ids_from), gap.end)
            for append in appends:
                ids = reserved.reserved_in([append]) if append.batch.first_offset >= ids_from else {}
                insert_batches(connection, [append], changes_of_repair(ids, repaired_tiles(connection, append)))
                repair_times(connection, append.batch, begin=self._begin)
            waiting = self._repair_entries(connection, appends)
            if waiting is not None and gap.start < ids_from:
                reserved_ids = list(reserved.reserved_in(appends))
                self._index_reusable_ids(connection, waiting, reserved_ids, replacing=range(gap.start, gap.end))
        self._waiting = waiting
        self._loose = None
        self._open_spans = None
        self._leaf_hashes = LeafHashCache()
        self._edited -= {offsets for offsets in self._edited.copy() if gap.start <= offsets.start < gap.end}
        self._writer.checkpoint_if_due()

    def _repair_entries(self, connection: sqlite3.Connection, appends: Sequence[Append]) -> WaitingEntries | None:
        """Make sure that no id of these repaired batches looks new. Return the waiting entries to use from now on.

        Entries are missing only if somebody has edited a record or the index, and has corrected its checksum.
        """
        waiting = self._waiting
        # If other records or buckets are damaged too, look-ups fail, and the scrub checks the ids after their repair.
        with suppress(CorruptionError):
            if waiting is not None and not self._incomplete_rows(connection, waiting, appends):
                return waiting  # the usual case
            # Without their rows in the journal, the entries in memory are computed from the repaired records.
            forget_journal(connection, appends[0].batch.first_offset, appends[-1].batch.end)
            waiting = WaitingEntries(connection, begin=self._begin, size=self._size)
            # What is still missing belongs in stored buckets. Mark those as damaged, so that they are rebuilt.
            rows = self._incomplete_rows(connection, waiting, appends)
            store_rows(connection, buckets.TABLE, dict.fromkeys(rows, buckets.INCOMPLETE))
        return waiting

    def _incomplete_rows(
        self, connection: sqlite3.Connection, waiting: WaitingEntries, appends: Sequence[Append]
    ) -> set[int]:
        check = IndexCheck(waiting, appends)
        check.fetch(connection, begin=self._begin)
        return check.incomplete_rows()

    def close(self) -> None:
        """Close the database and unlock the directory. May be called twice."""
        if self._closed:
            return
        super().close()
        self._writer.close()
        self._lock.close()


class _IdRepair:
    """Gives a repair of buckets its transactions. :class:`replicad.storage.store.IdRepair` documents the methods."""

    def __init__(self, reader: LogReader, writer: Writer, repair: BucketRepair) -> None:
        self._reader = reader
        self._writer = writer
        self._repair = repair

    @property
    def rows(self) -> list[int]:
        return self._repair.rows

    def step(self) -> bool:
        with self._reader.snapshot() as connection:
            state = intact_state(connection)
            kept = range(stored_start_offset(connection), state.size)
            return self._repair.step(connection, kept, commit_size=state.commit_size)

    def write(self) -> None:
        with self._writer.transaction("repair the index of ids") as connection:
            self._repair.write(connection, range(stored_start_offset(connection), intact_state(connection).size))
        self._writer.checkpoint_if_due()
