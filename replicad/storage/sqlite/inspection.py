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
from pathlib import Path

from replicad.errors import DamagedError
from replicad.log.base import Base
from replicad.log.batch import Append, Batch, Tile
from replicad.log.limits import MAX_INT64
from replicad.log.state import Membership
from replicad.log.tree import Hashes
from replicad.storage.sqlite import database, id_index, schema
from replicad.storage.sqlite.batches import has_valid_ranges, stored_batches
from replicad.storage.sqlite.derived import find_entry_damage, find_tile_damage
from replicad.storage.sqlite.state import StoredState, stored_base, stored_state
from replicad.storage.sqlite.tree import tree_hashes
from replicad.storage.tiles import partial_tiles

# The ids up to offset :last, without those that need not be complete. A negative offset is included: it is surplus.
_COMPARED_IDS = 'FROM ids WHERE "offset" <= :last AND "offset" NOT BETWEEN 0 AND :first - 1'
_COUNT_IDS = f"SELECT count(*) {_COMPARED_IDS}"
_SURPLUS_ID = f"""SELECT "offset" {_COMPARED_IDS}
GROUP BY "offset" HAVING "offset" < 0 OR "offset" >= :size OR count(*) > 1 LIMIT 1"""

_COUNT_DROPPED_TILES = 'SELECT count(*) FROM tiles WHERE level = ? AND "index" >= 0 AND "index" < ?'
_COUNT_KEPT_BATCHES = "SELECT count(*) FROM batches WHERE first_offset NOT BETWEEN 0 AND ? - 1"


class InvalidLogError(Exception):
    """Ends a verification, which turns it into a report. It never leaves :mod:`replicad.storage`."""

    def __init__(self, offset: int | None, reason: str, *, unknown_key: bool = False) -> None:
        super().__init__(reason)
        self.offset = offset  # of the first invalid record; None if the error concerns no record
        self.unknown_key = unknown_key  # a signature matches none of the keys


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
        self.state = StoredState(promised_epoch=0, promised_to="", commit_size=0, membership=Membership())
        self.base: Base | None = None
        self.begin = 0
        self._ids_from = 0  # the offset from which on all ids must be in the index
        self._last_tiles: dict[int, Tile] = {}  # by level: the newest tile that the verified batches give

    def start(self) -> None:
        """Check the schema, and read the state and the base."""
        schema.check_schema(self._connection)
        if self._meta_keys - {schema.CHECKPOINT_KEY} != schema.META_KEYS:
            raise InvalidLogError(None, f"meta has the rows {sorted(self._meta_keys)}, not {sorted(schema.META_KEYS)}")
        self._connection.execute("BEGIN")  # all statements see the same state of the log
        try:
            state = stored_state(self._connection)
            self.base = stored_base(self._connection)
        except DamagedError as exc:
            raise InvalidLogError(None, str(exc)) from exc
        self.state = state
        self._ids_from = id_index.complete_from(self._connection)
        if self.base:
            self.begin = self.base.begin
            self._last_tiles = {tile.level: tile for tile in self.base.tiles()}

    def batches(self) -> Iterator[Batch]:
        """Yield the kept batches, for the caller to verify.

        A wrong checksum is raised only when the caller asks for the next batch: its own checks can name the record.
        """
        offset = self.begin
        for batch, intact in stored_batches(self._connection, self.begin):
            if not has_valid_ranges(batch):
                raise InvalidLogError(offset, f"the batch at offset {batch.first_offset} has invalid numbers")
            yield batch
            if not intact:
                raise InvalidLogError(batch.first_offset, f"the batch at {batch.first_offset} has a wrong checksum")
            offset = batch.end

    def check_entries(self, append: Append) -> None:
        """Check that the index of ids and the tiles have the next verified batch."""
        if damage := find_entry_damage(self._connection, append, ids_from=self._ids_from):
            raise InvalidLogError(damage.offset, damage.reason)
        for tile in append.tiles:
            self._last_tiles[tile.level] = tile

    def check_surplus_tiles(self, size: int) -> None:
        """After the last batch, check that no tile has more hashes than the log, and that there are no other tiles."""
        for tile in self._last_tiles.values():
            if damage := find_tile_damage(self._connection, tile):
                raise InvalidLogError(damage.offset, damage.reason)
        # Each level must have the tiles from the one with the begin to the last. Older ones may still await deletion.
        first_kept = {level: index for level, index, _length in partial_tiles(self.begin)}
        expected = sum(tile.index + 1 - first_kept.get(tile.level, 0) for tile in self._last_tiles.values())
        (tiles,) = self._connection.execute("SELECT count(*) FROM tiles").fetchone()
        for level, index in first_kept.items():
            (dropped,) = self._connection.execute(_COUNT_DROPPED_TILES, (level, index)).fetchone()
            tiles -= dropped
        if tiles != expected:
            raise InvalidLogError(size, f"there are {tiles} tiles, but the log has {expected}")

    def check_surplus_ids(self, size: int, *, last_offset: int = MAX_INT64) -> None:
        """Check that up to ``last_offset``, the index has only the ids of the ``size`` verified records."""
        bounds = {"last": last_offset, "first": self._ids_from, "size": size}
        (count,) = self._connection.execute(_COUNT_IDS, bounds).fetchone()
        if count == max(0, size - self._ids_from):
            return
        row = self._connection.execute(_SURPLUS_ID, bounds).fetchone()
        offset = row[0] if row else None
        raise InvalidLogError(offset, f"the index of ids has an id at offset {offset} that no record has")

    def check_surplus_batches(self, verified: int) -> None:
        """Check that the table has only as many batches as were verified."""
        (rows,) = self._connection.execute(_COUNT_KEPT_BATCHES, (self.begin,)).fetchone()
        if rows != verified:
            raise InvalidLogError(None, f"there are {rows} batches, but the log consists of {verified}")

    def check_structure(self) -> None:
        """Let SQLite check its pages, and the index by time."""
        (damage,) = self._connection.execute("PRAGMA integrity_check(1)").fetchone()
        if damage != "ok":
            raise InvalidLogError(None, f"the database file is damaged: {damage}")

    def tree_hashes(self, size: int) -> Hashes:
        """Return the hashes of the stored tree, once all ``size`` records are verified."""
        return tree_hashes(self._connection, size)
