"""The write side of the SQLite store.

:mod:`replicad.storage.store` defines the contract and documents the public methods, and the package docstring describes
the tables. Every write follows the same steps:

1. Validate the arguments against the sizes and state cached in memory.
2. Write a single transaction.
3. Update the cached values. Doing this after the commit keeps them consistent with the disk if the transaction fails.
4. Run a WAL checkpoint if one is due.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from replicad.errors import CorruptionError, DiskFullError, RootMismatchError, invariant
from replicad.log.base import Base
from replicad.log.batch import Append, Batch
from replicad.log.block import Block, block_of, join_blocks
from replicad.log.body import encode_records
from replicad.log.erasure import NO_ORDERS, Order, Orders, apply_orders, erased_leaves, erasure_record_id
from replicad.log.order_book import OrderBook
from replicad.log.range_check import CheckedRange
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.log.state import Membership, Stamps, StoreState
from replicad.log.tree import Tree
from replicad.progress import Progress
from replicad.storage.errors import creating_files, translated
from replicad.storage.lock import DirectoryLock, prepare_directory
from replicad.storage.reserve import Reserve
from replicad.storage.sqlite import database, schema, scrub, sweep
from replicad.storage.sqlite.batches import epoch_record, heads_from, log_end, next_intact, records_by_batch
from replicad.storage.sqlite.blocks import Loose, decoded_blocks, plan_append, splice, stored_loose
from replicad.storage.sqlite.derived import repaired_tiles
from replicad.storage.sqlite.ids import buckets, reserved
from replicad.storage.sqlite.ids.buckets import Buckets
from replicad.storage.sqlite.ids.duplicates import DuplicateCheck, check_steps
from replicad.storage.sqlite.ids.filters import FilterStep, capacity, selected_generations, take_filters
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
from replicad.storage.sqlite.orders import write_orders
from replicad.storage.sqlite.reader import LogReader
from replicad.storage.sqlite.rows import check_deleted_from, store_rows
from replicad.storage.sqlite.state import (
    StoredState,
    base_unless_expired,
    intact_state,
    stored_base,
    stored_stamps,
    stored_start_offset,
    write_base,
    write_stamps,
    write_state,
)
from replicad.storage.sqlite.times import OpenSpans, plan_times, repair_times, stored_open_spans
from replicad.storage.sqlite.tree import LargeLeaves, LeafHashCache, cut_tiles, plan_tiles, read_tree
from replicad.storage.sqlite.writer import Writer
from replicad.storage.store import (
    READ_THREADS,
    DuplicateStep,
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
    """A node's log in ``data_dir``. The directory stays locked until :meth:`close` is called.

    After a DiskFailedError, all subsequent writes also raise DiskFailedError.

    Attributes:
        written_ms: The Unix time of the last write before the log was opened, or 0 for a new log.
    """

    def __init__(
        self, data_dir: Path, *, cluster: str, node: str, reserve_bytes: int = 0, draft: Path | None = None
    ) -> None:
        """Open the log, creating it if necessary.

        Args:
            data_dir: The node's data directory.
            cluster: The expected cluster name.
            node: The expected node name.
            reserve_bytes: The free disk space below which appends fail. Other writes are still allowed.
            draft: A file to open instead of the directory's log. The caller must hold the directory's lock.

        Raises:
            DataDirectoryError: The directory is in use or writable by other users, or the log's cluster, node or
                schema version does not match.
            StorageError: The log is corrupt, or the disk is full or has failed.
        """
        self._large_leaves = LargeLeaves()
        super().__init__(draft or database.database_path(data_dir))
        self.written_ms = database.written_ms(self._path)
        self.memory_limit_bytes = 0
        self.order_book = OrderBook()
        self.applied_orders = NO_ORDERS
        with creating_files(data_dir):
            prepare_directory(data_dir)
            self._lock = ExitStack()
            if draft is None:
                self._lock.callback(DirectoryLock(data_dir).close)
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
        """Load and validate the stored state, and prepare the connections."""
        connection = self._writer.connection
        schema.check_schema(connection)  # otherwise a corrupt schema would look like a bug
        self._state = intact_state(connection)
        commit_size = self._state.commit_size
        if not 0 <= commit_size <= self._size:
            raise CorruptionError(
                f"{self._path} is inconsistent: it has {self._size} records, but the commit size is {commit_size}"
            )
        self._begin = stored_start_offset(connection)
        if self._begin and self._begin >= commit_size:  # the first retained batch is always committed
            raise CorruptionError(
                f"{self._path} is inconsistent: it starts at offset {self._begin}, but the commit size is only "
                f"{commit_size}"
            )
        self._loose: Loose | None = None  # None forces the next append to reload from disk
        self._open_spans: OpenSpans | None = None  # likewise
        self._open_tile_bytes = 0  # an estimate, used only to decide whether to store the next leaf tile
        # The in-memory part of the ID index, or None while corrupt records prevent loading it.
        self._waiting: WaitingEntries | None = None
        with suppress(CorruptionError):  # load() will raise the same error, and its caller can repair the records
            self._writable_entries(connection)
        self._writer.grow_wal()
        self._count_free_pages()
        prepare_inserts(connection)
        self.prepare(READ_THREADS)

    def _writable_entries(self, connection: sqlite3.Connection) -> WaitingEntries:
        """Return the unflushed ID index entries, reloading them if necessary. Raises CorruptionError."""
        if self._waiting is None or self._waiting.has_uncommitted:  # not loaded yet, or the last append failed
            waiting = WaitingEntries(connection, begin=self._begin, size=self._size)
            waiting.inherit_filters(self._waiting)
            self._waiting = waiting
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

    @property
    def spare_bytes(self) -> int:
        return self._reserve.spare_bytes

    @property
    def no_space(self) -> str:
        return self._reserve.no_space

    def set_reserve(self, reserve_bytes: int) -> None:
        """Update the ``reserve_bytes`` setting."""
        self._reserve.size_bytes = reserve_bytes

    def _count_free_pages(self) -> None:
        """Update the disk reserve with the amount of reusable space inside the database file.

        This amount increases when retention deletes records.
        """
        with translated(f"read {self._path}"):
            self._reserve.reusable_bytes = database.reusable_bytes(self._writer.connection)

    def load(self) -> StoreState:
        """Return the state that the core needs at startup.

        Only the latest records and one tile per Merkle tree level are read. Raises CorruptionError if the root computed
        from them does not match the last batch's root.
        """
        with translated(f"read {self._path}"):
            connection = self._writer.connection
            end = log_end(connection)
            if end.size != self._size:
                text = f"the log has {self._size} records, but its last batch ends at offset {end.size}"
                raise CorruptionError(text, offset=self._size - 1 if self._size else None)
            tree = self._large_leaves.read_tree(
                connection, self._size, cache=self._leaf_hashes, commit_size=self._state.commit_size
            )
            record = epoch_record(connection, end.last_epoch)
            self._writable_entries(connection)
            erasure_offsets = self._erasure_offsets(connection)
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
            erasure_offsets=erasure_offsets,
        )

    def _erasure_offsets(self, connection: sqlite3.Connection) -> tuple[int, ...] | None:
        base = stored_base(connection)
        offsets = [0] * base.retain.erasures.length if base else []
        try:
            while True:
                record_id = erasure_record_id(len(offsets) + 1)
                entry = reserved.last(connection, record_id, f"{record_id} ", begin=self._begin, size=self._size)
                if entry is None:
                    return tuple(offsets)
                offsets.append(entry[1])
        except (CorruptionError, sqlite3.DatabaseError):  # the running node can repair its ID index
            return None

    def append(self, appends: Sequence[Append], *, commit_size: int) -> None:
        if not appends:
            self.set_commit_size(commit_size)
            return
        check_appends(appends, size=self._size, commit_size=commit_size)
        new = join_blocks([block_of(append) for append in appends])
        self._append(appends, [append.batch for append in appends], new, commit_size=commit_size)

    def append_ranges(self, ranges: Sequence[CheckedRange]) -> None:
        """Like :meth:`append`, but much faster for small batches. The commit size is left unchanged."""
        appends = []
        for checked in ranges:
            # Only the rows for batches and times depend on where each batch ends, so treat the range as a single one.
            whole = replace(checked.heads[0], count=len(checked.ids), body=encode_records(checked.records))
            appends.append(Append(whole, list(checked.ids), list(checked.tiles), checked.records))
        check_appends(appends, size=self._size, commit_size=0)
        heads = [head for checked in ranges for head in checked.heads]
        self._append(appends, heads, join_blocks([checked.block for checked in ranges]), commit_size=0)

    def _append(self, appends: Sequence[Append], heads: Sequence[Batch], new: Block, *, commit_size: int) -> None:
        state = self._state_after(appends, commit_size)
        self._prepare_for_erased(appends)
        # Most appends are a single statement and need no explicit transaction.
        for append in appends:
            self._large_leaves.add(append.batch.first_offset, append.records.leaves, size_bytes=len(append.batch.body))
        writing = self._writer.writing if len(heads) <= MAX_BATCHES else self._writer.transaction
        with writing("append") as connection:
            if self._reserve.is_due(sum(len(append.batch.body) for append in appends)):
                if self._reserve.reusable_bytes:  # earlier appends may have used them up
                    self._count_free_pages()
                self._reserve.check(record_id for append in appends for record_id in append.ids)
            if self._loose is None:
                self._loose = stored_loose(connection, begin=self._begin, size=self._size)
            open_spans = self._open_spans or stored_open_spans(connection, begin=self._begin, size=self._size)
            times = plan_times(open_spans, heads)
            blocks = plan_append(self._loose, new)
            waiting = self._writable_entries(connection)
            index = waiting.add(connection, new, begin=self._begin, commit_size=state.commit_size)
            tiles = plan_tiles(self._open_tile_bytes, appends)
            insert_batches(connection, heads, changes_of_append(appends, blocks, index, times, tiles, state=state))
        self._open_tile_bytes = tiles.open_bytes
        waiting.committed(index)
        self._loose = blocks.loose
        self._open_spans = times.open_spans
        self._state = state
        self._writer.checkpoint_if_due()

    def _prepare_for_erased(self, appends: Sequence[Append]) -> None:
        """Raise the schema version if the batches contain an erased record."""
        if any(any(erased_leaves(append.records)) for append in appends):
            with self._writer.writing("update the schema version") as connection:
                schema.raise_version(connection, schema.ERASED_SCHEMA_VERSION)

    def _state_after(self, appends: Sequence[Append], commit_size: int) -> StoredState:
        return self._state._replace(
            size=appends[-1].batch.end,
            commit_size=max(self._state.commit_size, commit_size),
            greatest_id=max(self._state.greatest_id, *(reserved.greatest_posted(append.ids) for append in appends)),
        )

    def check_disk_space(self) -> None:
        with translated(f"check free space for {self._path}"):
            self._reserve.measure()
        if no_space := self.no_space:
            raise DiskFullError(no_space)

    def set_promise(self, epoch: int, master: str, membership: Membership | None = None) -> None:
        check_promise(epoch, master, promised_epoch=self._state.promised_epoch, promised_to=self._state.promised_to)
        membership = membership or self._state.membership
        if (epoch, membership) != (self._state.promised_epoch, self._state.membership):
            state = self._state._replace(promised_epoch=epoch, promised_to=master, membership=membership)
            self._write_state("store the promise", state)

    def stamps(self) -> Stamps:
        with self.snapshot() as connection:
            return stored_stamps(connection)

    def set_stamps(self, stamps: Stamps, *, makes_partial: bool = False) -> None:
        state = self._state
        with self._writer.transaction("store the rollback counters") as connection:
            write_stamps(connection, stamps)
            if makes_partial:
                state = state._replace(membership=Membership(state.membership.log_id, partial=True))
                write_state(connection, state)
        self._state = state
        self._writer.checkpoint_if_due()

    def set_commit_size(self, commit_size: int) -> None:
        invariant(commit_size <= self._size, f"commit size {commit_size} exceeds the log's size {self._size}")
        if commit_size > self._state.commit_size:
            self._write_state("store the commit size", self._state._replace(commit_size=commit_size))

    def _write_state(self, what: str, state: StoredState) -> None:
        with self._writer.writing(what) as connection:
            write_state(connection, state)
        self._state = state
        self._writer.checkpoint_if_due()

    def drop(self, base: Base) -> None:
        """Hide the records below the new start offset. :meth:`sweep` removes their rows later."""
        check_drop(base, commit_size=self._state.commit_size)
        if base.begin > self._begin:
            with self._writer.writing("advance the start offset") as connection:
                write_base(connection, base)
            self._begin = base.begin

    def install(self, base: Base, first: Append) -> None:
        """Replace the log with the master's log base and first batch. Used when the node has fallen too far behind."""
        end = check_install(base, first, size=self._size)
        state = self._state_after([first], commit_size=end)
        appends = [replace(first, tiles=[*base.tiles(), *first.tiles])]
        self._prepare_for_erased(appends)
        new = block_of(first)
        blocks = plan_append(Loose(), new)
        with self._writer.transaction("store the log base") as connection:
            write_base(connection, base)  # hides all existing rows, which are below the new start offset
            waiting = WaitingEntries(connection, begin=base.begin, size=base.begin)
            index = waiting.add(connection, new, begin=base.begin, commit_size=end)
            times = plan_times(stored_open_spans(connection, begin=base.begin, size=base.begin), [first.batch])
            tiles = plan_tiles(0, appends)
            insert_batches(
                connection, [first.batch], changes_of_append(appends, blocks, index, times, tiles, state=state)
            )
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
        self._loose = None  # the cache may hold deleted records, which must not be rewritten
        with self._writer.transaction("delete expired records") as connection:
            yield connection
        self._writer.checkpoint_if_due()
        self._count_free_pages()

    def truncate(self, size: int) -> Tree:
        """Delete the uncommitted records from offset ``size`` onward. The caller must have quarantined them."""
        check_truncate(size, log_size=self._size, commit_size=self._state.commit_size)
        state = self._state._replace(size=size)
        with self._lookup_lock:
            with self._writer.transaction("truncate") as connection:
                reserved_ids = self._delete_from(connection, size)
                write_state(connection, state)
                # Read both before committing, so that corruption rolls back the truncation. Undoing the flushes returns
                # the surviving records' entries to the waiting set.
                tree = read_tree(connection, size)
                waiting = WaitingEntries(connection, begin=self._begin, size=size)
                self._index_reusable_ids(connection, waiting, reserved_ids)  # an older record may share one of the IDs
            waiting.inherit_filters(self._waiting)
            self._waiting = waiting
        self._loose = None
        self._open_spans = None
        self._state = state
        self._writer.checkpoint_if_due()
        return tree

    def _delete_from(self, connection: sqlite3.Connection, size: int) -> list[str]:
        """Delete all rows for records from offset ``size`` onward and return their reserved IDs."""
        row = connection.execute("SELECT 1 FROM batches WHERE first_offset = ?", (size,)).fetchone()
        if row is None and size < self._size:
            is_inside = any(head.first_offset < size for head in heads_from(connection, size, until=size + 1))
            invariant(not is_inside, f"cannot truncate to {size}: no batch starts there")
            raise CorruptionError(f"the batch containing offset {size} is missing", offset=size)
        reserved_ids = []
        for block in decoded_blocks(connection, size, self._size):
            ids = (record_id.decode("ascii", "replace") for record_id in block.ids)
            reserved_ids += [record_id for record_id in ids if record_id.startswith(RESERVED_ID_PREFIX)]
        reserved.delete(connection, reserved_ids)
        connection.execute("DELETE FROM batches WHERE first_offset >= ?", (size,))
        connection.execute("DELETE FROM times WHERE number >= ?", (size,))
        splice(connection, size, self._size)
        forget_journal(connection, size, self._size)
        Buckets(connection).undo_flushes(connection, range(size, self._size))
        cut_tiles(connection, size)
        # A leftover row would have a valid checksum and be mistaken for data of the replacement records.
        for table, number in {"batches": size, "blocks": size, "times": size, "id_journal": size + 1}.items():
            check_deleted_from(connection, table, number)
        return reserved_ids

    def _index_reusable_ids(
        self, connection: sqlite3.Connection, waiting: WaitingEntries, ids: list[str], *, replacing: range = range(0)
    ) -> None:
        """Reindex reserved IDs that may have been reused, so that each ID points to its newest record.

        The newest records are located through the hash index. Existing rows for offsets in ``replacing`` are deleted
        before the new rows are stored. If corruption prevents the lookup, the index is left unchanged, and a later
        scrub detects the missing IDs.
        """
        try:
            lookup = lookup_of(waiting, ids)
            lookup.fetch(connection, begin=self._begin)
            offsets = confirmed_ids(connection, lookup, ids)
        except (CorruptionError, sqlite3.DatabaseError) as exc:
            if isinstance(exc, sqlite3.OperationalError):  # e.g., an I/O error rather than corruption
                raise
            return
        if replacing:
            reserved.delete_offsets(connection, replacing.start, replacing.stop)
        reserved.store(connection, offsets)

    def shrink_wal(self) -> str:
        self._count_free_pages()
        obstacle = self._writer.shrink_wal(is_disk_full=bool(self.no_space))
        self._reserve.wal_obstacle = obstacle
        return obstacle

    def empty_wal(self) -> bool:
        return self._writer.empty_wal()

    def verified_append(self, offset: int) -> Append:
        with self.snapshot() as connection:
            base_unless_expired(connection, needed_offset=offset)
            [(head, block)] = records_by_batch(connection, offset, until=offset + 1)
            tree = read_tree(connection, head.first_offset)
        try:
            append, _ = scrub.checked_append(tree, head, block)
        except CorruptionError as exc:
            raise CorruptionError(str(exc), offset=offset) from exc
        return append

    def next_intact(self, offset: int) -> int:
        with self.snapshot() as connection:
            return min(next_intact(connection, offset), self._size)

    def scrub_step(self, tree: Tree, *, until: int, max_bytes: int) -> ScrubStep:
        with self.snapshot() as connection:
            step, ranges = scrub.check_batches(
                connection,
                tree,
                until=until,
                max_bytes=max_bytes,
                accepted=self.accepted_orders,
                # Content that this node has already erased once, and may erase again.
                applied=(self.applied_orders, self.order_book.erasable),
            )
        if step.fault is not None:
            with suppress(RootMismatchError):  # if the batch was tampered with, this blocks further reads of it
                self.check_unedited(range(step.tree.size, step.tree.size + 1))
        ids = [record_id for checked in ranges for record_id in checked.ids][: step.tree.size - tree.size]
        if not ids or self._waiting is None:
            return step
        with self._looking_up(partial(IndexCheck, ids=ids, first_offset=tree.size)) as (_, check):
            fault = min(check.missing(), key=lambda fault: fault.offset, default=None)
        if fault is None:
            return step
        [checked] = (checked for checked in ranges if fault.offset in checked.offsets)
        return scrub.stop_before(checked, fault, step.bodies)

    def duplicate_ids(self) -> Iterator[DuplicateStep]:
        for numbers in check_steps(self._size - self._begin):
            with self._looking_up(partial(DuplicateCheck, numbers=numbers)) as (connection, check):
                duplicates = tuple(check.duplicates(connection, unique_from=reserved.complete_from(connection)))
            yield DuplicateStep(check.read_bytes, duplicates)

    @property
    def filter_capacity(self) -> int:
        return capacity(self.memory_limit_bytes)

    def filter_progress(self) -> Progress | None:
        waiting = self._waiting
        if waiting is None:
            return None
        selected = selected_generations(
            begin=self._begin, size=waiting.size, memory_limit_bytes=self.memory_limit_bytes
        )
        done = sum(filters.unbuilt.start for filters in map(waiting.filters.get, selected) if filters)
        total = len(selected) * waiting.buckets.schedule.buckets
        return Progress("id_filters", done, total, "buckets") if done < total else None

    def build_filters(self) -> None:
        def start(waiting: WaitingEntries) -> FilterStep:
            return FilterStep(
                waiting.filters, waiting.buckets, size=waiting.size, memory_limit_bytes=self.memory_limit_bytes
            )

        with self._looking_up(start):
            pass  # fetching the rows builds their filters

    def discard_filters(self, rows: Sequence[int]) -> None:
        """Discard the Bloom filters of the generations in which these bucket rows have been rewritten."""
        if waiting := self._waiting:
            waiting.forget_summaries()
            outdated = {row // waiting.buckets.schedule.buckets for row in rows}
            waiting.filters = take_filters(waiting.filters, set(waiting.filters) - outdated)

    def repair_state(self) -> None:
        with self._writer.transaction("repair the state") as connection:
            connection.execute("DELETE FROM state")  # the corrupt row may have a different key
            write_state(connection, self._state)
            intact_state(connection)  # raises if the page is corrupt
        self._writer.checkpoint_if_due()

    def id_repair(self) -> IdRepair:
        with self.snapshot() as connection:
            # Lookups keep using the in-memory secret even if the stored one has been corrupted since startup.
            waiting = self._waiting
            return _IdRepair(self, self._writer, BucketRepair(waiting.buckets if waiting else Buckets(connection)))

    def gap_at(self, offset: int) -> Gap:
        with self.snapshot() as connection:
            return scrub.gap_at(connection, offset, size=self._size)

    def tree_at(self, size: int) -> Tree:
        with self.snapshot() as connection:
            return read_tree(connection, size)

    def replace(self, gap: Gap, appends: Sequence[Append]) -> None:
        """Overwrite a range with batches that the caller has verified."""
        first = appends[0].batch.first_offset
        end = appends[-1].batch.end
        fills = (first, end) == (gap.start, gap.end)
        invariant(fills, f"batches for offsets {first} to {end} do not fill the gap {gap.start} to {gap.end}")
        if first < self._begin:  # retention has advanced; any remaining corruption will be detected again
            return
        # Committed records are identical on all nodes, but a peer may have different records beyond the commit size.
        # Accept such a batch only if enough of our corrupt row survives to show that it is the same batch.
        if end > self._state.commit_size and not all(self._matches_stored_row(append.batch) for append in appends):
            raise CorruptionError(
                f"cannot repair the corrupt records starting at offset {first}: they may not have been committed, so "
                "other nodes may have different records at those offsets",
                offset=first,
            )
        self._replace(gap, appends, checks_reserved=True)

    def store_orders(self, orders: Sequence[Order], *, unchanged: int = 0) -> None:
        if orders:
            with self._writer.transaction("store the erasure orders") as connection:
                write_orders(connection, orders, unchanged=unchanged)
            self._writer.checkpoint_if_due()

    def use_orders(self, book: OrderBook) -> None:
        self.accepted_orders = book.known  # first, so that reads accept every record that the book lets in
        self.order_book = book

    def erase(self, append: Append, orders: Orders) -> None:
        batch = append.batch
        invariant(batch.end <= self._state.commit_size, "only committed records can be erased")
        if batch.first_offset >= self._begin:
            gap = Gap(batch.first_offset, batch.end, batch.epoch, after=None)
            self._replace(gap, [apply_orders(append, orders)], checks_reserved=False)

    def _matches_stored_row(self, batch: Batch) -> bool:
        """Return whether ``batch`` has the same root or signature as the corrupt ``batches`` row at its offset."""
        query = "SELECT root, signature FROM batches WHERE first_offset = ?"
        with translated(f"read {self._path}"):
            row = self._writer.connection.execute(query, (batch.first_offset,)).fetchone()
        if row is None:
            return False
        root, signature = row
        return bool(root == batch.root or signature == batch.signature)

    def _replace(self, gap: Gap, appends: Sequence[Append], *, checks_reserved: bool) -> None:
        """Replace the rows in a range with the given batches, their IDs and their tiles, in one transaction.

        ``checks_reserved`` also repairs the reserved ID tables, which requires scanning them and can take seconds.
        """
        appends = [apply_orders(append, self.order_book.erasable) for append in appends]
        self._prepare_for_erased(appends)
        with self._writer.transaction("repair") as connection:
            connection.execute("DELETE FROM batches WHERE first_offset >= ? AND first_offset < ?", (gap.start, gap.end))
            splice(connection, gap.start, gap.end, [block_of(append) for append in appends])
            # IDs below `ids_from` may have been reused by newer records, whose rows must be preserved.
            ids_from = reserved.complete_from(connection)
            if checks_reserved:
                reserved.check_separate(connection)
                reserved.delete_offsets(connection, max(gap.start, ids_from), gap.end)
            for append in appends:
                ids = (
                    reserved.reserved_in([append]) if checks_reserved and append.batch.first_offset >= ids_from else {}
                )
                insert_batches(connection, [append.batch], changes_of_repair(ids, repaired_tiles(connection, append)))
                repair_times(connection, append.batch, begin=self._begin)
            waiting = self._repair_entries(connection, appends)
            if checks_reserved and waiting is not None and gap.start < ids_from:
                reserved_ids = list(reserved.reserved_in(appends))
                self._index_reusable_ids(connection, waiting, reserved_ids, replacing=range(gap.start, gap.end))
        self._waiting = waiting
        self._loose = None
        self._open_spans = None
        self._leaf_hashes = LeafHashCache()
        self._edited -= {offsets for offsets in self._edited.copy() if gap.start <= offsets.start < gap.end}
        self._writer.checkpoint_if_due()

    def _repair_entries(self, connection: sqlite3.Connection, appends: Sequence[Append]) -> WaitingEntries | None:
        """Restore any ID index entries that are missing for the repaired batches. Return the updated in-memory entries.

        A missing entry would make its ID appear unused. Unflushed entries are recomputed immediately. If a missing
        entry belongs in a bucket on disk, that bucket is marked for rebuilding.

        Entries can be missing only if someone modified a record or the index and updated the checksum to match.
        """
        waiting = self._waiting
        # If other records or buckets are also corrupt, lookups fail, and the scrub rechecks the IDs after repair.
        with suppress(CorruptionError):
            if waiting is not None and not self._incomplete_rows(connection, waiting, appends):
                return waiting  # the usual case
            # Deleting the journal rows forces the waiting entries to be recomputed from the repaired records.
            forget_journal(connection, appends[0].batch.first_offset, appends[-1].batch.end)
            waiting = WaitingEntries(connection, begin=self._begin, size=self._size)
            # Any entries still missing belong in stored buckets. Mark those as corrupt to trigger a rebuild.
            rows = self._incomplete_rows(connection, waiting, appends)
            store_rows(connection, buckets.TABLE, dict.fromkeys(rows, buckets.INCOMPLETE))
        return waiting

    def _incomplete_rows(
        self, connection: sqlite3.Connection, waiting: WaitingEntries, appends: Sequence[Append]
    ) -> set[int]:
        ids = [record_id for append in appends for record_id in append.ids]
        check = IndexCheck(waiting, ids, appends[0].batch.first_offset)
        check.fetch(connection, begin=self._begin)
        return check.incomplete_rows()

    def close(self) -> None:
        """Close the database and unlock the directory. Idempotent."""
        if self._closed:
            return
        super().close()
        self._writer.close()
        self._lock.close()


class _IdRepair:
    """Implements :class:`replicad.storage.store.IdRepair` by running each BucketRepair step in a transaction."""

    def __init__(self, store: SqliteStore, writer: Writer, repair: BucketRepair) -> None:
        self._store = store
        self._writer = writer
        self._repair = repair

    @property
    def rows(self) -> list[int]:
        return self._repair.rows

    def step(self) -> bool:
        with self._store.snapshot() as connection:
            state = intact_state(connection)
            kept = range(stored_start_offset(connection), state.size)
            return self._repair.step(connection, kept, commit_size=state.commit_size)

    def write(self) -> None:
        with self._writer.transaction("repair the ID index") as connection:
            self._repair.write(connection, range(stored_start_offset(connection), intact_state(connection).size))
        self._store.discard_filters(self.rows)
        self._writer.checkpoint_if_due()
