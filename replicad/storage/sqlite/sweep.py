"""Delete the rows below the begin of the log, in steps of about 10 ms. Each step is in the caller's transaction."""

from __future__ import annotations

import sqlite3

from replicad.storage.tiles import partial_tiles

STEP_BATCHES, STEP_BYTES = 512, 1 << 20  # of bodies; a step ends at either
STEP_TILES = 128  # of each level; a tile has 8 KiB
STEP_IDS, STEP_DELETED_IDS = 20_000, 2_000  # that a step looks at, and that it deletes

_OLDEST_BATCHES = """SELECT max(first_offset) FROM (
  SELECT first_offset, sum(size) OVER (ORDER BY first_offset) - size AS before FROM (
    SELECT first_offset, length(body) AS size FROM batches WHERE first_offset < ? ORDER BY first_offset LIMIT ?))
WHERE before < ?"""
_DELETE_TILES = """DELETE FROM tiles WHERE level = :level
AND "index" < min(:kept, :count + (SELECT min("index") FROM tiles WHERE level = :level))"""
_LATER_ID = "SELECT id FROM ids WHERE id > ? ORDER BY id LIMIT 1 OFFSET ?"
_DROPPED_ID = 'SELECT id FROM ids WHERE id > ? AND id <= ? AND "offset" < ? ORDER BY id LIMIT 1 OFFSET ?'
_DELETE_IDS = 'DELETE FROM ids WHERE id > ? AND id <= ? AND "offset" < ?'
_AFTER_ALL = "\x7f"  # ids are printable ASCII


def delete_records(connection: sqlite3.Connection, begin: int) -> bool:
    """Delete the oldest batches below ``begin``, or else tiles. Return whether there were any."""
    (last,) = connection.execute(_OLDEST_BATCHES, (begin, STEP_BATCHES, STEP_BYTES)).fetchone()
    if last is not None:
        connection.execute("DELETE FROM batches WHERE first_offset <= ? AND first_offset < ?", (last, begin))
        return True
    places = [{"level": level, "kept": index, "count": STEP_TILES} for level, index, _ in partial_tiles(begin)]
    return connection.executemany(_DELETE_TILES, places).rowcount > 0


def delete_ids(connection: sqlite3.Connection, begin: int, after: str) -> str | None:
    """Delete ids that follow ``after`` and have an offset below ``begin``. Return where to continue, or None."""
    last: str = (connection.execute(_LATER_ID, (after, STEP_IDS)).fetchone() or [_AFTER_ALL])[0]
    last = (connection.execute(_DROPPED_ID, (after, last, begin, STEP_DELETED_IDS)).fetchone() or [last])[0]
    connection.execute(_DELETE_IDS, (after, last, begin))
    return None if last == _AFTER_ALL else last
