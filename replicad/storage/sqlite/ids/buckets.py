"""The table ``id_buckets``. The package's docstring explains the terms.

A row's data is, big-endian: a CRC-32 of the rest, the round in which the row was written (u32), and the entries. The
checksum's start value depends on the secret and on the row's number. So a row under another number is damaged, and if
the secret is damaged, all rows are: they are then rebuilt with the secret as it is now.
"""

from __future__ import annotations

import sqlite3
import struct
import zlib
from collections.abc import Mapping

from replicad.errors import CorruptionError
from replicad.log.block import next_border
from replicad.storage.sqlite.ids import schedule
from replicad.storage.sqlite.ids.entries import ENTRY_BYTES, bytes_below
from replicad.storage.sqlite.rows import fetch_rows, store_rows
from replicad.storage.sqlite.schema import ID_SECRET_KEY

TABLE = "id_buckets"
#: The data of a row that is known to lack entries. It fails the checks, so it stays damaged until it is rebuilt.
INCOMPLETE = b"\0"

_HEAD = struct.Struct(">II")  # the checksum and the round
_CHECKSUM_BYTES = 4
_ROUND_BYTES = 4


class Buckets:
    """Encodes and checks the rows of one file. It never changes, so all threads can use it."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        """Read the file's secret. Raises CorruptionError."""
        # As a blob, because a damaged text may not be UTF-8.
        row = connection.execute("SELECT CAST(value AS BLOB) FROM meta WHERE key = ?", (ID_SECRET_KEY,)).fetchone()
        if row is None or not row[0]:
            raise CorruptionError("the secret of the index of ids is missing: the file is damaged")
        self.secret: bytes = row[0]
        self.schedule = schedule.SCHEDULE
        self._round_records = self.schedule.round_records
        self._seed = zlib.crc32(self.secret)

    def buckets_of(self, hashes: list[bytes]) -> list[int]:
        """Return the bucket of each hash or hint."""
        buckets = self.schedule.buckets
        return [(hashed[0] << 8 | hashed[1]) % buckets for hashed in hashes]

    def encode(self, row: int, turn: int, entries: bytes) -> bytes:
        """Return the data of a row after this turn."""
        rest = ((turn - 1) // self._round_records).to_bytes(_ROUND_BYTES) + entries
        return zlib.crc32(rest, self._seed ^ row).to_bytes(_CHECKSUM_BYTES) + rest

    def entries_of(self, row: int, turn: int, data: bytes) -> bytes | None:
        """Return the entries that a row had after this turn; None if it is damaged, or has missed the turn."""
        if len(data) < _HEAD.size or (len(data) - _HEAD.size) % ENTRY_BYTES:
            return None
        checksum, stored_round = _HEAD.unpack_from(data)
        expected_round = (turn - 1) // self._round_records
        if stored_round < expected_round or checksum != zlib.crc32(data[_CHECKSUM_BYTES:], self._seed ^ row):
            return None
        entries = data[_HEAD.size :]
        if stored_round > expected_round:
            # The log has grown since the caller saw its size. Or the caller undoes the later turns.
            return entries[: bytes_below(entries, turn, near=turn)]
        return entries

    def fetch(self, connection: sqlite3.Connection, turns: Mapping[int, int]) -> dict[int, bytes | None]:
        """Return the result of :meth:`entries_of` for rows with their last turns. A missing row gives None."""
        if not turns:
            return {}
        stored = fetch_rows(connection, TABLE, sorted(turns))  # in order, so that each page is read once
        return {row: self.entries_of(row, turn, stored.get(row, b"")) for row, turn in turns.items()}

    def undo_turns(self, connection: sqlite3.Connection, truncated: range) -> None:
        """Undo the turns of these offsets. Raises CorruptionError if the structure of the table is damaged.

        Other records repeat these turns. If a damaged table then kept the old row beside the new one, the old one would
        pass the checks, and the ids of those records would look new.
        """
        missing: set[int] = set()
        for turn in range(next_border(truncated.start), truncated.stop + 1, schedule.TURN_RECORDS):
            rows = self.schedule.rows_at(turn)
            previous_turn = turn - self._round_records
            is_first = turn == self.schedule.first_turn(rows.start)
            if not is_first and previous_turn > truncated.start:  # undone together with that turn
                continue
            stored = fetch_rows(connection, TABLE, rows)
            missing.update(rows - stored.keys())
            for row, data in stored.items():
                entries = None if is_first else self.entries_of(row, previous_turn, data)
                stored[row] = INCOMPLETE if entries is None else self.encode(row, previous_turn, entries)
            store_rows(connection, TABLE, stored)
        # A row that a search by its number misses can be found again after SQLite has moved it to another page.
        if missing and any(row in missing for (row,) in connection.execute("SELECT number FROM id_buckets").fetchall()):
            raise CorruptionError("the buckets of the index of ids are out of order: the file is damaged")
