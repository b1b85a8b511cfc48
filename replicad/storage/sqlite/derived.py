"""Compare the indexes and the tree's tiles, which are derived from the log, with verified batches.

A *tile* has up to 256 neighboring hashes of the log's Merkle tree. An *Append* is a batch with the ids and tree hashes
that a store writes with it. The regular check for damage (scrub.py) and ``verify`` need this, because no signature
covers these rows.
"""

from __future__ import annotations

import sqlite3
from dataclasses import replace

from replicad.log.batch import Append, Tile
from replicad.log.tree import HASH_BYTES, TILE_HEIGHT, TILE_WIDTH
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.times import find_time_corruption
from replicad.storage.sqlite.tree import TileRow, stored_row, tile_row, tiles_to_store
from replicad.storage.store import Corruption

_TILE_BYTES = TILE_WIDTH * HASH_BYTES
_OFFSET_OF_ID = 'SELECT "offset" FROM {table} WHERE id = ?'


def find_entry_corruption(
    connection: sqlite3.Connection, append: Append, *, begin: int, ids_from: int
) -> Corruption | None:
    """Check the batch's rows in the tables of reserved ids, tiles and times. Return the first missing or wrong one.

    ``ids_from`` is from :func:`replicad.storage.sqlite.ids.reserved.complete_from`.
    """
    if damage := _find_id_damage(connection, append, ids_from):
        return damage
    for tile in expected_tiles(connection, append):
        if damage := find_tile_corruption(connection, tile, may_grow=True):
            return damage
    return find_time_corruption(connection, append.batch, begin=begin)


def _find_id_damage(connection: sqlite3.Connection, append: Append, ids_from: int) -> Corruption | None:
    for record_id, offset in reserved.reserved_in([append]).items():
        first, copy = (
            connection.execute(_OFFSET_OF_ID.format(table=table), (record_id,)).fetchone() for table in reserved.TABLES
        )
        has_newer_record = first is not None and first == copy and isinstance(first[0], int) and first[0] > offset
        if has_newer_record and offset < ids_from:  # retention has allowed the id again
            continue
        for row in (first, copy):
            if row != (offset,):
                where = "is missing in the index of ids" if row is None else f"is indexed at offset {row[0]}"
                return Corruption(offset, f"the id {where}")
    return None


def expected_tiles(connection: sqlite3.Connection, append: Append) -> list[Tile]:
    """Return the batch's tiles that must be stored, and those that are nevertheless: proofs would use them."""
    query = 'SELECT 1 FROM tiles WHERE level = ? AND "index" = ?'
    required = tiles_to_store(append)
    return [
        tile
        for tile in append.tiles
        if tile in required or connection.execute(query, (tile.level, tile.index)).fetchone()
    ]


def repaired_tiles(connection: sqlite3.Connection, append: Append) -> list[TileRow]:
    """Return the batch's tiles, each followed by the stored hashes that later batches have added.

    A repair writes an old batch again. If a tile had 10 hashes after that batch and has 40 now, writing only the
    batch's version would lose 30. Those may be damaged too, so such a tile keeps its checksum, which is right again
    once all its hashes are.
    """
    rows = []
    for tile in expected_tiles(connection, append):
        stored = stored_row(connection, tile.level, tile.index)
        if stored and (later_hashes := stored.hashes[len(tile.hashes) : _TILE_BYTES]):
            rows.append(replace(stored, hashes=tile.hashes + later_hashes))
        else:
            rows.append(tile_row(tile))
    return rows


def find_tile_corruption(connection: sqlite3.Connection, tile: Tile, *, may_grow: bool = False) -> Corruption | None:
    """Compare a tile with the stored one. ``may_grow`` accepts hashes that later batches have added to it."""
    row = stored_row(connection, tile.level, tile.index)
    if row == tile_row(tile):
        return None
    stored = row.hashes if row else None
    if may_grow and stored and len(tile.hashes) < len(stored) <= _TILE_BYTES and stored.startswith(tile.hashes):
        return None
    what = "is missing" if stored is None else "does not match the log"
    # Report the first record under the first hash that differs.
    hash_index = tile.index * TILE_WIDTH + _first_difference(stored or b"", tile.hashes) // HASH_BYTES
    records_per_hash = 1 << (TILE_HEIGHT * tile.level)
    return Corruption(hash_index * records_per_hash, f"tile ({tile.level}, {tile.index}) {what}")


def _first_difference(stored: bytes, expected: bytes) -> int:
    """Return the index of the first byte that differs; 0 if only the lengths do."""
    for index in range(min(len(stored), len(expected))):
        if stored[index] != expected[index]:
            return index
    return 0
