"""Bulk reads and writes in a single statement step, for tables with an integer key and a ``data`` column.

The sqlite3 module releases the GIL for every row and may have to wait to reacquire it while the event loop is busy in
another thread. To avoid this, all rows are transferred as two values: a JSON string with their numbers and lengths, and
their concatenated data.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from replicad.errors import CorruptionError

# The casts prevent a value with a corrupt type from misaligning the other rows' data.
_FETCH = """SELECT json_group_array(sought.value), json_group_array(ifnull(length(CAST(data AS BLOB)), 0)),
  CAST(ifnull(group_concat(data, ''), '') AS BLOB)
FROM json_each(?) AS sought CROSS JOIN {table} ON {table}.rowid = sought.value"""

_STORE = """INSERT INTO {table} SELECT CAST(key AS INTEGER), substr({data}, value >> 32, value & 0xffffffff)
FROM json_each({places}) WHERE true ON CONFLICT DO UPDATE SET data = excluded.data"""

# Key lookups can miss rows in a corrupt table, so the second SELECT scans the last rows, more than a page's worth.
_ANY_FROM = """SELECT 1 FROM {table} WHERE rowid >= :number
UNION ALL SELECT 1 FROM (SELECT rowid AS stored FROM {table} ORDER BY rowid DESC LIMIT 1000) WHERE +stored >= :number"""


class PackedRows(NamedTuple):
    """The two parameters for a :func:`store_sql` statement. Both are None if there are no rows."""

    places: str | None  # JSON object mapping each row number to (start in ``data``) * 2**32 + length
    data: bytes | None


def fetch_rows(connection: sqlite3.Connection, table: str, numbers: Iterable[int]) -> dict[int, bytes]:
    """Return the requested rows' data, keyed by row number and omitting rows that do not exist."""
    query = _FETCH.format(table=table)
    existing, lengths, data = connection.execute(query, (json.dumps(list(numbers)),)).fetchone()
    rows = {}
    start = 0
    for number, length in zip(json.loads(existing), json.loads(lengths), strict=True):
        rows[number] = data[start : start + length]
        start += length
    if start != len(data):
        raise CorruptionError(f"inconsistent row lengths in table {table}: the file is corrupt")
    return rows


def check_deleted_from(connection: sqlite3.Connection, table: str, number: int) -> None:
    """Raise CorruptionError if any rows at or above ``number`` remain after a DELETE.

    This can happen if corruption has left the table's keys out of order.
    """
    if connection.execute(_ANY_FROM.format(table=table), {"number": number}).fetchall():
        raise CorruptionError(f"rows {number} and above in table {table} cannot be deleted: the file is corrupt")


def pack_rows(rows: Mapping[int, bytes]) -> PackedRows:
    """Pack ``rows``, which maps row numbers to non-empty data, into the parameters for :func:`store_sql`."""
    if not rows:
        return PackedRows(None, None)
    places = []
    start = 1  # substr() is 1-based
    for number, data in rows.items():
        places.append(f'"{number}":{start << 32 | len(data)}')
        start += len(data)
    return PackedRows("{" + ",".join(places) + "}", b"".join(rows.values()))


def store_sql(table: str, *, places: str, data: str) -> str:
    """Return a statement that upserts packed rows. ``places`` and ``data`` are SQL expressions."""
    return _STORE.format(table=table, places=places, data=data)


def store_rows(connection: sqlite3.Connection, table: str, rows: Mapping[int, bytes]) -> None:
    """Insert or replace rows."""
    connection.execute(store_sql(table, places=":places", data=":data"), pack_rows(rows)._asdict())
