"""Write batches, records, IDs, tiles and the new state in a single SQL statement that returns no rows.

The sqlite3 module releases the GIL at every statement step, and reacquiring it can take milliseconds while the event
loop is busy in another thread. To minimize steps, we insert the batches into a temporary view whose triggers distribute
the data to the tables, using json_each() to expand lists into rows inside SQLite.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from typing import NamedTuple

from replicad.log.batch import Append, Batch
from replicad.storage.sqlite.batches import checksum_of
from replicad.storage.sqlite.blocks import BlockChange
from replicad.storage.sqlite.ids.reserved import reserved_in
from replicad.storage.sqlite.ids.waiting import IndexChange
from replicad.storage.sqlite.rows import pack_rows, store_sql
from replicad.storage.sqlite.state import StoredState, state_checksum
from replicad.storage.sqlite.times import TimesChange
from replicad.storage.sqlite.tree import TileRow, TilesChange, tile_row

# The view has one row for each batch.
_HEAD_COLUMNS = ("first_offset", "count", "epoch", "time_ms", "root", "signer", "signature", "checksum")


class Changes(NamedTuple):
    """Changes to tables other than ``batches``, passed as extra columns when inserting the first batch.

    A field is None if there is no change. Fields that hold multiple rows come in pairs (positions and data), as
    returned by :func:`replicad.storage.sqlite.rows.pack_rows`.
    """

    reserved_ids: str | None = None  # JSON object mapping IDs to offsets
    tile_places: str | None = None  # JSON list of [level, index, 1-based start in tile_hashes, length, checksum]
    tile_hashes: bytes | None = None
    delete_blocks_from: int | None = None
    block_places: str | None = None
    block_data: bytes | None = None
    bucket_places: str | None = None
    bucket_data: bytes | None = None
    journal_places: str | None = None
    journal_data: bytes | None = None
    time_places: str | None = None
    time_data: bytes | None = None
    expired_flush: int | None = None
    size: int | None = None
    commit_size: int | None = None
    greatest_id: str | None = None
    state_checksum: int | None = None


_VIEW_COLUMNS = (*_HEAD_COLUMNS, *Changes._fields)
_APPEND_VIEW = "CREATE TEMP VIEW append AS SELECT " + ", ".join(f"0 AS {name}" for name in _VIEW_COLUMNS)

# Trigger bodies, keyed by condition. They may run in any order, and a small append skips most of them.
_TRIGGERS = {
    "true": """INSERT INTO batches VALUES (NEW.first_offset, NEW.count, NEW.epoch, NEW.time_ms,
        NEW.root, NEW.signer, NEW.signature, NEW.checksum)""",
    # A row may already exist if the ID is being reused after expiring.
    "NEW.reserved_ids NOT NULL": """INSERT OR REPLACE INTO ids SELECT key, value FROM json_each(NEW.reserved_ids);
        INSERT OR REPLACE INTO ids_copy SELECT key, value FROM json_each(NEW.reserved_ids)""",
    "NEW.tile_places NOT NULL": """INSERT INTO tiles
        SELECT value ->> 0, value ->> 1, substr(NEW.tile_hashes, value ->> 2, value ->> 3), value ->> 4
        FROM json_each(NEW.tile_places) WHERE true
        ON CONFLICT DO UPDATE SET hashes = excluded.hashes, checksum = excluded.checksum""",
    "NEW.time_places NOT NULL": store_sql("times", places="NEW.time_places", data="NEW.time_data"),
    "NEW.size NOT NULL": f"""DELETE FROM blocks
        WHERE first_offset >= NEW.delete_blocks_from AND first_offset < NEW.size;
        {store_sql("blocks", places="NEW.block_places", data="NEW.block_data")};
        UPDATE state SET size = NEW.size, commit_size = NEW.commit_size, greatest_id = NEW.greatest_id,
        checksum = NEW.state_checksum""",  # noqa: S608 (constants only)
    "NEW.expired_flush NOT NULL": f"""{store_sql("id_buckets", places="NEW.bucket_places", data="NEW.bucket_data")};
        {store_sql("id_journal", places="NEW.journal_places", data="NEW.journal_data")};
        DELETE FROM id_journal WHERE turn <= NEW.expired_flush""",  # noqa: S608 (constants only)
}

#: Maximum batches per statement. Each count needs its own prepared statement, and a higher limit would gain little.
MAX_BATCHES = 32

_FIRST_ROW = "(" + ", ".join("?" * len(_VIEW_COLUMNS)) + ")"
_LATER_ROW = ", (" + ", ".join(["?"] * len(_HEAD_COLUMNS) + ["NULL"] * len(Changes._fields)) + ")"
_INSERT_BY_ROWS = {
    rows: f"INSERT INTO append VALUES {_FIRST_ROW}{_LATER_ROW * (rows - 1)}"  # noqa: S608 (constants only)
    for rows in range(1, MAX_BATCHES + 1)
}


def prepare_inserts(connection: sqlite3.Connection) -> None:
    """Create the temporary view and its triggers, which exist only on this connection."""
    connection.execute(_APPEND_VIEW)
    for number, (condition, statements) in enumerate(_TRIGGERS.items()):
        connection.execute(
            f"CREATE TEMP TRIGGER append_{number} INSTEAD OF INSERT ON append WHEN {condition} BEGIN {statements}; END"
        )


def changes_of_append(
    appends: Sequence[Append],
    blocks: BlockChange,
    index: IndexChange,
    times: TimesChange,
    tiles: TilesChange,
    *,
    state: StoredState,
) -> Changes:
    """Collect the changes that append these batches and update the stored state to ``state``."""
    reserved_ids = reserved_in(appends)
    return Changes(
        json.dumps(reserved_ids) if reserved_ids else None,
        *_pack_tiles([tile_row(tile) for tile in tiles.tiles]),
        blocks.delete_from,
        *pack_rows(blocks.rows),
        *pack_rows(index.bucket_rows),
        *pack_rows(index.journal_rows),
        *pack_rows(times.rows),
        index.expired_flush,
        state.size,
        state.commit_size,
        state.greatest_id,
        state_checksum(state),
    )


def changes_of_repair(reserved_ids: dict[str, int], tiles: Sequence[TileRow]) -> Changes:
    """Return the ``Changes`` for a repair, which write only the given IDs and Merkle tree tiles."""
    return Changes(json.dumps(reserved_ids), *_pack_tiles(tiles))


def insert_batches(connection: sqlite3.Connection, heads: Sequence[Batch], changes: Changes) -> None:
    """Insert the batches' metadata and apply ``changes``.

    Up to MAX_BATCHES batches are written atomically in a single statement. If there are more, the caller must open a
    transaction to keep the write atomic.
    """
    for start in range(0, len(heads), MAX_BATCHES):
        first, *others = heads[start : start + MAX_BATCHES]
        values = [*_head_values(first), *(changes if start == 0 else Changes())]
        for head in others:
            values += _head_values(head)
        connection.execute(_INSERT_BY_ROWS[1 + len(others)], values)


def _head_values(batch: Batch) -> tuple[object, ...]:
    numbers = (batch.first_offset, batch.count, batch.epoch, batch.time_ms)
    return (*numbers, batch.root, batch.signer, batch.signature, checksum_of(batch))


def _pack_tiles(versions: Sequence[TileRow]) -> tuple[str | None, bytes | None]:
    """Pack the latest version of each tile into two SQL parameters.

    The first is a JSON list that describes each tile, and the second is the concatenation of the tiles' hashes.
    """
    tiles = {(tile.level, tile.index): tile for tile in versions}
    if not tiles:
        return None, None
    places = []
    start = 1  # substr() is 1-based
    for tile in tiles.values():
        places.append((tile.level, tile.index, start, len(tile.hashes), tile.checksum))
        start += len(tile.hashes)
    return json.dumps(places), b"".join(tile.hashes for tile in tiles.values())
