"""The entries that wait in memory for the turns of their buckets. The package's docstring explains the terms.

A start must restore the entries of the last round. Its 262,144 records can have gigabytes, so each turn also writes the
hints of its 64 records to the table ``id_journal``, and deletes those of a round ago. A row's number is the turn, and
its data is a CRC-32 and the hints. The journal is only a cache: if a row is damaged or missing, its records are read.
Damage to the structure of its pages needs a rebuild, as in any table.
"""

from __future__ import annotations

import sqlite3
import zlib
from dataclasses import dataclass, field

from replicad.log.block import Block, next_border
from replicad.storage.sqlite.blocks import blocks_from
from replicad.storage.sqlite.ids.buckets import INCOMPLETE, Buckets
from replicad.storage.sqlite.ids.entries import HINT_BYTES, SELECTOR_AND_ENTRY, bytes_below, hints_of, limit_keys
from replicad.storage.sqlite.ids.schedule import TURN_RECORDS
from replicad.storage.sqlite.rows import fetch_rows
from replicad.storage.store import parsing_block

JOURNAL = "id_journal"
_CHECKSUM_BYTES = 4


@dataclass(slots=True)
class IndexChange:
    """What an append does to the index. Rows are by their numbers."""

    size: int  # of the log after the append
    bucket_rows: dict[int, bytes] = field(default_factory=dict)
    journal_rows: dict[int, bytes] = field(default_factory=dict)
    expired_turn: int | None = None  # the journal is deleted up to this turn
    written_bytes: dict[int, int] = field(default_factory=dict)  # by bucket: how much of its waiting entries is written


