"""ID index entries that wait in memory until their bucket is flushed. See the package docstring for terminology.

These entries must be restored at startup. Recomputing them would require reading a full round of 262,144 records, which
can amount to gigabytes. To avoid that, each flush also saves the locators of its 64 records in the ``id_journal`` table
and deletes the journal row from one round earlier. Journal rows are keyed by the log size at the flush (the ``turn``
column) and contain a CRC-32 followed by the locators.

The journal is only a cache, so a corrupt or missing row is recomputed from the records. However, if the table's page
structure is corrupt, the database must be rebuilt, as it must for any other table.
"""

from __future__ import annotations

import sqlite3
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field

from replicad.log.block import Block, next_border
from replicad.storage.sqlite.blocks import blocks_from
from replicad.storage.sqlite.ids.buckets import INCOMPLETE, Buckets
from replicad.storage.sqlite.ids.entries import (
    LOCATOR_BYTES,
    SELECTOR_AND_ENTRY,
    bytes_below,
    limit_keys,
    locators_of,
    summaries_of,
)
from replicad.storage.sqlite.ids.filters import GenerationFilters, take_filters
from replicad.storage.sqlite.ids.schedule import FLUSH_RECORDS
from replicad.storage.sqlite.rows import fetch_rows
from replicad.storage.store import parsing_block

JOURNAL = "id_journal"
_CHECKSUM_BYTES = 4


@dataclass(slots=True)
class IndexChange:
    """The changes that an append makes to the ID index. Rows are keyed by row number."""

    size: int  # log size after the append
    bucket_rows: dict[int, bytes] = field(default_factory=dict)
    journal_rows: dict[int, bytes] = field(default_factory=dict)
    expired_flush: int | None = None  # delete journal rows up to and including this flush
    written_bytes: dict[int, int] = field(default_factory=dict)  # bytes of waiting entries flushed, per bucket
    entries: dict[int, bytes] = field(default_factory=dict)  # of the intact ones among ``bucket_rows``


