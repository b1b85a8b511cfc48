"""The table ``ids``: the reserved ids, those of replicad's own records, in their order and with their offsets.

The buckets have these ids too, but cannot tell which is the greatest: the newest position of a consumer, or the newest
retain record. The ids of dropped records stay in the table until a sweep deletes them. So each query takes ``begin``,
the oldest kept offset, and ignores the rows below it.

A checksum in each row would not show that the newest one is missing. These ids are few, so the table ``ids_copy`` has
them again, on other pages, and an answer counts only if both tables give it. The scrub compares both with the records.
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
# An expression, because SQLite would take for granted that the ids are distinct.
_HAS_REPEATS = 'SELECT count(*) != count(DISTINCT id || "offset") FROM {table}'


def reserved_in(appends: Sequence[Append]) -> dict[str, int]:
    """Return the reserved ids of these batches, with their offsets."""
    offsets = {}
    for append in appends:
        if RESERVED_ID_PREFIX not in "".join(append.ids):  # the usual case, which needs no look at each id
            continue
        for offset, record_id in enumerate(append.ids, append.batch.first_offset):
            if record_id.startswith(RESERVED_ID_PREFIX):
                offsets[record_id] = offset
    return offsets


def greatest_posted(appends: Sequence[Append]) -> str:
    """Return the greatest id of these batches, in string order, that is not reserved; "" for none."""
    greatest = max(max(append.ids) for append in appends)
    if not greatest.startswith(RESERVED_ID_PREFIX):
        return greatest
    ids = (record_id for append in appends for record_id in append.ids)
    return max((record_id for record_id in ids if not record_id.startswith(RESERVED_ID_PREFIX)), default="")


def last(connection: sqlite3.Connection, start: str, stop: str, *, begin: int, size: int) -> tuple[str, int] | None:
    """Return the greatest id from ``start`` up to ``stop`` among the first ``size`` records, and its offset.

    The connection must be in a transaction. Raises CorruptionError.
    """
    row, copy = (_last_in(connection, table, start, stop, range(begin, size)) for table in TABLES)
    if row != copy:
        raise DerivedDataCorruptionError(f"the index of reserved ids is damaged: it has {row}, but its copy has {copy}")
    return row


def _last_in(
    connection: sqlite3.Connection, table: str, start: str, stop: str, offsets: range
) -> tuple[str, int] | None:
    """Like :func:`last`, from one table alone."""
    row = connection.execute(_LAST_ID.format(table=table), (start, stop, offsets.start, offsets.stop)).fetchone()
    if row is None:
        return None
    record_id, offset = check_types(row, (bytes, int), table)  # as a blob, because a damaged text may not be UTF-8
    return record_id.decode("ascii", "replace"), offset


def complete_from(connection: sqlite3.Connection) -> int:
    """Return the offset from which on all ids are unique, and are in the index with their own offsets.

    A retain record allows nodes to drop the records below its begin, and a master that has dropped them accepts their
    ids again. This node may still keep those records. Then an id can be in its log twice, and the index has the newer.
    """
    begin = stored_start_offset(connection)
    # The repair of a damaged table needs this too. If the two differ, the higher offset is the safe one.
    for table in TABLES:
        with suppress(CorruptionError):
            begin = max(begin, _newest_begin(connection, table))
    return begin


def _newest_begin(connection: sqlite3.Connection, table: str) -> int:
    """Return the begin that the newest retain record allows; 0 if there is none."""
    newest_retain = _last_in(connection, table, RETENTION_PREFIX, retention_record_id(MAX_INT64), range(MAX_INT64))
    if newest_retain is None:
        return 0
    record_id, offset = newest_retain
    digits = record_id.removeprefix(RETENTION_PREFIX)  # the id of a retain record ends with its begin
    if digits.isdigit() and int(digits) < offset:
        return int(digits)
    return 0  # the row is damaged


def store(connection: sqlite3.Connection, offsets: dict[str, int]) -> None:
    """Insert or replace these ids."""
    for table in TABLES:
        connection.execute(_STORE_IDS.format(table=table), (json.dumps(offsets),))


def delete(connection: sqlite3.Connection, ids: Sequence[str]) -> None:
    """Delete these ids."""
    for table in TABLES:
        connection.execute(_DELETE_IDS.format(table=table), (json.dumps(ids),))


def check_separate(connection: sqlite3.Connection) -> None:
    """Raise CorruptionError if a damaged pointer leads from one table to a page of the other, whose rows then repeat.

    A repair would write through that pointer, and damage both tables alike. This reads the whole tables.
    """
    totals, totals_of_copy = (connection.execute(_TOTALS.format(table=table)).fetchone() for table in TABLES)
    if totals == totals_of_copy:  # the usual case, which needs no sorting
        return
    for table in TABLES:
        if connection.execute(_HAS_REPEATS.format(table=table)).fetchone()[0]:
            raise CorruptionError(f"the table {table} has rows twice: the file is damaged")


def delete_offsets(connection: sqlite3.Connection, start: int, stop: int) -> None:
    """Delete all ids that are indexed from offset ``start`` up to ``stop``. This reads the whole tables."""
    for table in TABLES:
        connection.execute(_DELETE_IDS_AT.format(table=table), (start, stop))
