"""The schema-specific part of log verification. :mod:`replicad.storage.verify` checks the batches themselves.

Indexes and tiles are derived from the batches and are not signed, so they must match the batches exactly. We check that
each verified batch has its entries, then count rows at the end to rule out extra ones. Rows below the start offset are
ignored because they may not have been swept yet.
"""

from __future__ import annotations

import sqlite3
from array import array
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path

from replicad.errors import CorruptionError, IdIndexCorruptionError, PromiseLostError
from replicad.log.base import Base
from replicad.log.batch import Append, Batch, Tile
from replicad.log.block import BLOCK_RECORDS, next_border
from replicad.log.erasure import Order
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Hashes
from replicad.progress import Progress, ReportProgress
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.batches import batches_from
from replicad.storage.sqlite.blocks import blocks_from
from replicad.storage.sqlite.derived import expected_tiles, find_entry_corruption, find_tile_corruption
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.ids.duplicates import DuplicateCheck, check_steps
from replicad.storage.sqlite.ids.entries import are_in_order
from replicad.storage.sqlite.ids.lookup import IndexCheck
from replicad.storage.sqlite.ids.repair import bucket_ranges
from replicad.storage.sqlite.ids.waiting import WaitingEntries
from replicad.storage.sqlite.orders import stored_orders
from replicad.storage.sqlite.state import NEW_STATE, intact_state, stored_base, stored_state
from replicad.storage.sqlite.tree import LeafHashCache, tree_hashes
from replicad.storage.store import Corruption
from replicad.storage.tiles import partial_tiles

# Indexed offsets up to :last, skipping the range where the index may be incomplete. Negative offsets are included so
# that they are reported as orphans.
_INDEXED_OFFSETS = """SELECT "offset" FROM {table} WHERE "offset" <= :last AND "offset" NOT BETWEEN 0 AND :first - 1
ORDER BY "offset" """
_INDEXED_BETWEEN = 'SELECT id, "offset" FROM {table} WHERE "offset" BETWEEN ? AND ?'
_SURPLUS_BLOCK = "SELECT first_offset FROM blocks WHERE first_offset < 0 OR first_offset > ?"
_LOOKUP_BYTES = 256 << 10  # batch data to accumulate before looking up its IDs in bulk

_COUNT_EXPIRED_TILES = 'SELECT count(*) FROM tiles WHERE level = ? AND "index" >= 0 AND "index" < ?'
_COUNT_KEPT_BATCHES = "SELECT count(*) FROM batches WHERE first_offset NOT BETWEEN 0 AND ? - 1"


class InvalidLogError(Exception):
    """Aborts verification and is converted into a report. Never propagates outside :mod:`replicad.storage`."""

    def __init__(self, offset: int | None, reason: str, *, unknown_key: bool = False) -> None:
        super().__init__(reason)
        self.offset = offset  # first invalid batch, block or entry; None if no particular record is affected
        self.unknown_key = unknown_key  # a signature matches none of the keys


def _surplus_id(offset: int) -> InvalidLogError:
    return InvalidLogError(offset, f"the ID index entry for offset {offset} does not match any record")


@contextmanager
def inspecting(path: Path, *, cluster: str) -> Iterator[Inspection]:
    """Open a database read-only. Raises DataDirectoryError if it is not this cluster's log, or StorageError."""
    with database.open_read_only(path) as connection:
        yield Inspection(connection, schema.read_meta(connection, path, cluster=cluster))


