"""Check derived data (indexes and tiles) against verified batches.

No signature covers these rows, so the scrub and ``verify`` must check them separately.
"""

from __future__ import annotations

import sqlite3
from dataclasses import replace

from replicad.log.batch import Append, Tile
from replicad.log.range_check import CheckedRange
from replicad.log.tree import HASH_BYTES, TILE_HEIGHT, TILE_WIDTH
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.times import find_time_corruption
from replicad.storage.sqlite.tree import LARGE_RECORD_BYTES, TileRow, stored_row, tile_row, tiles_to_store
from replicad.storage.store import Corruption

_TILE_BYTES = TILE_WIDTH * HASH_BYTES
_OFFSET_OF_ID = 'SELECT "offset" FROM {table} WHERE id = ?'


def find_entry_corruption(
    connection: sqlite3.Connection, checked: CheckedRange, *, begin: int, ids_from: int
) -> Corruption | None:
    """Check a range's rows in the reserved ID index, tile table and time index, and return the first fault.

    ``ids_from`` is the result of :func:`replicad.storage.sqlite.ids.reserved.complete_from`.
    """
    if corruption := _find_id_corruption(connection, checked, ids_from):
        return corruption
    for tile in checked.tiles:
        # An optional tile is used in proofs if it is present.
        is_expected = tile.level or stored_row(connection, 0, tile.index) or _ends_in_large_batch(checked, tile)
        if is_expected and (corruption := find_tile_corruption(connection, tile, may_grow=True)):
            return corruption
    return find_time_corruption(connection, checked.offsets, begin=begin)


def _ends_in_large_batch(checked: CheckedRange, tile: Tile) -> bool:
    """Return whether a level 0 tile must have been stored, because a batch of large records completed it."""
    head = checked.head_at((tile.index + 1) * TILE_WIDTH - 1)
    first = head.first_offset - checked.offsets.start
    return sum(map(len, checked.block.payloads[first : first + head.count])) >= LARGE_RECORD_BYTES * head.count


def _find_id_corruption(connection: sqlite3.Connection, checked: CheckedRange, ids_from: int) -> Corruption | None:
    for record_id, offset in reserved.reserved_among(checked.ids, checked.offsets.start).items():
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


def repaired_tiles(connection: sqlite3.Connection, append: Append) -> list[TileRow]:
    """Return the tile rows to write when repairing a batch, preserving the hashes added by later batches.

    For example, if a tile contained 10 hashes after this batch and now contains 40, only the first 10 are replaced.
    Because the other 30 may also be corrupt, the tile's checksum is not recomputed. The stored checksum will match
    again once every hash is correct.
    """
    rows = []
    required = tiles_to_store(append)
    for tile in append.tiles:
        stored = stored_row(connection, tile.level, tile.index)
        if stored is None and tile not in required:
            continue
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
