"""Copy a live log into a new database inside SQLite, so that no row passes through Python. Nothing is verified.

A long read transaction would keep the node from recycling its write-ahead log. Committed rows and completed generations
of the ID index never change, so they are copied in many short transactions. One final snapshot adds whatever can
change, which is mostly the open generation (up to 118 MB).

Two things can happen to rows that were already copied: retention deletes them, or an order erases their content. The
caller must therefore sweep the copy, and apply the orders to it.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from replicad.log.block import BLOCK_RECORDS, next_border
from replicad.log.limits import MAX_INT64
from replicad.log.tree import TILE_WIDTH
from replicad.progress import Progress, ReportProgress
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.ids import reserved, schedule
from replicad.storage.sqlite.ids.waiting import stored_ids_from
from replicad.storage.sqlite.state import intact_state, stored_start_offset

#: Limits for one transaction, which also syncs the copy, so that the node never waits behind a large flush.
STEP_BYTES = 8 << 20
_STEP_RECORDS = 1 << 15
_STEP_ROWS = 4096  # of the ID index

_BLOCK_SIZES = "SELECT first_offset, length(data) FROM main.blocks WHERE first_offset >= ? AND first_offset < ?"
_COPY_IDS = """INSERT INTO copy.ids SELECT * FROM main.ids WHERE id > :after AND id <= :last AND "offset" < :size"""
_LAST_OF_NEXT_IDS = "SELECT max(id) FROM (SELECT id FROM main.ids WHERE id > ? ORDER BY id LIMIT ?)"
_COPY_META = "REPLACE INTO copy.meta SELECT * FROM main.meta WHERE key IN (?, ?)"
# The table of orders, and with it their schema version, is added later if there are any.
_COPY_VERSION = """UPDATE copy.meta
SET value = (SELECT min(value, ?) FROM main.meta WHERE key = 'schema_version') WHERE key = 'schema_version'"""


@contextmanager
def copying_rows(source: Path, target: Path) -> Iterator[RowCopy]:
    """Connect to a log and to an empty, closed one. If the ``with`` block fails, ``target`` is left corrupt."""
    with closing(database.open_reader(source)) as connection:
        connection.execute("ATTACH ? AS copy", (database.uri_of(target, mode="rw"),))
        connection.execute("PRAGMA copy.journal_mode = OFF")
        connection.execute("PRAGMA copy.secure_delete = ON")
        yield RowCopy(connection)


class RowCopy:
    """A copy in progress. Its methods raise sqlite3.Error or CorruptionError."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._first = stored_start_offset(connection)
        self._size = _aligned(self._first)  # the rows of all records below this offset have been copied
        self._bucket_row = schedule.SCHEDULE.first_kept_row(self._first)  # likewise for the ID index
        self._reserved_size: int | None = None  # and for the reserved IDs

    def copy_committed(self, progress: ReportProgress) -> None:
        """Copy the rows that can no longer change, until the copy has nearly caught up."""
        self._copy_records(progress)
        if self._reserved_size is None:
            self._reserved_size = self._size
            self._copy_reserved_ids()
        open_row = schedule.SCHEDULE.first_kept_row(self._size)
        for row in range(self._bucket_row, open_row, _STEP_ROWS):
            self._replace("id_buckets", "number", row, min(row + _STEP_ROWS, open_row))
        self._bucket_row = open_row
        self._copy_records(progress)

    def copy_rest(self) -> int:
        """Complete the copy from one snapshot, and return its size. Both methods may be called again afterward."""
        connection = self._connection
        connection.execute("BEGIN")
        size = intact_state(connection).size
        self._replace_offsets(self._size, MAX_INT64)
        self._replace("id_buckets", "number", self._bucket_row, MAX_INT64)
        self._replace("tiles", "level", 1, MAX_INT64)
        self._replace("id_journal", "turn", 0, MAX_INT64)
        self._replace("state", "one", 0, MAX_INT64)
        connection.execute(_COPY_META, (schema.BASE_KEY, schema.ID_SECRET_KEY))
        connection.execute(_COPY_VERSION, (str(schema.ERASED_SCHEMA_VERSION),))
        connection.execute("COMMIT")
        return size

    def finish(self, path: Path) -> None:
        """Index the newest reserved IDs of the copy at ``path``, by reading its own records."""
        with closing(database.connect(path, mode="rw")) as copy:
            copy.execute("PRAGMA journal_mode = OFF")
            copy.execute("INSERT INTO ids_copy SELECT * FROM ids")
            start = max(self._reserved_size or 0, stored_start_offset(copy))
            copy.execute("BEGIN")
            for first_offset, ids in stored_ids_from(copy, start, intact_state(copy).size):
                if offsets := reserved.reserved_among([name.decode("ascii", "replace") for name in ids], first_offset):
                    reserved.store(copy, offsets)
            copy.execute("COMMIT")

    def _copy_records(self, progress: ReportProgress) -> None:
        connection = self._connection
        while True:
            state = intact_state(connection)
            self._size = max(self._size, _aligned(stored_start_offset(connection)))
            committed = _aligned(state.commit_size)
            if self._size >= committed:
                return
            stop = self._end_of_step(min(committed, self._size + _STEP_RECORDS))
            connection.execute("BEGIN")
            self._replace_offsets(self._size, stop)
            connection.execute("COMMIT")
            self._size = stop
            progress(Progress("backing up", stop - self._first, state.size - self._first))
            if stop == committed:
                return

    def _end_of_step(self, limit: int) -> int:
        size_bytes = 0
        for first_offset, length in self._connection.execute(_BLOCK_SIZES, (self._size, limit)).fetchall():
            size_bytes += length or 0
            if size_bytes >= STEP_BYTES:
                return min(limit, next_border(max(self._size, first_offset)))  # a corrupt table can return any row
        return limit

    def _copy_reserved_ids(self) -> None:
        """Copy the reserved IDs of the records that have been copied. This table is ordered by ID, not by offset."""
        after = ""
        while last := self._connection.execute(_LAST_OF_NEXT_IDS, (after, _STEP_RECORDS)).fetchone()[0]:
            if not isinstance(last, str) or last <= after:
                return  # the table is corrupt, which the verification of the copy reports
            self._connection.execute(_COPY_IDS, {"after": after, "last": last, "size": self._size})
            after = last

    def _replace_offsets(self, start: int, stop: int) -> None:
        self._replace("blocks", "first_offset", start, stop)
        self._replace("batches", "first_offset", start, stop)
        self._replace("times", "number", start, stop)
        self._replace("tiles", 'level = 0 AND "index"', start // TILE_WIDTH, stop // TILE_WIDTH)

    def _replace(self, table: str, key: str, start: int, stop: int) -> None:
        """Make the copy's rows with a key in ``[start, stop)`` equal to the source's."""
        where = f"WHERE {key} >= {start} AND {key} < {stop}"
        self._connection.execute(f"DELETE FROM copy.{table} {where}")  # noqa: S608 - constants and integers
        self._connection.execute(f"INSERT INTO copy.{table} SELECT * FROM main.{table} {where}")  # noqa: S608


def _aligned(offset: int) -> int:
    """Round down to an offset that no block crosses. An erasure or a repair can move all other block boundaries."""
    return offset - offset % BLOCK_RECORDS