class Inspection:
    """A single verification pass over a database. Call :meth:`start` first. Failed checks raise InvalidLogError.

    SQLite errors propagate unchanged, so wrap calls in :func:`replicad.storage.errors.translated`.
    """

    def __init__(self, connection: sqlite3.Connection, meta: dict[str, str]) -> None:
        self._connection = connection
        self._meta_keys = set(meta)
        self._version = int(meta["schema_version"])
        self.node = meta.get("node", "")
        self.note = meta.get(schema.CHECKPOINT_KEY)  # a backup's embedded checkpoint, if any
        # Set by start(). If it fails, the report uses these defaults.
        self.state = NEW_STATE
        self.base: Base | None = None
        self.begin = 0
        self._ids_from = 0  # all IDs from this offset onward must be indexed
        self._last_tiles: dict[int, Tile] = {}  # latest tile at each level, computed from the verified batches
        self._leaf_tiles = 0  # number of stored level 0 tiles accounted for so far
        self._reserved_offsets = array("q")  # offsets that the `ids` table must contain
        self._older_reserved: set[tuple[str, int]] = set()  # additional rows that it may contain
        self._unchecked: list[Append] = []  # verified batches whose IDs have not been looked up yet
        self._unchecked_bytes = 0

    def orders(self) -> list[Order]:
        """Return the stored erasure orders, whose signatures the caller must verify."""
        return stored_orders(self._connection)

    def start(self) -> None:
        """Check the schema and load the state and log base."""
        schema.check_schema(self._connection)
        has_orders = self._connection.execute("SELECT 1 FROM sqlite_schema WHERE name = 'orders'").fetchone()
        if bool(has_orders) != (self._version == schema.ORDERS_SCHEMA_VERSION):
            raise InvalidLogError(None, f"the tables do not match schema version {self._version}")
        if self._meta_keys - {schema.CHECKPOINT_KEY} != schema.META_KEYS:
            raise InvalidLogError(
                None, f"table `meta` contains the keys {sorted(self._meta_keys)}, expected {sorted(schema.META_KEYS)}"
            )
        self._connection.execute("BEGIN")  # read from a consistent snapshot
        try:
            state = stored_state(self._connection)
            self.base = stored_base(self._connection)
        except CorruptionError as exc:
            raise InvalidLogError(None, str(exc)) from exc
        self.state = state
        self._ids_from = reserved.complete_from(self._connection)
        if self.base:
            self.begin = self.base.begin
            self._last_tiles = {tile.level: tile for tile in self.base.tiles() if tile.level > 0}

    def batches(self) -> Iterator[Batch]:
        """Yield the retained batches for the caller to verify."""
        try:
            yield from batches_from(self._connection, self.begin)
        except PromiseLostError:
            return  # raised only after the last batch; the caller's state check reports the details
        except CorruptionError as exc:
            raise InvalidLogError(exc.offset, str(exc)) from exc

    def check_entries(self, append: Append) -> None:
        """Check the index entries and tiles for the next verified batch."""
        if corruption := find_entry_corruption(self._connection, append, begin=self.begin, ids_from=self._ids_from):
            raise InvalidLogError(corruption.offset, corruption.reason)
        for tile in expected_tiles(self._connection, append):
            if tile.level == 0:
                self._leaf_tiles += 1
            else:
                self._last_tiles[tile.level] = tile
        if append.batch.first_offset >= self._ids_from:
            self._reserved_offsets.extend(reserved.reserved_in([append]).values())
        else:
            self._older_reserved.update(reserved.reserved_in([append]).items())
        # The master skips the duplicate lookup for any ID above greatest_id.
        if self.state.intact and reserved.greatest_posted([append]) > self.state.greatest_id:
            raise InvalidLogError(
                append.batch.first_offset, "the batch contains an ID that sorts after the stored greatest_id"
            )
        self._unchecked.append(append)
        self._unchecked_bytes += len(append.batch.body)
        if self._unchecked_bytes >= _LOOKUP_BYTES:
            self._look_up_ids()

    @cached_property
    def _waiting(self) -> WaitingEntries | CorruptionError:
        """The in-memory ID index entries that a node would load at startup, or the error raised while loading them."""
        try:
            return WaitingEntries(self._connection, begin=self.begin, size=intact_state(self._connection).size)
        except CorruptionError as exc:
            return exc

    def _look_up_ids(self) -> None:
        """Check that all IDs accumulated since the last call are indexed."""
        appends = self._unchecked
        self._unchecked = []
        self._unchecked_bytes = 0
        # Defer reporting corruption at the end of the log, so that the report shows how many records are valid.
        if not appends or isinstance(self._waiting, CorruptionError):
            return
        check = IndexCheck(self._waiting, appends)
        try:
            check.fetch(self._connection, begin=self.begin)
        except IdIndexCorruptionError:
            return  # check_buckets() reports it
        if first := min(check.missing(), key=lambda fault: fault.offset, default=None):
            raise InvalidLogError(first.offset, first.reason)

    def check_buckets(self, progress: ReportProgress) -> None:
        """Finish checking the ID index after the last batch."""
        if isinstance(self._waiting, CorruptionError):
            raise InvalidLogError(self._waiting.offset, str(self._waiting))
        self._look_up_ids()
        buckets = self._waiting.buckets
        schedule = buckets.schedule
        size = self.state.size
        # Reordered entries do not hide any IDs yet, but would cause a later flush to prune the wrong ones.
        for numbers in bucket_ranges(buckets):
            progress(Progress("checking the indexes", numbers.stop, schedule.buckets, unit=""))
            flushes = schedule.required_rows(numbers, begin=self.begin, size=size)
            for row, entries in buckets.fetch(self._connection, flushes).items():
                offsets = range(schedule.first_flush(row) - schedule.round_records, flushes[row])
                if entries is None or not are_in_order(entries, offsets):
                    raise InvalidLogError(None, str(IdIndexCorruptionError(row)))
        for bucket, waiting in enumerate(self._waiting.by_bucket):
            if waiting and not are_in_order(waiting, range(schedule.last_flush(bucket, size), size)):
                raise InvalidLogError(None, "the ID index journal does not match the log")
        if first := min(self._duplicates(self._waiting, progress), key=lambda fault: fault.offset, default=None):
            raise InvalidLogError(first.offset, first.reason)

    def _duplicates(self, waiting: WaitingEntries, progress: ReportProgress) -> Iterator[Corruption]:
        for numbers in check_steps(self.state.size - self.begin):
            progress(Progress("checking for duplicate IDs", numbers.stop, waiting.buckets.schedule.buckets, unit=""))
            check = DuplicateCheck(waiting, numbers)
            check.fetch(self._connection, begin=self.begin)
            yield from check.duplicates(self._connection, unique_from=self._ids_from)

    def check_surplus_blocks(self, size: int) -> None:
        """Check that no block extends past the last verified record.

        Only the end of the log needs checking, because overlapping blocks elsewhere are detected while the records are
        read.
        """
        last_offset = -1  # first offset of the last legitimate block
        if size:
            # Read sequentially, as verification did. A direct lookup could find a forged block inside the last one.
            last_border = next_border(size - 1) - BLOCK_RECORDS
            *_, last = blocks_from(self._connection, max(self.begin, last_border), size)
            if last.end != size:
                raise InvalidLogError(size, "the last block contains records that do not belong to any batch")
            last_offset = last.first_offset
        if row := self._connection.execute(_SURPLUS_BLOCK, (last_offset,)).fetchone():
            raise InvalidLogError(None, f"the block at offset {row[0]} does not belong to any batch")

    def check_surplus_tiles(self, size: int) -> None:
        """After the last batch, check that there are no extra tiles and no extra hashes within a tile."""
        for tile in self._last_tiles.values():
            if corruption := find_tile_corruption(self._connection, tile):
                raise InvalidLogError(corruption.offset, corruption.reason)
        # Each level must be complete from the tile containing the start offset. Older tiles may not be swept yet.
        first_kept = {level: index for level, index, _length in partial_tiles(self.begin)}
        expected = sum(tile.index + 1 - first_kept.get(tile.level, 0) for tile in self._last_tiles.values())
        expected += self._leaf_tiles
        (tiles,) = self._connection.execute("SELECT count(*) FROM tiles").fetchone()
        for level, index in first_kept.items():
            (expired,) = self._connection.execute(_COUNT_EXPIRED_TILES, (level, index)).fetchone()
            tiles -= expired
        if tiles != expected:
            raise InvalidLogError(size, f"found {tiles} Merkle tree tiles, expected {expected}")

    def check_surplus_ids(self, *, last_offset: int = MAX_INT64) -> None:
        """Check that every reserved ID indexed at or below ``last_offset`` belongs to a verified record."""
        bounds = {"last": last_offset, "first": self._ids_from}
        for table in reserved.TABLES:
            older = (self.begin, min(last_offset, self._ids_from - 1))
            for record_id, offset in self._connection.execute(_INDEXED_BETWEEN.format(table=table), older):
                if (record_id, offset) not in self._older_reserved:
                    raise _surplus_id(offset)
            expected = iter(self._reserved_offsets)
            for (offset,) in self._connection.execute(_INDEXED_OFFSETS.format(table=table), bounds):
                if offset != next(expected, None):
                    raise _surplus_id(offset)

    def check_surplus_batches(self, verified: int) -> None:
        """Check that the number of stored batches equals the number verified."""
        (rows,) = self._connection.execute(_COUNT_KEPT_BATCHES, (self.begin,)).fetchone()
        if rows != verified:
            raise InvalidLogError(None, f"found {rows} batches, expected {verified}")

    def check_structure(self) -> None:
        """Run SQLite's integrity check."""
        (corruption,) = self._connection.execute("PRAGMA integrity_check(1)").fetchone()
        if corruption != "ok":
            raise InvalidLogError(None, f"the database file is corrupt: {corruption}")

    def tree_hashes(self, size: int) -> Hashes:
        """Return a hash lookup function for the stored tree. All ``size`` records must have been verified."""
        return tree_hashes(self._connection, self.state._replace(size=size), LeafHashCache())
