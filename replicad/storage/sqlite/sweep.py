"""Delete the rows of dropped records: those below ``begin``, the oldest kept offset.

Posts wait while the writer deletes, so it works in steps of about 10 ms. Each step is in the caller's transaction.
Most tables are ordered by offset, so a step deletes their oldest rows. The reserved ids are not, so their sweep walks
through the whole table.

A *tile* has up to 256 neighboring hashes of the log's Merkle tree. Retention *drops* records by raising ``begin``,
which only hides them. This *sweep* frees their space.
"""

from __future__ import annotations

import sqlite3

from replicad.log.block import next_border
from replicad.storage.sqlite.blocks import block_at, splice
from replicad.storage.sqlite.ids import reserved, schedule
from replicad.storage.tiles import partial_tiles

# A step ends at the first of its limits.
STEP_ROWS = 512
STEP_BYTES = 1 << 20  # of blocks, as they are stored
STEP_TILES = 128  # of each level; a tile has 8 KiB
STEP_IDS = 20_000  # that a step looks at
STEP_DELETED_IDS = 2_000

# The last block of a step. `before` is the size of all blocks before a block.
_OLDEST_BLOCKS = """SELECT max(first_offset) FROM (
  SELECT first_offset, sum(size) OVER (ORDER BY first_offset) - size AS before FROM (
    SELECT first_offset, length(data) AS size FROM blocks WHERE first_offset < ? ORDER BY first_offset LIMIT ?))
WHERE before < ?"""
_DELETE_OLDEST = "DELETE FROM {table} WHERE rowid IN (SELECT rowid FROM {table} WHERE rowid < ? ORDER BY rowid LIMIT ?)"
_DELETE_TILES = """DELETE FROM tiles WHERE level = :level
AND "index" < min(:kept, :count + (SELECT min("index") FROM tiles WHERE level = :level))"""
_LATER_ID = "SELECT id FROM ids WHERE id > ? ORDER BY id LIMIT 1 OFFSET ?"
_DROPPED_ID = 'SELECT id FROM ids WHERE id > ? AND id <= ? AND "offset" < ? ORDER BY id LIMIT 1 OFFSET ?'
_DELETE_IDS = 'DELETE FROM {table} WHERE id > ? AND id <= ? AND "offset" < ?'
_AFTER_ALL = "\x7f"  # ids are printable ASCII


def delete_records(connection: sqlite3.Connection, begin: int) -> bool:
    """Delete the oldest rows that only records below ``begin`` need. Return whether there were any."""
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
    # On each level, the tile in which the log begins is the oldest one that proofs need.
    places = [{"level": tile.level, "kept": tile.number, "count": STEP_TILES} for tile in partial_tiles(begin)]
    return connection.executemany(_DELETE_TILES, places).rowcount > 0


def _delete_blocks(connection: sqlite3.Connection, begin: int) -> bool:
    """Delete the oldest blocks. Return whether any had dropped records. Raises CorruptionError."""
    (last,) = connection.execute(_OLDEST_BLOCKS, (begin, STEP_ROWS, STEP_BYTES)).fetchone()
    if last is None:
        return False
    # The last block may have kept records too. If the block with the begin is damaged, its repair comes first.
    if next_border(last) <= begin or block_at(connection, begin).first_offset > last:
        connection.execute("DELETE FROM blocks WHERE first_offset <= ?", (last,))
    else:
        splice(connection, 0, begin)
    return True


def delete_ids(connection: sqlite3.Connection, begin: int, after: str) -> str | None:
    """Delete ids that follow ``after`` and have an offset below ``begin``. Return the next step's ``after``.

    The first step has "", and the last one returns None.
    """
    last = _AFTER_ALL  # the id at which this step ends
    if row := connection.execute(_LATER_ID, (after, STEP_IDS)).fetchone():
        (last,) = row
    if row := connection.execute(_DROPPED_ID, (after, last, begin, STEP_DELETED_IDS)).fetchone():
        (last,) = row
    for table in reserved.TABLES:
        connection.execute(_DELETE_IDS.format(table=table), (after, last, begin))
    return None if last == _AFTER_ALL else last
