"""Insert batches, with their ids and tiles and a new commit size, by one SQL statement that returns no rows.

The sqlite3 module releases the GIL for every step of a statement, and may wait milliseconds for it while the event loop
is busy in another thread. So the batches are inserted into a temporary view, a trigger distributes them over the
tables, and json_each() turns a list of ids into rows inside SQLite.

A *tile* has up to 256 neighboring hashes of the log's Merkle tree. An *Append* is a batch with the ids and tree hashes
that a store writes with it. The *commit size* is the number of records that a majority is known to have.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence

from replicad.log.batch import Append, Tile
from replicad.storage.sqlite.batches import checksum_of
from replicad.storage.sqlite.state import StoredState, checksum_with

# One row for each batch. The first row also has the ids, tiles and commit size of all batches: `ids` is a JSON list,
# `tile_places` is a JSON list of [level, index, start, length], where start is the position in `tile_hashes`, from 1.
_APPEND_VIEW = """CREATE TEMP VIEW append AS SELECT 0 AS first_offset, 0 AS count, 0 AS epoch, 0 AS time_ms, 0 AS root,
  0 AS signer, 0 AS signature, 0 AS body, 0 AS checksum, 0 AS ids, 0 AS tile_places, 0 AS tile_hashes,
  0 AS commit_size, 0 AS state_checksum"""
# Ids are inserted in sorted order, so that each page of the index is changed once. With random ids and batches of 4000,
# a record takes 20 % less time; with UUIDv7, which are sorted already, the order makes no measurable difference.
_APPEND_TRIGGER = """CREATE TEMP TRIGGER append_row INSTEAD OF INSERT ON append BEGIN
  INSERT INTO batches VALUES (NEW.first_offset, NEW.count, NEW.epoch, NEW.time_ms,
                              NEW.root, NEW.signer, NEW.signature, NEW.body, NEW.checksum);
  INSERT INTO ids SELECT value, key + NEW.first_offset FROM json_each(NEW.ids) ORDER BY value;
  INSERT INTO tiles SELECT value ->> 0, value ->> 1, substr(NEW.tile_hashes, value ->> 2, value ->> 3)
    FROM json_each(NEW.tile_places) WHERE true
    ON CONFLICT (level, "index") DO UPDATE SET hashes = excluded.hashes;
  UPDATE state SET commit_size = NEW.commit_size, checksum = NEW.state_checksum
    WHERE commit_size < NEW.commit_size;
END"""

#: The most batches in one statement. Python keeps a prepared statement for each number, and more would save little.
MAX_BATCHES = 32

_VIEW_COLUMNS = 14
_ROW = "(" + ", ".join("?" * _VIEW_COLUMNS) + ")"
_INSERT_BY_ROWS = tuple(f"INSERT INTO append VALUES {', '.join([_ROW] * rows)}" for rows in range(MAX_BATCHES + 1))  # noqa: S608


def prepare_inserts(connection: sqlite3.Connection) -> None:
    """Create the view and its trigger. They belong to the connection, not to the file."""
    connection.execute(_APPEND_VIEW)
    connection.execute(_APPEND_TRIGGER)


def insert_batches(
    connection: sqlite3.Connection, appends: Sequence[Append], state: StoredState, *, commit_size: int
) -> None:
    """Insert up to MAX_BATCHES consecutive batches. The statement is a transaction of its own if none is open.

    ``commit_size`` is stored only if it is higher than the stored one. ``state`` is needed for the new checksum then.
    """
    tile_places, tile_hashes = _pack_tiles(appends)
    ids = json.dumps([message_id for append in appends for message_id in append.ids])
    of_all_batches: tuple[object, ...] = (ids, tile_places, tile_hashes, commit_size, checksum_with(state, commit_size))
    values: list[object] = []
    for append in appends:
        batch = append.batch
        values += (batch.first_offset, batch.count, batch.epoch, batch.time_ms)
        values += (batch.root, batch.signer, batch.signature, batch.body, checksum_of(batch))
        values += of_all_batches
        of_all_batches = (None, None, None, None, None)  # only the first row has them
    connection.execute(_INSERT_BY_ROWS[len(appends)], values)


def _pack_tiles(appends: Sequence[Append]) -> tuple[str | None, bytes | None]:
    """Return the positions (JSON) and the joined hashes of the last version of each changed tile."""
    tiles: dict[tuple[int, int], Tile] = {}
    for append in appends:
        for tile in append.tiles:
            tiles[tile.level, tile.index] = tile
    if not tiles:
        return None, None
    places = []
    start = 1  # SQL's substr() counts from 1
    for tile in tiles.values():
        places.append((tile.level, tile.index, start, len(tile.hashes)))
        start += len(tile.hashes)
    return json.dumps(places), b"".join(tile.hashes for tile in tiles.values())
