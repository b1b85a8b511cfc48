"""Read the log from any thread or process while the node is writing to it.

Each read sees a consistent snapshot of durable data. Reads use separate connections from a pool, so they never block
the writer or each other.
"""

from __future__ import annotations

import sqlite3
import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence, Sized
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

from replicad.errors import CorruptionError, OffsetExpired, RootMismatchError, invariant
from replicad.log.base import Base, check_kept, start_offset_of
from replicad.log.batch import Batch
from replicad.log.block import EncodedBlock
from replicad.log.erasure import Order, Orders
from replicad.log.limits import MAX_INT64
from replicad.log.record import ERASED_SALT, Records, StoredRecord
from replicad.log.source_ids import names_for
from replicad.log.streams import ALL_STREAMS, Streams
from replicad.log.tree import Hashes, Tree, edge_of, root_at, tree_from_edge
from replicad.storage.errors import translated
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.batches import heads_from, log_end, records_by_batch, with_body
from replicad.storage.sqlite.blocks import blocks_from
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.ids.duplicates import DuplicateCheck
from replicad.storage.sqlite.ids.filters import FilterStep
from replicad.storage.sqlite.ids.lookup import FilteredLookup, Lookup, confirmed_ids, lookup_of
from replicad.storage.sqlite.ids.waiting import WaitingEntries
from replicad.storage.sqlite.orders import stored_orders
from replicad.storage.sqlite.scrub import check_authorized
from replicad.storage.sqlite.state import (
    StoredState,
    base_unless_expired,
    intact_state,
    stored_base,
    stored_start_offset,
    stored_state,
)
from replicad.storage.sqlite.times import first_within, offsets_within
from replicad.storage.sqlite.tree import LeafHashCache, append_checked, edited_batch, read_tree, tree_hashes
from replicad.storage.store import MAX_KEY_OFFSETS, parsing_block, records_from_blocks

T = TypeVar("T")
L = TypeVar("L", bound=Lookup | DuplicateCheck | FilterStep)


@contextmanager
def _stop_at_corruption(results: Sized) -> Iterator[None]:
    """Suppress an error about corrupt or deleted records if ``results`` already contains data.

    This lets the caller receive the records read so far. The error is raised when the caller tries to read further.
    """
    try:
        yield
    except (CorruptionError, OffsetExpired, sqlite3.DatabaseError) as exc:
        if not results or isinstance(exc, sqlite3.OperationalError):  # e.g., an I/O error rather than corruption
            raise


def _find_batch(connection: sqlite3.Connection, start: int, until: int, times: range) -> Batch | None:
    """Return the metadata of the first batch that overlaps ``[start, until)`` and has a timestamp in ``times``."""
    head = _head_at(connection, start, until)
    if head is None or head.time_ms in times:
        return head
    offset = first_within(connection, range(head.end, min(until, intact_state(connection).size)), times)
    return None if offset is None else _head_at(connection, offset, until)


def _head_at(connection: sqlite3.Connection, offset: int, until: int) -> Batch | None:
    with closing(heads_from(connection, offset, until=until)) as heads:
        return next(heads, None)


def _tree_before(connection: sqlite3.Connection, head: Batch, cache: LeafHashCache) -> Tree | None:
    """Return the Merkle tree of the records that precede a batch.

    If those records were tampered with, raise RootMismatchError. If they are affected by ordinary disk corruption,
    return None instead, so that the intact batches after them remain readable.
    """
    size = head.first_offset
    try:
        # Without the cache, every read would rehash up to 255 earlier records, however large.
        hashes = tree_hashes(connection, intact_state(connection), cache)
        tree = tree_from_edge(size, edge_of(hashes, size))
        return tree if tree.root() == log_end(connection, size).root else read_tree(connection, size)
    except (RootMismatchError, sqlite3.OperationalError):  # OperationalError (e.g., I/O) is not corruption
        raise
    except (CorruptionError, sqlite3.DatabaseError):
        return None


