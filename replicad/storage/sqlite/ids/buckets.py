"""The ``id_buckets`` table. See the package docstring for terminology.

Each row's data consists of a CRC-32 of the remainder, the round in which the row was written (u32), and the entries,
all big-endian. The checksum is seeded with the secret and the row number, so a misplaced row is detected as corrupt. If
the secret itself is corrupted, every row fails its checksum and is rebuilt using the secret's new value.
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
#: Placeholder for a row that is known to be missing entries. It fails validation until the row is rebuilt.
INCOMPLETE = b"\0"

_HEAD = struct.Struct(">II")  # the checksum and the round
_CHECKSUM_BYTES = 4
_ROUND_BYTES = 4


class Buckets:
    """Encodes and validates a database's bucket rows. Immutable and therefore thread-safe."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        """Load the database's hashing secret. Raises CorruptionError."""
        # Read as a blob because corrupt text may not be valid UTF-8.
        row = connection.execute("SELECT CAST(value AS BLOB) FROM meta WHERE key = ?", (ID_SECRET_KEY,)).fetchone()
        if row is None or not row[0]:
            raise CorruptionError("the ID index secret is missing: the file is corrupt")
        self.secret: bytes = row[0]
        self.schedule = schedule.SCHEDULE
        self._round_records = self.schedule.round_records
        self._seed = zlib.crc32(self.secret)

    def buckets_of(self, hashes: list[bytes]) -> list[int]:
        """Return the bucket number for each hash or locator."""
        buckets = self.schedule.buckets
        return [(hashed[0] << 8 | hashed[1]) % buckets for hashed in hashes]

    def encode(self, row: int, flush: int, entries: bytes) -> bytes:
        """Encode a bucket row: a checksum, the flush round for log size ``flush``, and the index entries."""
        rest = ((flush - 1) // self._round_records).to_bytes(_ROUND_BYTES) + entries
        return zlib.crc32(rest, self._seed ^ row).to_bytes(_CHECKSUM_BYTES) + rest

    def entries_of(self, row: int, flush: int, data: bytes) -> bytes | None:
        """Return the index entries that a bucket row had at log size ``flush``, or None if it is corrupt or stale."""
        if len(data) < _HEAD.size or (len(data) - _HEAD.size) % ENTRY_BYTES:
            return None
        checksum, stored_round = _HEAD.unpack_from(data)
        expected_round = (flush - 1) // self._round_records
        if stored_round < expected_round or checksum != zlib.crc32(data[_CHECKSUM_BYTES:], self._seed ^ row):
            return None
        entries = data[_HEAD.size :]
        if stored_round > expected_round:
            # Either the log has grown since the caller read its size, or the caller is undoing later flushes.
            return entries[: bytes_below(entries, flush, near=flush)]
        return entries

    def fetch(self, connection: sqlite3.Connection, flushes: Mapping[int, int]) -> dict[int, bytes | None]:
        """Read bucket rows and return their entries, or None for each row that is missing, corrupt or stale.

        ``flushes`` maps each row number to the log size at which the row was last flushed.
        """
        if not flushes:
            return {}
        stored = fetch_rows(connection, TABLE, sorted(flushes))  # sorted so that each page is read once
        return {row: self.entries_of(row, flush, stored.get(row, b"")) for row, flush in flushes.items()}

    def undo_flushes(self, connection: sqlite3.Connection, truncated: range) -> None:
        """Revert the bucket rows that were written when the records in ``truncated`` were appended.

        The same rows will be written again when new records are appended at those offsets. If the old rows were not
        reverted, a corrupt table could keep both versions of a row. The old version would still pass validation, so
        lookups could miss the IDs of the new records.

        Raises CorruptionError if the table is malformed.
        """
        missing: set[int] = set()
        for flush in range(next_border(truncated.start), truncated.stop + 1, schedule.FLUSH_RECORDS):
            rows = self.schedule.rows_at(flush)
            previous_flush = flush - self._round_records
            is_first = flush == self.schedule.first_flush(rows.start)
            if not is_first and previous_flush > truncated.start:  # already undone along with the earlier flush
                continue
            stored = fetch_rows(connection, TABLE, rows)
            missing.update(rows - stored.keys())
            for row, data in stored.items():
                entries = None if is_first else self.entries_of(row, previous_flush, data)
                stored[row] = INCOMPLETE if entries is None else self.encode(row, previous_flush, entries)
            store_rows(connection, TABLE, stored)
        # A row that a key lookup misses can reappear once SQLite moves it to another page.
        if missing and any(row in missing for (row,) in connection.execute("SELECT number FROM id_buckets").fetchall()):
            raise CorruptionError("the ID index buckets are out of order: the file is corrupt")
