"""The part of a verification that knows the tables. :mod:`replicad.storage.verify` checks the batches themselves.

The indexes and tiles are derived from the batches, and no signature covers them. So they must match exactly: each
verified batch must have its entries, and at the end, counts show that there are no other rows. Rows of dropped records
are ignored, because the node may not have deleted all of them yet.

A *tile* has up to 256 neighboring hashes of the log's Merkle tree. Retention drops old records. The *begin* is the
oldest offset that is kept, and the *base* has the hashes that stand for the records below it. An *Append* is a batch
with the ids and tree hashes that a store writes with it.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path

from replicad.errors import CorruptionError, IdIndexCorruptionError, PromiseLostError
from replicad.log.base import Base
from replicad.log.batch import Append, Batch, Tile
from replicad.log.block import BLOCK_RECORDS, next_border
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Hashes
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.batches import batches_from
from replicad.storage.sqlite.blocks import blocks_from
from replicad.storage.sqlite.derived import expected_tiles, find_entry_corruption, find_tile_corruption
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.ids.entries import are_in_order
from replicad.storage.sqlite.ids.lookup import IndexCheck
from replicad.storage.sqlite.ids.repair import bucket_ranges
from replicad.storage.sqlite.ids.waiting import WaitingEntries
from replicad.storage.sqlite.state import NEW_STATE, intact_state, stored_base, stored_state
from replicad.storage.sqlite.tree import LeafHashCache, tree_hashes
from replicad.storage.tiles import partial_tiles

# The ids up to offset :last, without those that need not be complete. A negative offset is included: it is surplus.
_INDEXED_OFFSETS = """SELECT "offset" FROM {table} WHERE "offset" <= :last AND "offset" NOT BETWEEN 0 AND :first - 1
ORDER BY "offset" """
_INDEXED_BETWEEN = 'SELECT id, "offset" FROM {table} WHERE "offset" BETWEEN ? AND ?'
_SURPLUS_BLOCK = "SELECT first_offset FROM blocks WHERE first_offset < 0 OR first_offset > ?"
_LOOKUP_BYTES = 256 << 10  # the ids of so many bytes of batches are looked up together

_COUNT_DROPPED_TILES = 'SELECT count(*) FROM tiles WHERE level = ? AND "index" >= 0 AND "index" < ?'
_COUNT_KEPT_BATCHES = "SELECT count(*) FROM batches WHERE first_offset NOT BETWEEN 0 AND ? - 1"


class InvalidLogError(Exception):
    """Ends a verification, which turns it into a report. It never leaves :mod:`replicad.storage`."""

    def __init__(self, offset: int | None, reason: str, *, unknown_key: bool = False) -> None:
        super().__init__(reason)
        self.offset = offset  # of the first invalid batch, block or entry; None if the error concerns no record
        self.unknown_key = unknown_key  # a signature matches none of the keys


def _surplus_id(offset: int) -> InvalidLogError:
    return InvalidLogError(offset, f"the index of ids has an id at offset {offset} that no record has")


@contextmanager
def inspecting(path: Path, *, cluster: str) -> Iterator[Inspection]:
    """Open a database without changing it. Raises DataDirectoryError if it is no log of this cluster; StorageError."""
    with database.open_read_only(path) as connection:
        yield Inspection(connection, schema.read_meta(connection, path, cluster=cluster))


class Inspection:
    """One pass over a database. Call :meth:`start` first. Each check raises InvalidLogError.

    Errors of SQLite are not translated, so the caller needs :func:`replicad.storage.errors.translated`.
    """

    def __init__(self, connection: sqlite3.Connection, meta: dict[str, str]) -> None:
        self._connection = connection
        self._meta_keys = set(meta)
        self.node = meta.get("node", "")
        self.note = meta.get(schema.CHECKPOINT_KEY)  # the signed note that a backup may have
        # start() reads the following. A report has these values if it fails.
        self.state = NEW_STATE
        self.base: Base | None = None
        self.begin = 0
        self._ids_from = 0  # the offset from which on all ids must be in the index
        self._last_tiles: dict[int, Tile] = {}  # by level: the newest tile that the verified batches give
        self._leaf_tiles = 0  # the number of tiles of level 0 that they give and that are stored
        self._reserved_offsets: list[int] = []  # of their records that the table `ids` must have
        self._older_reserved: set[tuple[str, int]] = set()  # the rows that it may have besides
        self._unchecked: list[Append] = []  # verified batches whose ids were not looked up yet
        self._unchecked_bytes = 0

    def start(self) -> None:
        """Check the schema, and read the state and the base."""
        schema.check_schema(self._connection)
        if self._meta_keys - {schema.CHECKPOINT_KEY} != schema.META_KEYS:
            raise InvalidLogError(None, f"meta has the rows {sorted(self._meta_keys)}, not {sorted(schema.META_KEYS)}")
        self._connection.execute("BEGIN")  # all statements see the same state of the log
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
        """Yield the kept batches, for the caller to verify."""
        try:
            yield from batches_from(self._connection, self.begin)
        except PromiseLostError:
            return  # raised after the last batch; the caller checks the state, and says what is wrong with it
        except CorruptionError as exc:
            raise InvalidLogError(exc.offset, str(exc)) from exc

    def check_entries(self, append: Append) -> None:
        """Check that the indexes and the tiles have the next verified batch."""
        if damage := find_entry_corruption(self._connection, append, begin=self.begin, ids_from=self._ids_from):
            raise InvalidLogError(damage.offset, damage.reason)
        for tile in expected_tiles(self._connection, append):
            if tile.level == 0:
                self._leaf_tiles += 1
            else:
                self._last_tiles[tile.level] = tile
        if append.batch.first_offset >= self._ids_from:
            self._reserved_offsets += reserved.reserved_in([append]).values()
        else:
            self._older_reserved.update(reserved.reserved_in([append]).items())
        # The master would take a greater id for a new one, without a look-up.
        if self.state.intact and reserved.greatest_posted([append]) > self.state.greatest_id:
            raise InvalidLogError(append.batch.first_offset, "the batch has a greater id than the stored state allows")
        self._unchecked.append(append)
        self._unchecked_bytes += len(append.batch.body)
        if self._unchecked_bytes >= _LOOKUP_BYTES:
            self._look_up_ids()

    @cached_property
    def _waiting(self) -> WaitingEntries | CorruptionError:
        """The part of the index of ids that a node would restore at its start, or why it could not."""
        try:
            return WaitingEntries(self._connection, begin=self.begin, size=intact_state(self._connection).size)
        except CorruptionError as exc:
            return exc

    def _look_up_ids(self) -> None:
        """Check that the index finds the ids of the batches since the last call, and that none is a duplicate."""
        appends = self._unchecked
        self._unchecked = []
        self._unchecked_bytes = 0
        # Damage at the end of the log is reported later, so that the report shows how many records are valid.
        if not appends or isinstance(self._waiting, CorruptionError):
            return
        check = IndexCheck(self._waiting, appends)
        try:
            check.fetch(self._connection, begin=self.begin)
        except IdIndexCorruptionError:
            return  # check_buckets() reports it
        faults = list(check.missing())
        faults += check.duplicates(self._connection, unique_from=self._ids_from)
        if faults:
            first = min(faults, key=lambda fault: fault.offset)
            raise InvalidLogError(first.offset, first.reason)

    def check_buckets(self) -> None:
        """After the last batch, finish the checks of the index of ids."""
        if isinstance(self._waiting, CorruptionError):
            raise InvalidLogError(self._waiting.offset, str(self._waiting))
        self._look_up_ids()
        buckets = self._waiting.buckets
        schedule = buckets.schedule
        size = self.state.size
        # A forged order hides no id now, but would make a later turn cut off the wrong entries.
        for numbers in bucket_ranges(buckets):
            turns = schedule.required_rows(numbers, begin=self.begin, size=size)
            for row, entries in buckets.fetch(self._connection, turns).items():
                offsets = range(schedule.first_turn(row) - schedule.round_records, turns[row])
                if entries is None or not are_in_order(entries, offsets):
                    raise InvalidLogError(None, str(IdIndexCorruptionError(row)))
        for bucket, waiting in enumerate(self._waiting.by_bucket):
            if waiting and not are_in_order(bytes(waiting), range(schedule.last_turn(bucket, size), size)):
                raise InvalidLogError(None, "the journal of the index of ids does not match the log")

    def check_surplus_blocks(self, size: int) -> None:
        """Check that the blocks end with the ``size`` verified records. Reading those has found earlier overlaps."""
        last_offset = -1  # at which the last block of these records begins
        if size:
            # Go there as the verification did. A look-up of the last offset could find a forged block inside that one.
            last_border = next_border(size - 1) - BLOCK_RECORDS
            *_, last = blocks_from(self._connection, max(self.begin, last_border), size)
            if last.end != size:
                raise InvalidLogError(size, "the last block has records that belong to no batch")
            last_offset = last.first_offset
        if row := self._connection.execute(_SURPLUS_BLOCK, (last_offset,)).fetchone():
            raise InvalidLogError(None, f"the block at offset {row[0]} belongs to no batch")

    def check_surplus_tiles(self, size: int) -> None:
        """After the last batch, check that no tile has more hashes than the log, and that there are no other tiles."""
        for tile in self._last_tiles.values():
            if damage := find_tile_corruption(self._connection, tile):
                raise InvalidLogError(damage.offset, damage.reason)
        # Each level must have the tiles from the one with the begin to the last. Older ones may still await deletion.
        first_kept = {level: index for level, index, _length in partial_tiles(self.begin)}
        expected = sum(tile.index + 1 - first_kept.get(tile.level, 0) for tile in self._last_tiles.values())
        expected += self._leaf_tiles
        (tiles,) = self._connection.execute("SELECT count(*) FROM tiles").fetchone()
        for level, index in first_kept.items():
            (dropped,) = self._connection.execute(_COUNT_DROPPED_TILES, (level, index)).fetchone()
            tiles -= dropped
        if tiles != expected:
            raise InvalidLogError(size, f"there are {tiles} tiles, but the log has {expected}")

    def check_surplus_ids(self, *, last_offset: int = MAX_INT64) -> None:
        """Check that up to ``last_offset``, the tables of reserved ids have only those of the verified records."""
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
        """Check that the table has only as many batches as were verified."""
        (rows,) = self._connection.execute(_COUNT_KEPT_BATCHES, (self.begin,)).fetchone()
        if rows != verified:
            raise InvalidLogError(None, f"there are {rows} batches, but the log consists of {verified}")

    def check_structure(self) -> None:
        """Let SQLite check its pages."""
        (damage,) = self._connection.execute("PRAGMA integrity_check(1)").fetchone()
        if damage != "ok":
            raise InvalidLogError(None, f"the database file is damaged: {damage}")

    def tree_hashes(self, size: int) -> Hashes:
        """Return the hashes of the stored tree, once all ``size`` records are verified."""
        return tree_hashes(self._connection, self.state._replace(size=size), LeafHashCache())
