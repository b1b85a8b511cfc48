"""Reclaim space by removing the rows below the start offset. Advancing the start offset only hides these rows.

Sweeping blocks posts, so it proceeds in steps of about 10 ms, each within the caller's transaction. Most tables are
ordered by offset, so a step simply deletes their oldest rows. The reserved ID tables are ordered by ID and therefore
require a full scan.
"""

from __future__ import annotations

import sqlite3

from replicad.log.block import next_border
from replicad.storage.sqlite.blocks import block_at, splice
from replicad.storage.sqlite.ids import reserved, schedule
from replicad.storage.tiles import partial_tiles

# A step stops as soon as it reaches any of these limits.
STEP_ROWS = 512
STEP_BYTES = 1 << 20  # stored block bytes
STEP_TILES = 128  # per level; each tile is 8 KiB
STEP_IDS = 20_000  # IDs scanned
STEP_DELETED_IDS = 2_000

# Finds the last block to delete in this step. `before` is the total size of the preceding blocks.
_OLDEST_BLOCKS = """SELECT max(first_offset) FROM (
  SELECT first_offset, sum(size) OVER (ORDER BY first_offset) - size AS before FROM (
    SELECT first_offset, length(data) AS size FROM blocks WHERE first_offset < ? ORDER BY first_offset LIMIT ?))
WHERE before < ?"""
_DELETE_OLDEST = "DELETE FROM {table} WHERE rowid IN (SELECT rowid FROM {table} WHERE rowid < ? ORDER BY rowid LIMIT ?)"
_DELETE_TILES = """DELETE FROM tiles WHERE level = :level
AND "index" < min(:kept, :count + (SELECT min("index") FROM tiles WHERE level = :level))"""
_LATER_ID = "SELECT id FROM ids WHERE id > ? ORDER BY id LIMIT 1 OFFSET ?"
_EXPIRED_ID = 'SELECT id FROM ids WHERE id > ? AND id <= ? AND "offset" < ? ORDER BY id LIMIT 1 OFFSET ?'
_DELETE_IDS = 'DELETE FROM {table} WHERE id > ? AND id <= ? AND "offset" < ?'
_AFTER_ALL = "\x7f"  # IDs are printable ASCII


def delete_records(connection: sqlite3.Connection, begin: int) -> bool:
    """Delete the next chunk of rows that precede the start offset ``begin``. Return whether any were deleted."""
    if _delete_blocks(connection, begin):
        return True
    first_kept_rows = {
        "batches": begin,
        "times": begin,
        "id_journal": begin,
        "id_buckets": schedule.SCHEDULE.first_kept_row(begin),
    }
    for table, first_kept in first_kept_rows.items():
        if connection.execute(_DELETE_OLDEST.format(table=table), (first_kept, STEP_ROWS)).rowcount:
            return True
    # At each level, proofs need only the tile containing the start offset and later tiles.
    places = [{"level": tile.level, "kept": tile.number, "count": STEP_TILES} for tile in partial_tiles(begin)]
    return connection.executemany(_DELETE_TILES, places).rowcount > 0


def _delete_blocks(connection: sqlite3.Connection, begin: int) -> bool:
    """Delete the oldest blocks below ``begin`` and return whether there were any. Raises CorruptionError."""
    (last,) = connection.execute(_OLDEST_BLOCKS, (begin, STEP_ROWS, STEP_BYTES)).fetchone()
    if last is None:
        return False
    # The last block may also hold retained records. If the block containing the start offset is corrupt, it must be
    # repaired first.
    if next_border(last) <= begin or block_at(connection, begin).first_offset > last:
        connection.execute("DELETE FROM blocks WHERE first_offset <= ?", (last,))
    else:
        splice(connection, 0, begin)
    return True


def delete_ids(connection: sqlite3.Connection, begin: int, after: str) -> str | None:
    """Scan the next chunk of the reserved ID index and delete the IDs whose offsets are below ``begin``.

    ``after`` is the ID at which the previous step stopped, or "" for the first step. Returns the ``after`` value for
    the next step, or None when the scan is complete.
    """
    last = _AFTER_ALL  # last ID covered by this step
    if row := connection.execute(_LATER_ID, (after, STEP_IDS)).fetchone():
        (last,) = row
    if row := connection.execute(_EXPIRED_ID, (after, last, begin, STEP_DELETED_IDS)).fetchone():
        (last,) = row
    for table in reserved.TABLES:
        connection.execute(_DELETE_IDS.format(table=table), (after, last, begin))
    return None if last == _AFTER_ALL else last
