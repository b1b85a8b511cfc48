"""The table ``ids``: the offset of each record's id. The master finds duplicates with it.

The ids of dropped records stay in the table until a sweep deletes them. So each query takes ``begin``, the oldest kept
offset, and ignores the rows below it.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence

from replicad.log.base import RETAIN_PREFIX, retain_id
from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.storage.sqlite.schema import check_types
from replicad.storage.sqlite.state import stored_begin

# One row for any number of ids: each row releases the GIL, and may have to wait for it again.
# "NOT BETWEEN" also returns a negative offset, which is damage: that id must not look new.
_FIND_IDS = """SELECT json_group_object(ids.id, ids."offset")
FROM json_each(?) AS sought CROSS JOIN ids ON ids.id = sought.value WHERE ids."offset" NOT BETWEEN 0 AND ? - 1"""

_IDS_BETWEEN = 'SELECT id, "offset" FROM ids WHERE id >= ? AND id < ? AND "offset" >= ? ORDER BY id LIMIT ?'

_LAST_ID = """SELECT id, "offset" FROM ids WHERE id >= ? AND id < ? AND "offset" >= ? AND "offset" < ?
ORDER BY id DESC LIMIT 1"""

# Without the ids of replicad's own records. Reads the ends of two ranges of the index, not all of it.
_GREATEST_ID = """SELECT ifnull((SELECT max(id) FROM ids WHERE id >= :after_reserved),
  ifnull((SELECT max(id) FROM ids WHERE id < :reserved), ''))"""
_RESERVED = {
    "reserved": RESERVED_ID_PREFIX,
    "after_reserved": RESERVED_ID_PREFIX[:-1] + chr(ord(RESERVED_ID_PREFIX[-1]) + 1),  # the first string after them
}

_DELETE_IDS = "DELETE FROM ids WHERE id IN (SELECT value FROM json_each(?))"
_DELETE_IDS_BELOW = f'{_DELETE_IDS} AND "offset" < ?'
_DELETE_IDS_AT = 'DELETE FROM ids WHERE "offset" >= ? AND "offset" < ?'


def find(connection: sqlite3.Connection, ids: Sequence[str], *, begin: int) -> dict[str, int]:
    """Return the offsets of those ids that are in the log."""
    (text,) = connection.execute(_FIND_IDS, (json.dumps(ids), begin)).fetchone()
    offsets: dict[str, int] = json.loads(text)
    check_types(tuple(offsets.values()), (int,) * len(offsets), "ids")
    return offsets


def between(connection: sqlite3.Connection, start: str, stop: str, *, begin: int, limit: int) -> dict[str, int]:
    """Return the offsets of the first ``limit`` ids from ``start`` up to ``stop``."""
    rows = connection.execute(_IDS_BETWEEN, (start, stop, begin, limit)).fetchall()
    return dict(check_types(row, (str, int), "ids") for row in rows)


def last(connection: sqlite3.Connection, start: str, stop: str, *, begin: int, size: int) -> tuple[str, int] | None:
    """Return the greatest id from ``start`` up to ``stop`` among the first ``size`` records, and its offset."""
    row = connection.execute(_LAST_ID, (start, stop, begin, size)).fetchone()
    return None if row is None else check_types(row, (str, int), "ids")


def greatest_posted(connection: sqlite3.Connection) -> str:
    """Return the greatest id, in string order, that a client posted; "" for none.

    Any greater id is new, so the master need not look it up on disk.
    """
    row = connection.execute(_GREATEST_ID, _RESERVED).fetchone()
    greatest: str = check_types(row, (str,), "ids")[0]
    return greatest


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


def delete_below(connection: sqlite3.Connection, ids: Sequence[str], offset: int) -> int:
    """Delete those of these ids that are indexed below ``offset``. Return their number."""
    return connection.execute(_DELETE_IDS_BELOW, (json.dumps(ids), offset)).rowcount


def delete_offsets(connection: sqlite3.Connection, start: int, stop: int) -> None:
    """Delete all ids that are indexed from offset ``start`` up to ``stop``. This reads the whole table."""
    connection.execute(_DELETE_IDS_AT, (start, stop))
