"""Read and write many rows in one step of one statement, for tables that have a number and a column ``data``.

The sqlite3 module releases the GIL for every row, and may have to wait for it again while the event loop is busy in
another thread. So the rows travel as two values: a JSON text with their numbers and lengths, and their joined data.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from replicad.errors import CorruptionError

# The casts keep a value whose type is damaged from shifting the data of the other rows.
_FETCH = """SELECT json_group_array(sought.value), json_group_array(ifnull(length(CAST(data AS BLOB)), 0)),
  CAST(ifnull(group_concat(data, ''), '') AS BLOB)
FROM json_each(?) AS sought CROSS JOIN {table} ON {table}.rowid = sought.value"""

_STORE = """INSERT INTO {table} SELECT CAST(key AS INTEGER), substr({data}, value >> 32, value & 0xffffffff)
FROM json_each({places}) WHERE true ON CONFLICT DO UPDATE SET data = excluded.data"""

# The second part does not search by the key, which misses rows in a damaged table. It reads more than one page's rows.
_ANY_FROM = """SELECT 1 FROM {table} WHERE rowid >= :number
UNION ALL SELECT 1 FROM (SELECT rowid AS stored FROM {table} ORDER BY rowid DESC LIMIT 1000) WHERE +stored >= :number"""


class PackedRows(NamedTuple):
    """The two arguments of :func:`store_sql`; both are None for no rows."""

    places: str | None  # a JSON object; by the row's number, its start in ``data`` times 2**32 plus its length
    data: bytes | None


def fetch_rows(connection: sqlite3.Connection, table: str, numbers: Iterable[int]) -> dict[int, bytes]:
    """Return the data of those of these rows that exist."""
    query = _FETCH.format(table=table)
    existing, lengths, data = connection.execute(query, (json.dumps(list(numbers)),)).fetchone()
    rows = {}
    start = 0
    for number, length in zip(json.loads(existing), json.loads(lengths), strict=True):
        rows[number] = data[start : start + length]
        start += length
    if start != len(data):
        raise CorruptionError(f"the rows of the table {table} do not have their stated lengths: the file is damaged")
    return rows


def check_deleted_from(connection: sqlite3.Connection, table: str, number: int) -> None:
    """Raise CorruptionError if rows from this number on are left. SQLite skips some if their keys are out of order."""
    if connection.execute(_ANY_FROM.format(table=table), {"number": number}).fetchall():
        raise CorruptionError(f"the rows of the table {table} from {number} on cannot be deleted: the file is damaged")


def pack_rows(rows: Mapping[int, bytes]) -> PackedRows:
    """Pack rows by their numbers. No row may be empty."""
    if not rows:
        return PackedRows(None, None)
    places = []
    start = 1  # SQL's substr() counts from 1
    for number, data in rows.items():
        places.append(f'"{number}":{start << 32 | len(data)}')
        start += len(data)
    return PackedRows("{" + ",".join(places) + "}", b"".join(rows.values()))


def store_sql(table: str, *, places: str, data: str) -> str:
    """Return the statement that inserts or replaces packed rows. ``places`` and ``data`` are expressions of SQL."""
    return _STORE.format(table=table, places=places, data=data)


def store_rows(connection: sqlite3.Connection, table: str, rows: Mapping[int, bytes]) -> None:
    """Insert or replace rows."""
    connection.execute(store_sql(table, places=":places", data=":data"), pack_rows(rows)._asdict())
