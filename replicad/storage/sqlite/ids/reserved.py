"""The ``ids`` table, an ordered index from reserved IDs to the offsets of internal records.

The hash index also contains these IDs, but it does not support the range queries needed to find a consumer's latest
position or the latest retention record. Rows for deleted records remain until they are swept, so queries take the start
offset, ``begin``, and ignore rows below it.

Per-row checksums would not reveal a missing row. Instead, because the table is small, it is duplicated on separate
pages as ``ids_copy``, and a query result is accepted only if the two tables agree. The scrub checks both tables against
the records.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from contextlib import suppress

from replicad.errors import CorruptionError, DerivedDataCorruptionError
from replicad.log.base import RETENTION_PREFIX, retention_record_id
from replicad.log.batch import Append
from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.storage.sqlite.schema import check_types
from replicad.storage.sqlite.state import stored_start_offset

TABLES = ("ids", "ids_copy")

_LAST_ID = """SELECT CAST(id AS BLOB), "offset" FROM {table} WHERE id >= ? AND id < ? AND "offset" >= ? AND "offset" < ?
ORDER BY id DESC LIMIT 1"""

_STORE_IDS = "INSERT OR REPLACE INTO {table} SELECT key, value FROM json_each(?)"
_DELETE_IDS = "DELETE FROM {table} WHERE id IN (SELECT value FROM json_each(?))"
_DELETE_IDS_AT = 'DELETE FROM {table} WHERE "offset" >= ? AND "offset" < ?'

_TOTALS = 'SELECT count(*), total("offset") FROM {table}'
# Count an expression, because SQLite would assume that the primary key is distinct.
_HAS_REPEATS = 'SELECT count(*) != count(DISTINCT id || "offset") FROM {table}'


def reserved_among(ids: Sequence[str], first_offset: int) -> dict[str, int]:
    """Map each reserved ID among those of consecutive records to its offset."""
    if RESERVED_ID_PREFIX not in "".join(ids):  # fast path: no need to inspect each ID
        return {}
    return {name: offset for offset, name in enumerate(ids, first_offset) if name.startswith(RESERVED_ID_PREFIX)}


def reserved_in(appends: Sequence[Append]) -> dict[str, int]:
    """Map each reserved ID in these batches to its offset."""
    offsets: dict[str, int] = {}
    for append in appends:
        offsets |= reserved_among(append.ids, append.batch.first_offset)
    return offsets


def greatest_posted(ids: Sequence[str]) -> str:
    """Return the lexicographically greatest unreserved ID, or "" if there is none."""
    greatest = max(ids)
    if not greatest.startswith(RESERVED_ID_PREFIX):
        return greatest
    return max((record_id for record_id in ids if not record_id.startswith(RESERVED_ID_PREFIX)), default="")


def last(connection: sqlite3.Connection, start: str, stop: str, *, begin: int, size: int) -> tuple[str, int] | None:
    """Return the greatest ID in ``[start, stop)`` among the first ``size`` records, and its offset.

    The connection must be in a transaction. Raises CorruptionError.
    """
    row, copy = (_last_in(connection, table, start, stop, range(begin, size)) for table in TABLES)
    if row != copy:
        raise DerivedDataCorruptionError(
            f"the reserved ID index is corrupt: its two copies disagree ({row} and {copy})"
        )
    return row


def _last_in(
    connection: sqlite3.Connection, table: str, start: str, stop: str, offsets: range
) -> tuple[str, int] | None:
    """Like :func:`last`, but query a single table."""
    row = connection.execute(_LAST_ID.format(table=table), (start, stop, offsets.start, offsets.stop)).fetchone()
    if row is None:
        return None
    record_id, offset = check_types(row, (bytes, int), table)  # a blob, because corrupt text may not be valid UTF-8
    return record_id.decode("ascii", "replace"), offset


def complete_from(connection: sqlite3.Connection) -> int:
    """Return the offset from which record IDs are guaranteed to be unique.

    Once the master has deleted expired records, it allows their IDs to be reused. If this node has not yet deleted
    those records, an ID can appear twice in its log, and the index points only to the newer record. Records below the
    returned offset may therefore be missing from the index.
    """
    begin = stored_start_offset(connection)
    # This must also work while a corrupt table is being repaired. If the tables disagree, the higher offset is safe.
    for table in TABLES:
        with suppress(CorruptionError):
            begin = max(begin, _latest_start_offset(connection, table))
    return begin


def _latest_start_offset(connection: sqlite3.Connection, table: str) -> int:
    """Return the start offset set by the latest retention record, or 0 if there is none."""
    newest = _last_in(connection, table, RETENTION_PREFIX, retention_record_id(MAX_INT64), range(MAX_INT64))
    if newest is None:
        return 0
    record_id, offset = newest
    digits = record_id.removeprefix(RETENTION_PREFIX)  # the ID ends with the start offset
    if digits.isdigit() and int(digits) < offset:
        return int(digits)
    return 0  # corrupt row


def store(connection: sqlite3.Connection, offsets: dict[str, int]) -> None:
    """Insert or replace IDs in both tables."""
    for table in TABLES:
        connection.execute(_STORE_IDS.format(table=table), (json.dumps(offsets),))


def delete(connection: sqlite3.Connection, ids: Sequence[str]) -> None:
    """Delete IDs from both tables."""
    for table in TABLES:
        connection.execute(_DELETE_IDS.format(table=table), (json.dumps(ids),))


def check_separate(connection: sqlite3.Connection) -> None:
    """Raise CorruptionError if a corrupt page pointer links ``ids`` and ``ids_copy`` to the same page.

    If this went undetected, a repair would write to the shared page and corrupt both tables identically. A shared page
    shows up as duplicate rows, so the check scans both tables in full.
    """
    totals, totals_of_copy = (connection.execute(_TOTALS.format(table=table)).fetchone() for table in TABLES)
    if totals == totals_of_copy:  # fast path that avoids sorting
        return
    for table in TABLES:
        if connection.execute(_HAS_REPEATS.format(table=table)).fetchone()[0]:
            raise CorruptionError(f"table {table} contains duplicate rows: the file is corrupt")


def delete_offsets(connection: sqlite3.Connection, start: int, stop: int) -> None:
    """Delete all IDs indexed at offsets in ``[start, stop)``. This scans both tables in full."""
    for table in TABLES:
        connection.execute(_DELETE_IDS_AT.format(table=table), (start, stop))
