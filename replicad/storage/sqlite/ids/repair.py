"""Find damaged rows of ``id_buckets``, and rebuild them from the records. The package's docstring explains the terms.

A row's entries come from all records of its generation, which can be 17 million. So a reading thread hashes the
committed records in short steps, while the node goes on. The writing thread then adds the newest ones, and writes the
rows.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from replicad.storage.sqlite.ids.buckets import TABLE, Buckets
from replicad.storage.sqlite.ids.entries import BUCKET_BYTES, bytes_below, limit_keys
from replicad.storage.sqlite.ids.waiting import stored_hints
from replicad.storage.sqlite.rows import store_rows

_STEP_BUCKETS = 1024
_STEP_RECORDS = 4096
_MAX_ROWS = 8192  # in one repair, which keeps them in memory: about 15 MB


def bucket_ranges(buckets: Buckets) -> Iterator[range]:
    """Yield all buckets, in ranges that are quick to check."""
    count = buckets.schedule.buckets
    for first in range(0, count, _STEP_BUCKETS):
        yield range(first, min(first + _STEP_BUCKETS, count))


def damaged_rows(connection: sqlite3.Connection, buckets: Buckets, numbers: range, kept: range) -> list[int]:
    """Return the damaged and missing rows of these buckets, in a log with the ``kept`` offsets."""
    turns = list(buckets.schedule.required_rows(numbers, begin=kept.start, size=kept.stop).items())
    rows = []
    for first in range(0, len(turns), _STEP_BUCKETS):
        stored = buckets.fetch(connection, dict(turns[first : first + _STEP_BUCKETS]))
        rows += [row for row, entries in stored.items() if entries is None]
    return rows


class BucketRepair:
    """One repair of some damaged rows of one generation. Repeat it with a new object until it finds none.

    Each call gets ``kept``: the offsets that the log has at that time.
    """

    def __init__(self, buckets: Buckets) -> None:
        self._buckets = buckets
        self._schedule = buckets.schedule
        self._unchecked = list(bucket_ranges(buckets))
        self._generation = 0  # that of the first damaged row
        self._entries: dict[int, bytearray] = {}  # of the damaged rows, by bucket
        self._hashed_to = 0  # the entries are complete below this offset

    @property
    def rows(self) -> list[int]:
        """The damaged rows that were found so far."""
        return [self._generation * self._schedule.buckets + bucket for bucket in self._entries]

    def step(self, connection: sqlite3.Connection, kept: range, *, commit_size: int) -> bool:
        """Check some rows, or else hash some committed records. Return whether more is left. Raises CorruptionError."""
        if self._unchecked and len(self._entries) < _MAX_ROWS:
            for row in damaged_rows(connection, self._buckets, self._unchecked.pop(), kept):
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
        """Return those of these offsets whose entries are still needed."""
        if not self._entries:
            return range(0)
        first = self._generation * self._schedule.generation_records
        # The first turn of a generation writes entries that have waited for up to a round.
        start = max(kept.start, self._hashed_to, first - self._schedule.round_records)
        return range(start, min(kept.stop, first + self._schedule.generation_records))

    def _hash(self, connection: sqlite3.Connection, offsets: range) -> None:
        if not offsets:
            return
        hints = stored_hints(connection, self._buckets.secret, offsets.start, offsets.stop)
        for bucket, hint in zip(self._buckets.buckets_of(hints), hints, strict=True):
            if bucket in self._entries:
                self._entries[bucket] += hint[BUCKET_BYTES:]
        self._hashed_to = offsets.stop

    def write(self, connection: sqlite3.Connection, kept: range) -> None:
        """Hash the remaining records and write the rows, in the caller's transaction. Raises CorruptionError."""
        self._hash(connection, self._unhashed(kept))
        turns = self._schedule.required_rows(set(self._entries), begin=kept.start, size=kept.stop)
        rows = {row: self._row_at(row, turns[row]) for row in self.rows if row in turns}
        store_rows(connection, TABLE, rows)

    def _row_at(self, row: int, last_turn: int) -> bytes:
        """Return the data that the row's turns would have written."""
        round_records = self._schedule.round_records
        entries = bytes(self._entries[row % self._schedule.buckets])
        first_turn = self._schedule.first_turn(row)
        start = bytes_below(entries, first_turn - round_records, near=last_turn)
        parts = []
        for turn in range(first_turn, last_turn + 1, round_records):
            stop = bytes_below(entries, turn, near=last_turn)
            parts.append(limit_keys(entries[start:stop]))
            start = stop
        return self._buckets.encode(row, last_turn, b"".join(parts))
