"""The table ``ids``: the reserved ids, those of replicad's own records, in their order and with their offsets.

The buckets have these ids too, but cannot tell which is the greatest: the newest position of a consumer, or the newest
retain record. The ids of dropped records stay in the table until a sweep deletes them. So each query takes ``begin``,
the oldest kept offset, and ignores the rows below it.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence

from replicad.log.base import RETAIN_PREFIX, retain_id
from replicad.log.batch import Append
from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.storage.sqlite.schema import check_types
from replicad.storage.sqlite.state import stored_begin

_LAST_ID = """SELECT id, "offset" FROM ids WHERE id >= ? AND id < ? AND "offset" >= ? AND "offset" < ?
ORDER BY id DESC LIMIT 1"""

_DELETE_IDS = "DELETE FROM ids WHERE id IN (SELECT value FROM json_each(?))"
_DELETE_IDS_AT = 'DELETE FROM ids WHERE "offset" >= ? AND "offset" < ?'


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
    """Return the greatest id from ``start`` up to ``stop`` among the first ``size`` records, and its offset."""
    row = connection.execute(_LAST_ID, (start, stop, begin, size)).fetchone()
    return None if row is None else check_types(row, (str, int), "ids")


def complete_from(connection: sqlite3.Connection) -> int:
    """Return the offset from which on all ids are unique, and are in the index with their own offsets.

    A retain record allows nodes to drop the records below its begin, and a master that has dropped them accepts their
    ids again. This node may still keep those records. Then an id can be in its log twice, and the index has the newer.
    """
    newest_retain = last(connection, RETAIN_PREFIX, retain_id(MAX_INT64), begin=0, size=MAX_INT64)
    begin = stored_begin(connection)
    if newest_retain is None:
        return begin
    record_id, offset = newest_retain
    digits = record_id.removeprefix(RETAIN_PREFIX)  # the id of a retain record ends with its begin
    if digits.isascii() and digits.isdigit() and int(digits) < offset:
        return max(begin, int(digits))
    return begin  # the row is damaged


def delete(connection: sqlite3.Connection, ids: Sequence[str]) -> int:
    """Delete these ids. Return how many of them the index had."""
    return connection.execute(_DELETE_IDS, (json.dumps(ids),)).rowcount


def delete_offsets(connection: sqlite3.Connection, start: int, stop: int) -> None:
    """Delete all ids that are indexed from offset ``start`` up to ``stop``. This reads the whole table."""
    connection.execute(_DELETE_IDS_AT, (start, stop))
