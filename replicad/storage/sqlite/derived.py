"""Compare the indexes and the tree's tiles, which are derived from the log, with verified batches."""

from __future__ import annotations

import json
import sqlite3
from contextlib import suppress

from replicad.errors import DamagedError
from replicad.log.batch import Append, Batch, Tile
from replicad.log.tree import HASH_BYTES, TILE_HEIGHT, TILE_WIDTH
from replicad.storage.sqlite.reader import stored_tile
from replicad.storage.store import Corruption

_TILE_BYTES = TILE_WIDTH * HASH_BYTES

_WRONG_ID = """SELECT wanted.key, wanted.value, ids."offset" FROM json_each(?) AS wanted
LEFT JOIN ids ON ids.id = wanted.value WHERE ids."offset" IS NOT wanted.key + ? ORDER BY wanted.key LIMIT 1"""

_IN_TIME = "SELECT 1 FROM batches INDEXED BY batches_by_time WHERE time_ms = ? AND first_offset = ?"


def find_entry_damage(connection: sqlite3.Connection, append: Append, *, ids_from: int) -> Corruption | None:
    """Check the batch's ids in the index and its hashes in the tiles. Return the first one that is missing or wrong.

    ``ids_from`` is the result of :func:`replicad.storage.sqlite.reader.id_bound`.
    """
    first = append.batch.first_offset
    row = connection.execute(_WRONG_ID, (json.dumps(list(append.ids)), first)).fetchone() if first >= ids_from else None
    if row is None:
        return next(filter(None, (find_tile_damage(connection, tile, may_grow=True) for tile in append.tiles)), None)
    index, message_id, indexed = row
    where = "is missing in the index of ids" if indexed is None else f"is indexed at offset {indexed}"
    return Corruption(first + index, f"id {message_id!r} {where}")


def find_time_index_damage(connection: sqlite3.Connection, batch: Batch) -> Corruption | None:
    """Check that the index by time has the batch."""
    if connection.execute(_IN_TIME, (batch.time_ms, batch.first_offset)).fetchone():
        return None
    return Corruption(batch.first_offset, "the batch is missing in the index by time")


def repaired_tiles(connection: sqlite3.Connection, append: Append) -> list[Tile]:
    """Return the batch's tiles, each followed by the stored hashes that later batches have added."""
    tiles = []
    for tile in append.tiles:
        stored = None
        with suppress(DamagedError):
            stored = stored_tile(connection, tile.level, tile.index)
        tiles.append(Tile(tile.level, tile.index, tile.hashes + (stored or b"")[len(tile.hashes) : _TILE_BYTES]))
    return tiles


def find_tile_damage(connection: sqlite3.Connection, tile: Tile, *, may_grow: bool = False) -> Corruption | None:
    """Compare a tile with the stored one. ``may_grow`` accepts hashes that later batches have added to it."""
    stored = stored_tile(connection, tile.level, tile.index)
    if stored == tile.hashes or (may_grow and stored and len(stored) <= _TILE_BYTES and stored.startswith(tile.hashes)):
        return None
    what = "is missing" if stored is None else "does not match the log"
    # The first record under the first hash that differs.
    differs = next((at for at, (a, b) in enumerate(zip(stored or b"", tile.hashes, strict=False)) if a != b), 0)
    offset = (tile.index * TILE_WIDTH + differs // HASH_BYTES) << (TILE_HEIGHT * tile.level)
    return Corruption(offset, f"tile ({tile.level}, {tile.index}) {what}")
