"""Check derived data (indexes and tiles) against verified batches.

No signature covers these rows, so the scrub and ``verify`` must check them separately.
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
    """Check a batch's rows in the reserved ID index, tile table and time index, and return the first fault.

    ``ids_from`` is the result of :func:`replicad.storage.sqlite.ids.reserved.complete_from`.
    """
    if corruption := _find_id_corruption(connection, append, ids_from):
        return corruption
    for tile in expected_tiles(connection, append):
        if corruption := find_tile_corruption(connection, tile, may_grow=True):
            return corruption
    return find_time_corruption(connection, append.batch, begin=begin)


def _find_id_corruption(connection: sqlite3.Connection, append: Append, ids_from: int) -> Corruption | None:
    for record_id, offset in reserved.reserved_in([append]).items():
        first, copy = (
            connection.execute(_OFFSET_OF_ID.format(table=table), (record_id,)).fetchone() for table in reserved.TABLES
        )
        has_newer_record = first is not None and first == copy and isinstance(first[0], int) and first[0] > offset
        if has_newer_record and offset < ids_from:  # the ID was reused after the record expired
            continue
        for row in (first, copy):
            if row != (offset,):
                where = "is missing from the ID index" if row is None else f"is indexed at offset {row[0]}"
                return Corruption(offset, f"the record {where}")
    return None


def expected_tiles(connection: sqlite3.Connection, append: Append) -> list[Tile]:
    """Return the Merkle tree tiles to check for a batch.

    In addition to the required tiles, the result includes any optional tiles that are present in the database, because
    those are also used in proofs.
    """
    query = 'SELECT 1 FROM tiles WHERE level = ? AND "index" = ?'
    required = tiles_to_store(append)
    return [
        tile
        for tile in append.tiles
        if tile in required or connection.execute(query, (tile.level, tile.index)).fetchone()
    ]


def repaired_tiles(connection: sqlite3.Connection, append: Append) -> list[TileRow]:
    """Return the tile rows to write when repairing a batch, preserving the hashes added by later batches.

    For example, if a tile contained 10 hashes after this batch and now contains 40, only the first 10 are replaced.
    Because the other 30 may also be corrupt, the tile's checksum is not recomputed. The stored checksum will match
    again once every hash is correct.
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
    """Compare an expected Merkle tree tile with the stored tile.

    If ``may_grow`` is set, the stored tile may contain additional hashes from later batches.
    """
    row = stored_row(connection, tile.level, tile.index)
    if row == tile_row(tile):
        return None
    stored = row.hashes if row else None
    if may_grow and stored and len(tile.hashes) < len(stored) <= _TILE_BYTES and stored.startswith(tile.hashes):
        return None
    what = "is missing" if stored is None else "does not match the log"
    # Report the first record covered by the first mismatched hash.
    hash_index = tile.index * TILE_WIDTH + _first_difference(stored or b"", tile.hashes) // HASH_BYTES
    records_per_hash = 1 << (TILE_HEIGHT * tile.level)
    return Corruption(hash_index * records_per_hash, f"tile ({tile.level}, {tile.index}) {what}")


def _first_difference(stored: bytes, expected: bytes) -> int:
    """Return the index of the first mismatched byte, or 0 if only the lengths differ."""
    for index in range(min(len(stored), len(expected))):
        if stored[index] != expected[index]:
            return index
    return 0