class WaitingEntries:
    """The entries that are not in the rows of their buckets yet. One thread changes them, while others read.

    An entry is added before its record is committed to disk, and removed after its bucket's row is. So a reader misses
    none if it reads in this order: ``by_bucket``, then ``size``, then the database.

    Attributes:
        by_bucket: The joined entries of each bucket. Those with offsets from ``size`` on do not count.
        size: The log's size.
        has_uncommitted: True from :meth:`add` until :meth:`committed`, and so for good if that append fails.
    """

    def __init__(self, connection: sqlite3.Connection, *, begin: int, size: int) -> None:
        """Restore the entries of a log with the offsets from ``begin`` up to ``size``. Raises CorruptionError."""
        self.buckets = Buckets(connection)
        self.size = size
        self.has_uncommitted = False
        self._schedule = self.buckets.schedule
        self.by_bucket = [bytearray() for _ in range(self._schedule.buckets)]
        self._hints_since_turn = b""  # joined, for the next row of the journal
        self._replay(connection, begin)

    def _replay(self, connection: sqlite3.Connection, begin: int) -> None:
        """Repeat in memory what the appends of the last round did."""
        secret = self.buckets.secret
        start = max(begin, self.size - self._schedule.round_records)
        turns = range(next_border(start), self.size + 1, TURN_RECORDS)
        journal = fetch_rows(connection, JOURNAL, turns)
        for turn in turns:
            hints = self._hints_in(turn, journal.get(turn, b""))
            self._add(hints or b"".join(stored_hints(connection, secret, start, turn)))
            for row in self._schedule.rows_at(turn):
                self.by_bucket[row % self._schedule.buckets].clear()
            start = turn
        self._hints_since_turn = b"".join(stored_hints(connection, secret, start, self.size))
        self._add(self._hints_since_turn)

    def _add(self, joined_hints: bytes) -> None:
        by_bucket = self.by_bucket
        buckets = len(by_bucket)
        for selector, entry in SELECTOR_AND_ENTRY.iter_unpack(joined_hints):
            by_bucket[selector % buckets] += entry

    def _journal_row(self, turn: int, joined_hints: bytes) -> bytes:
        checksum = zlib.crc32(self.buckets.secret + turn.to_bytes(8) + joined_hints)
        return checksum.to_bytes(_CHECKSUM_BYTES) + joined_hints

    def _hints_in(self, turn: int, data: bytes) -> bytes:
        """Return the joined hints in a row of the journal; b"" if it is damaged."""
        joined_hints = data[_CHECKSUM_BYTES:]
        if len(joined_hints) % HINT_BYTES or data != self._journal_row(turn, joined_hints):
            return b""
        return joined_hints

    def add(self, connection: sqlite3.Connection, new: Block, *, begin: int, commit_size: int) -> IndexChange:
        """Add the entries of the log's next records, and return what their append must write.

        After its commit, call :meth:`committed`. If it fails, readers may go on, but the writer needs a new object.
        """
        self.has_uncommitted = True
        change = IndexChange(new.end)
        turns = range(next_border(new.first_offset), new.end + 1, TURN_RECORDS)
        stored = self._entries_before(connection, turns, begin) if turns else {}
        start = new.first_offset
        while start < new.end:
            turn = next_border(start)
            ids = new.ids[start - new.first_offset : turn - new.first_offset]
            hints = b"".join(hints_of(self.buckets.secret, ids, start))
            self._add(hints)
            self._hints_since_turn += hints
            if turn <= new.end:
                self._take_turn(turn, stored, change)
            start = turn
        if turns:
            # A truncation to the commit size needs the round before that. A backup gets its commit size only at its
            # end, so no more than two rounds are kept.
            round_records = self._schedule.round_records
            change.expired_turn = max(commit_size, new.end - round_records) - round_records
        return change

    def _entries_before(self, connection: sqlite3.Connection, turns: range, begin: int) -> dict[int, bytes | None]:
        """Return the stored entries of the rows that these turns extend, without those of most dropped records.

        A damaged row has None. A row that begins empty is left out.
        """
        schedule = self._schedule
        previous_turns: dict[int, int] = {}
        for turn in turns:
            rows = schedule.rows_at(turn)
            previous_turn = turn - schedule.round_records
            begins_empty = turn == schedule.first_turn(rows.start) or previous_turn <= begin
            is_on_disk = previous_turn <= self.size  # otherwise that turn belongs to the same append
            if is_on_disk and not begins_empty:
                previous_turns.update(dict.fromkeys(rows, previous_turn))
        stored = self.buckets.fetch(connection, previous_turns)
        if begin:
            first_kept = begin - begin % TURN_RECORDS
            for row, entries in stored.items():
                if entries:
                    stored[row] = entries[bytes_below(entries, first_kept, near=self.size) :]
        return stored

    def _take_turn(self, turn: int, stored: dict[int, bytes | None], change: IndexChange) -> None:
        """Add the rows of one turn to ``change``. Update ``stored`` too: an append can be longer than a round."""
        schedule = self._schedule
        for row in schedule.rows_at(turn):
            bucket = row % schedule.buckets
            waiting = self.by_bucket[bucket]
            new_entries = bytes(waiting[change.written_bytes.get(bucket, 0) :])
            change.written_bytes[bucket] = len(waiting)
            entries = stored.get(row, b"")
            if entries is None:  # a new checksum would hide that older entries are lost
                change.bucket_rows[row] = INCOMPLETE
                continue
            entries += limit_keys(new_entries)
            stored[row] = entries
            change.bucket_rows[row] = self.buckets.encode(row, turn, entries)
        change.journal_rows[turn] = self._journal_row(turn, self._hints_since_turn)
        self._hints_since_turn = b""

    def committed(self, change: IndexChange) -> None:
        """Forget the entries that the append has written."""
        self.size = change.size  # first, so that a reader who misses an entry here requires the row that has it
        for bucket, length in change.written_bytes.items():
            del self.by_bucket[bucket][:length]
        self.has_uncommitted = False


def stored_hints(connection: sqlite3.Connection, secret: bytes, start: int, stop: int) -> list[bytes]:
    """Compute the hints of the records from ``start`` up to ``stop``. Raises CorruptionError."""
    hints = []
    for block in blocks_from(connection, start, stop):
        first_offset = max(start, block.first_offset)
        with parsing_block(first_offset):
            ids = block.ids()
        hints += hints_of(secret, ids[first_offset - block.first_offset : stop - block.first_offset], first_offset)
    return hints


def forget_journal(connection: sqlite3.Connection, start: int, stop: int) -> None:
    """Delete the rows of the journal that have hints of the records from ``start`` up to ``stop``."""
    connection.execute("DELETE FROM id_journal WHERE turn > ? AND turn <= ?", (start, next_border(stop - 1)))
