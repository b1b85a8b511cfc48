"""Find corrupt ``id_buckets`` rows and rebuild them from the records. See the package docstring for terminology.

Rebuilding a row requires hashing every record in its generation, up to 17 million. To keep the node responsive, a
reader thread hashes the committed records in short steps. The writer thread then adds the newest records and writes the
rows.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from replicad.storage.sqlite.ids import schedule
from replicad.storage.sqlite.ids.buckets import TABLE, Buckets
from replicad.storage.sqlite.ids.entries import BUCKET_BYTES, bytes_below, limit_keys
from replicad.storage.sqlite.ids.waiting import stored_locators
from replicad.storage.sqlite.rows import store_rows

_STEP_BUCKETS = 1024
_STEP_RECORDS = 4096
_MAX_ROWS = 8192  # per pass; holding this many rows in memory takes about 15 MB


def bucket_ranges() -> Iterator[range]:
    """Split the bucket numbers into ranges that are small enough to check quickly."""
    count = schedule.SCHEDULE.buckets
    for first in range(0, count, _STEP_BUCKETS):
        yield range(first, min(first + _STEP_BUCKETS, count))


def corrupt_rows(connection: sqlite3.Connection, buckets: Buckets, numbers: range, kept: range) -> list[int]:
    """Return the corrupt or missing rows of the given buckets. ``kept`` is the log's retained offset range."""
    flushes = list(buckets.schedule.required_rows(numbers, begin=kept.start, size=kept.stop).items())
    rows = []
    for first in range(0, len(flushes), _STEP_BUCKETS):
        stored = buckets.fetch(connection, dict(flushes[first : first + _STEP_BUCKETS]))
        rows += [row for row, entries in stored.items() if entries is None]
    return rows


class BucketRepair:
    """Rebuilds corrupt bucket rows in the ID index.

    Each instance repairs rows from only one generation, so repeat with a new instance until no corrupt rows remain. In
    all methods, ``kept`` is the range of offsets that the log currently retains.
    """

    def __init__(self, buckets: Buckets) -> None:
        self._buckets = buckets
        self._schedule = buckets.schedule
        self._unchecked = list(bucket_ranges())
        self._generation = 0  # generation of the first corrupt row
        self._entries: dict[int, bytearray] = {}  # rebuilt entries, keyed by bucket
        self._hashed_to = 0  # the entries are complete below this offset

    @property
    def rows(self) -> list[int]:
        """The corrupt rows found so far."""
        return [self._generation * self._schedule.buckets + bucket for bucket in self._entries]

    def step(self, connection: sqlite3.Connection, kept: range, *, commit_size: int) -> bool:
        """Perform one short repair step and return whether any work remains. Raises CorruptionError.

        A step either checks a group of bucket rows or hashes a group of committed records.
        """
        if self._unchecked and len(self._entries) < _MAX_ROWS:
            for row in corrupt_rows(connection, self._buckets, self._unchecked.pop(), kept):
                generation, bucket = divmod(row, self._schedule.buckets)
                if not self._entries:
                    self._generation = generation
                if generation == self._generation:
                    self._entries[bucket] = bytearray()
            return True
        # Uncommitted records may be truncated before the next step.
        offsets = self._unhashed(range(kept.start, min(kept.stop, commit_size)))
        self._hash(connection, offsets[:_STEP_RECORDS])
        return len(offsets) > _STEP_RECORDS

    def _unhashed(self, kept: range) -> range:
        """Return the offsets in ``kept`` whose records still need to be hashed for this repair."""
        if not self._entries:
            return range(0)
        first = self._generation * self._schedule.generation_records
        # A generation's first flush includes entries from up to one round earlier.
        start = max(kept.start, self._hashed_to, first - self._schedule.round_records)
        return range(start, min(kept.stop, first + self._schedule.generation_records))

    def _hash(self, connection: sqlite3.Connection, offsets: range) -> None:
        if not offsets:
            return
        locators = stored_locators(connection, self._buckets.secret, offsets.start, offsets.stop)
        for bucket, locator in zip(self._buckets.buckets_of(locators), locators, strict=True):
            if bucket in self._entries:
                self._entries[bucket] += locator[BUCKET_BYTES:]
        self._hashed_to = offsets.stop

    def write(self, connection: sqlite3.Connection, kept: range) -> None:
        """Hash the remaining records and write the rows within the caller's transaction. Raises CorruptionError."""
        self._hash(connection, self._unhashed(kept))
        flushes = self._schedule.required_rows(set(self._entries), begin=kept.start, size=kept.stop)
        rows = {row: self._row_at(row, flushes[row]) for row in self.rows if row in flushes}
        store_rows(connection, TABLE, rows)

    def _row_at(self, row: int, last_flush: int) -> bytes:
        """Build the data for a repaired bucket row, matching what would have been written during normal appends."""
        round_records = self._schedule.round_records
        entries = bytes(self._entries[row % self._schedule.buckets])
        first_flush = self._schedule.first_flush(row)
        start = bytes_below(entries, first_flush - round_records, near=last_flush)
        parts = []
        for flush in range(first_flush, last_flush + 1, round_records):
            stop = bytes_below(entries, flush, near=last_flush)
            parts.append(limit_keys(entries[start:stop]))
            start = stop
        return self._buckets.encode(row, last_flush, b"".join(parts))