def _cut_to(block: EncodedBlock, offsets: range) -> EncodedBlock:
    """Trim the block to the given offset range."""
    if offsets.start <= block.first_offset and block.end <= offsets.stop:
        return block
    common = range(max(offsets.start, block.first_offset), min(offsets.stop, block.end))
    with parsing_block(common.start):
        return block.cut(common)


class LogReader:
    """A thread-safe log reader. See :class:`replicad.storage.store.Readable` for method documentation."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._idle: list[sqlite3.Connection] = []  # list.append and list.pop are atomic
        self._closed = False
        self.accepted_orders: Orders | None = None
        self._leaf_hashes = LeafHashCache()
        self._read_ends: deque[Tree] = deque(maxlen=16)  # where recent verified reads stopped; one per worker is enough
        self._edited: set[range] = set()  # offset ranges of tampered batches awaiting repair
        # Prevents a truncation between an ID lookup's read of the waiting entries and its read of the database.
        self._lookup_lock = threading.Lock()

    def prepare(self, connections: int) -> None:
        """Open connections in advance, in case file descriptors run out later. Raises sqlite3.Error."""
        self._idle += [database.open_reader(self._path) for _ in range(connections)]

    @contextmanager
    def _connection(self) -> Iterator[sqlite3.Connection]:
        """Borrow a pooled connection and translate any errors into replicad exceptions."""
        invariant(not self._closed, "the store is closed")
        with translated(f"read {self._path}"):
            try:
                connection = self._idle.pop()
            except IndexError:
                connection = database.open_reader(self._path)
            try:
                yield connection
            finally:
                if connection.in_transaction:
                    connection.execute("ROLLBACK")
                self._idle.append(connection)
                if self._closed:  # closed concurrently by another thread
                    self._close_idle()

    @contextmanager
    def snapshot(self) -> Iterator[sqlite3.Connection]:
        """Open a read transaction so that multiple statements see a consistent snapshot."""
        with self._connection() as connection:
            connection.execute("BEGIN")
            yield connection
            connection.execute("COMMIT")

    @property
    def begin(self) -> int:
        return start_offset_of(self.base())

    def base(self) -> Base | None:
        with self._connection() as connection:
            return stored_base(connection)

    def stored_orders(self) -> list[Order]:
        with self._connection() as connection:
            return stored_orders(connection)

    def node_name(self, cluster: str) -> str:
        """Return the name of the node that owns the log. Raises DataDirectoryError if the cluster name differs."""
        with self._connection() as connection:
            return schema.read_meta(connection, self._path, cluster=cluster).get("node", "")

    def check_owner(self, *, cluster: str, node: str) -> None:
        """Raise DataDirectoryError unless the log belongs to the given cluster and node."""
        with self._connection() as connection:
            schema.check_meta(connection, self._path, cluster=cluster, node=node)

    def size_and_state(self) -> tuple[int, StoredState]:
        """Atomically read the log size and node state. Raises PromiseLostError if the state is corrupt."""
        with self._connection() as connection:
            state = intact_state(connection)
        return state.size, state

    def commit_size(self) -> int:
        """Return the stored commit size. Raises PromiseLostError if the state is corrupt."""
        with self._connection() as connection:
            return intact_state(connection).commit_size

    def size(self) -> int:
        """Return the log size, including any corrupt records."""
        with self._connection() as connection:
            state = stored_state(connection)
            return state.size if state.intact else log_end(connection).size

    def read(
        self,
        from_offset: int,
        *,
        max_bytes: int,
        until_offset: int = MAX_INT64,
        since_ms: int = 0,
        until_ms: int = MAX_INT64,
    ) -> list[Batch]:
        batches: list[Batch] = []
        remaining_bytes = max_bytes
        offset = from_offset
        times = range(since_ms, until_ms)
        with self.snapshot() as connection, _stop_at_corruption(batches):
            base_unless_expired(connection, needed_offset=from_offset)  # only to raise OffsetExpired
            # Seek to the next matching batch, then read sequentially for as long as batches match.
            while first := _find_batch(connection, offset, until_offset, times):
                with closing(records_by_batch(connection, first.first_offset, until=until_offset)) as stored:
                    for head, block in stored:
                        if head.time_ms not in times:
                            break
                        check_authorized(block, self.accepted_orders)
                        batches.append(with_body(head, block.records()))
                        offset = head.end
                        remaining_bytes -= len(batches[-1].body)
                        if remaining_bytes <= 0 or offset >= until_offset:
                            return batches
        return batches

    def verified_batches(self, from_offset: int, *, max_bytes: int, until_offset: int = MAX_INT64) -> list[Batch]:
        batches: list[Batch] = []
        remaining_bytes = max_bytes
        with _stop_at_corruption(batches), closing(self._verified(range(from_offset, until_offset))) as verified:
            for head, records in verified:
                batches.append(with_body(head, records))
                remaining_bytes -= len(batches[-1].body)
                if remaining_bytes <= 0:
                    break
        return batches

    def check_unedited(self, offsets: range) -> None:
        try:
            for _ in self._verified(offsets):
                pass
        except RootMismatchError:
            raise
        except (CorruptionError, OffsetExpired):
            return  # reported by any read that needs these records

    def _verified(self, offsets: range) -> Generator[tuple[Batch, Records], None, None]:
        """Check each batch in ``offsets`` against its signed root, and yield its metadata and records."""
        cache = self._leaf_hashes  # must precede the snapshot; see with_tree()
        with self.snapshot() as connection:
            base_unless_expired(connection, needed_offset=offsets.start)  # only to raise OffsetExpired
            first = _head_at(connection, offsets.start, offsets.stop)
            if first is None:
                return
            tree = self._resumed_tree(connection, first.first_offset)
            try:
                if tree is None:
                    tree = _tree_before(connection, first, cache)
                with closing(records_by_batch(connection, offsets.start, until=offsets.stop)) as stored:
                    for head, block in stored:
                        check_authorized(block, self.accepted_orders)
                        records = block.records()
                        if tree is not None:
                            append_checked(tree, head, records)
                        yield head, records
            except RootMismatchError as error:
                # Remember only committed batches, because uncommitted ones can be replaced without a repair.
                if error.offsets and error.offsets.stop <= intact_state(connection).commit_size:
                    self._edited.add(error.offsets)
                raise
            finally:
                if tree is not None:
                    self._read_ends.append(tree)

    def _resumed_tree(self, connection: sqlite3.Connection, size: int) -> Tree | None:
        """Return the tree of an earlier read that stopped at the uncommitted offset ``size``, if it is still valid.

        The leaf hash cache omits uncommitted records. While a majority lags, each read for a worker would therefore
        rehash the whole backlog, and a burst of large posts would slow commits until other posts time out.
        """
        with suppress(CorruptionError, sqlite3.DatabaseError):  # _tree_before() handles these
            for tree in self._read_ends.copy():  # another thread may add one
                is_needed = tree.size == size and size > intact_state(connection).commit_size
                if is_needed and tree.root() == log_end(connection, size).root:
                    return tree.copy()
        return None

    def _reject_edited(self, block: EncodedBlock) -> None:
        """Raise CorruptionError if the block is known to be tampered with, or was erased without an order."""
        if ERASED_SALT in block.salts:
            with parsing_block(block.first_offset):
                check_authorized(block.decode(), self.accepted_orders)
        for offsets in self._edited.copy():  # another thread may add one
            if offsets.start < block.end and block.first_offset < offsets.stop:
                raise edited_batch(offsets)

    def find_batch(
        self, from_offset: int, *, until_offset: int = MAX_INT64, since_ms: int = 0, until_ms: int = MAX_INT64
    ) -> Batch | None:
        with self.snapshot() as connection:
            base_unless_expired(connection, needed_offset=from_offset)  # only to raise OffsetExpired
            return _find_batch(connection, from_offset, until_offset, range(since_ms, until_ms))

    def offsets_during(self, offsets: range, *, times: range) -> range:
        with self.snapshot() as connection:
            check_kept(offsets.start, stored_start_offset(connection))
            if offsets.stop > intact_state(connection).size:
                return offsets
            return offsets_within(connection, offsets, times)

    def blocks(self, ranges: Iterable[range], *, max_bytes: int) -> list[EncodedBlock]:
        blocks: list[EncodedBlock] = []
        remaining_bytes = max_bytes
        with self.snapshot() as connection, _stop_at_corruption(blocks):
            begin = stored_start_offset(connection)
            size = intact_state(connection).size
            for offsets in ranges:
                check_kept(offsets.start, begin)
                with closing(blocks_from(connection, offsets.start, min(offsets.stop, size))) as stored:
                    for block in stored:
                        part = _cut_to(block, offsets)
                        self._reject_edited(part)
                        blocks.append(part)
                        remaining_bytes -= len(blocks[-1].content)
                        if remaining_bytes <= 0:
                            return blocks
                if offsets.stop > size:
                    break
        return blocks

    def records(self, offsets: Sequence[int]) -> Iterator[StoredRecord]:
        return records_from_blocks(self, offsets)

    def _waiting_entries(self, connection: sqlite3.Connection) -> WaitingEntries:
        """Load the unflushed ID index entries. The writable subclass overrides this to return its cached entries."""
        return WaitingEntries(connection, begin=stored_start_offset(connection), size=intact_state(connection).size)

    @contextmanager
    def _looking_up(self, start: Callable[[WaitingEntries], L]) -> Iterator[tuple[sqlite3.Connection, L]]:
        """Search the ID index, first in memory and then on disk. The read transaction stays open for the caller."""
        with self.snapshot() as connection:
            with self._lookup_lock:
                lookup = start(self._waiting_entries(connection))
                begin = stored_start_offset(connection)  # the first read establishes the snapshot
            lookup.fetch(connection, begin=begin)
            yield connection, lookup

    def find_ids(self, ids: Sequence[str]) -> dict[str, int]:
        with self._looking_up(partial(FilteredLookup, ids=ids)) as (connection, lookup):
            return confirmed_ids(connection, lookup, ids)

    def offsets_with_key(self, key: str, *, limit: int, streams: Streams = ALL_STREAMS) -> list[int]:
        invariant(limit <= MAX_KEY_OFFSETS, f"limit {limit} exceeds the ID index's per-key limit")
        return sorted(set[int]().union(*self.offsets_with_names(names_for(key, streams))))[:limit]

    def offsets_with_names(self, names: Sequence[str]) -> list[list[int]]:
        with self._looking_up(lambda waiting: lookup_of(waiting, names)) as (_, lookup):
            offsets = {index: sorted(lookup.key_offsets(index)) for index in lookup.matching()}
        return [offsets.get(index, []) for index in range(len(names))]

    def last_id(self, start: str, stop: str, *, size: int) -> tuple[str, int] | None:
        with self.snapshot() as connection:
            return reserved.last(connection, start, stop, begin=stored_start_offset(connection), size=size)

    def root_at(self, size: int) -> bytes:
        return self.with_tree(size, lambda hashes: root_at(hashes, size))

    def with_tree(self, size: int, use: Callable[[Hashes], T]) -> T:
        # Get the cache before opening the snapshot. Otherwise, hashes read from a pre-repair snapshot could end up in
        # the new cache that the repair creates.
        cache = self._leaf_hashes
        with self.snapshot() as connection:
            state = intact_state(connection)
            invariant(0 <= size <= state.size, f"no root at size {size}: the log has {state.size} records")
            base_unless_expired(connection, needed_offset=size)  # only to raise OffsetExpired
            return use(tree_hashes(connection, state, cache))

    def close(self) -> None:
        """Close idle connections immediately, and busy ones as soon as they are released."""
        self._closed = True
        self._close_idle()

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()