class WaitingEntries:
    """Entries that have not been flushed yet. Supports one writer thread and concurrent readers.

    An entry is added before its record is committed to disk and removed only after its bucket row is committed. Readers
    therefore see every entry, provided they read ``by_bucket`` first, then ``size``, then the database.

    Attributes:
        by_bucket: Each bucket's concatenated entries. Entries at or beyond offset ``size`` must be ignored.
        size: The log size.
        filters: The Bloom filters by generation.
        summaries: The open generation and, by bucket, a summary of its row (:func:`summaries_of`), which lets lookups
            skip it. A summary is None until this instance has written the row, and is read after ``by_bucket``.
        has_uncommitted: True between :meth:`add` and :meth:`committed`. Remains true if the append fails.
    """

    def __init__(self, connection: sqlite3.Connection, *, begin: int, size: int) -> None:
        """Restore the unflushed entries of a log that spans offsets ``[begin, size)``. Raises CorruptionError."""
        self.buckets = Buckets(connection)
        self.size = size
        self.filters: dict[int, GenerationFilters] = {}
        self.has_uncommitted = False
        self._schedule = self.buckets.schedule
        self.by_bucket = [b""] * self._schedule.buckets
        self.forget_summaries()
        self._locators_since_flush = b""  # accumulates the next journal row
        self._replay(connection, begin)

    def forget_summaries(self, generation: int = -1) -> None:
        """Make lookups read the open generation's rows until they have been flushed again."""
        self.summaries: tuple[int, list[bytes | None]] = generation, [None] * self._schedule.buckets

    def inherit_filters(self, previous: WaitingEntries | None) -> None:
        """After a truncation or a failed append, take over the filters of the generations that are still completed."""
        # If the stored secret has been corrupted, IDs now hash to other tags, which the filters would rule out.
        if previous is not None and previous.buckets.secret == self.buckets.secret:
            self.filters = take_filters(previous.filters, self._schedule.generations(begin=0, size=self.size)[:-1])

    def _replay(self, connection: sqlite3.Connection, begin: int) -> None:
        """Rebuild the in-memory entries from the journal, falling back to the records where necessary."""
        secret = self.buckets.secret
        start = max(begin, self.size - self._schedule.round_records)
        flushes = range(next_border(start), self.size + 1, FLUSH_RECORDS)
        journal = fetch_rows(connection, JOURNAL, flushes)
        for flush in flushes:
            locators = self._locators_in(flush, journal.get(flush, b""))
            self._add(locators or b"".join(stored_locators(connection, secret, start, flush)))
            for row in self._schedule.rows_at(flush):
                self.by_bucket[row % self._schedule.buckets] = b""
            start = flush
        self._locators_since_flush = b"".join(stored_locators(connection, secret, start, self.size))
        self._add(self._locators_since_flush)

    def _add(self, joined_locators: bytes) -> None:
        by_bucket = self.by_bucket
        buckets = len(by_bucket)
        for selector, entry in SELECTOR_AND_ENTRY.iter_unpack(joined_locators):
            by_bucket[selector % buckets] += entry

    def _journal_row(self, flush: int, joined_locators: bytes) -> bytes:
        checksum = zlib.crc32(self.buckets.secret + flush.to_bytes(8) + joined_locators)
        return checksum.to_bytes(_CHECKSUM_BYTES) + joined_locators

    def _locators_in(self, flush: int, data: bytes) -> bytes:
        """Return a journal row's concatenated locators (bucket-prefixed index entries), or b"" if it is corrupt."""
        joined_locators = data[_CHECKSUM_BYTES:]
        if len(joined_locators) % LOCATOR_BYTES or data != self._journal_row(flush, joined_locators):
            return b""
        return joined_locators

    def add(self, connection: sqlite3.Connection, new: Block, *, begin: int, commit_size: int) -> IndexChange:
        """Add ID index entries for newly appended records, and return the changes to write to the database.

        Call :meth:`committed` after the transaction commits. If the transaction fails, the writer must create a new
        ``WaitingEntries``, although readers may keep using this instance.
        """
        self.has_uncommitted = True
        change = IndexChange(new.end)
        flushes = range(next_border(new.first_offset), new.end + 1, FLUSH_RECORDS)
        stored = self._entries_before(connection, flushes, begin) if flushes else {}
        start = new.first_offset
        while start < new.end:
            flush = next_border(start)
            ids = new.ids[start - new.first_offset : flush - new.first_offset]
            locators = b"".join(locators_of(self.buckets.secret, ids, start))
            self._add(locators)
            self._locators_since_flush += locators
            if flush <= new.end:
                self._flush(flush, stored, change)
            start = flush
        if flushes:
            # After a truncation to the commit size, the journal rows from the preceding round are needed. Keep at most
            # two rounds, because a backup does not set its commit size until it finishes.
            round_records = self._schedule.round_records
            change.expired_flush = max(commit_size, new.end - round_records) - round_records
        return change

    def _entries_before(self, connection: sqlite3.Connection, flushes: range, begin: int) -> dict[int, bytes | None]:
        """Load the stored index entries for the bucket rows that are about to be flushed, keyed by row number.

        Entries for deleted records are pruned, except for those in the same flush interval as ``begin``. A corrupt
        row's value is None. Rows that have no earlier entries to preserve are omitted.
        """
        schedule = self._schedule
        previous_flushes: dict[int, int] = {}
        for flush in flushes:
            rows = schedule.rows_at(flush)
            previous_flush = flush - schedule.round_records
            starts_empty = flush == schedule.first_flush(rows.start) or previous_flush <= begin
            is_on_disk = previous_flush <= self.size  # otherwise that flush is part of this append
            if is_on_disk and not starts_empty:
                previous_flushes.update(dict.fromkeys(rows, previous_flush))
        stored = self.buckets.fetch(connection, previous_flushes)
        if begin:
            first_kept = begin - begin % FLUSH_RECORDS
            for row, entries in stored.items():
                if entries:
                    stored[row] = entries[bytes_below(entries, first_kept, near=self.size) :]
        return stored

    def _flush(self, flush: int, stored: dict[int, bytes | None], change: IndexChange) -> None:
        """Add the bucket and journal rows for one flush to ``change``.

        ``stored`` is updated too, because a large append can flush the same bucket more than once.
        """
        schedule = self._schedule
        for row in schedule.rows_at(flush):
            bucket = row % schedule.buckets
            waiting = self.by_bucket[bucket]
            new_entries = waiting[change.written_bytes.get(bucket, 0) :]
            change.written_bytes[bucket] = len(waiting)
            entries = stored.get(row, b"")
            if entries is None:  # writing a valid checksum would mask the loss of older entries
                change.bucket_rows[row] = INCOMPLETE
                continue
            entries += limit_keys(new_entries)
            stored[row] = change.entries[row] = entries
            change.bucket_rows[row] = self.buckets.encode(row, flush, entries)
        change.journal_rows[flush] = self._journal_row(flush, self._locators_since_flush)
        self._locators_since_flush = b""

    def committed(self, change: IndexChange) -> None:
        """Remove the flushed entries from memory once the append's transaction has committed."""
        if change.bucket_rows:
            self._summarize(change)
        self.size = change.size  # must come first, so that a reader that misses an entry here expects it on disk
        for bucket, length in change.written_bytes.items():
            self.by_bucket[bucket] = self.by_bucket[bucket][length:]
        self.has_uncommitted = False

    def _summarize(self, change: IndexChange) -> None:
        buckets = self._schedule.buckets
        generation = max(change.bucket_rows) // buckets
        if self.summaries[0] != generation:
            self.forget_summaries(generation)
        _, by_bucket = self.summaries
        first_row = generation * buckets
        summaries = dict(zip(change.entries, summaries_of(change.entries.values()), strict=True))
        for row in change.bucket_rows:
            if row >= first_row:
                by_bucket[row - first_row] = summaries.get(row)


def stored_ids_from(connection: sqlite3.Connection, start: int, stop: int) -> Iterator[tuple[int, list[bytes]]]:
    """Yield the first offset and the IDs of the records in ``[start, stop)``, by block. Raises CorruptionError."""
    for block in blocks_from(connection, start, stop):
        first_offset = max(start, block.first_offset)
        with parsing_block(first_offset):
            ids = block.ids()
        yield first_offset, ids[first_offset - block.first_offset : stop - block.first_offset]


def stored_locators(connection: sqlite3.Connection, secret: bytes, start: int, stop: int) -> list[bytes]:
    """Compute the bucket-prefixed ID index entries for the records in ``[start, stop)``. Raises CorruptionError."""
    locators = []
    for first_offset, ids in stored_ids_from(connection, start, stop):
        locators += locators_of(secret, ids, first_offset)
    return locators


def forget_journal(connection: sqlite3.Connection, start: int, stop: int) -> None:
    """Delete the journal rows that cover any record in ``[start, stop)``."""
    connection.execute("DELETE FROM id_journal WHERE turn > ? AND turn <= ?", (start, next_border(stop - 1)))
