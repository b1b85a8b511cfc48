"""Determine when each ID index bucket is flushed, and to which row. See the package docstring for terminology.

A flush is identified by the log size at which it occurs. Once a bucket has been flushed at size N, all of its entries
for offsets below N are on disk.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from replicad.log.block import BLOCK_RECORDS

#: Flushes coincide with block boundaries, so the appends in between do not write to the index.
FLUSH_RECORDS = BLOCK_RECORDS
FLUSH_BUCKETS = 16


@dataclass(frozen=True, slots=True)
class Schedule:
    """The size parameters of the ID index. They are part of the file format, so only tests override the defaults.

    Bucket rows are numbered ``generation * buckets + bucket``.
    """

    buckets: int = 1 << 16
    generation_rounds: int = 64  # about 256 entries per full row, so that two rows fit in a page

    @property
    def round_records(self) -> int:
        return self.buckets // FLUSH_BUCKETS * FLUSH_RECORDS

    @property
    def generation_records(self) -> int:
        return self.round_records * self.generation_rounds

    def rows_at(self, flush: int) -> range:
        """Return the numbers of the rows that are flushed when the log reaches size ``flush``."""
        offset = flush - FLUSH_RECORDS
        first_bucket = offset % self.round_records // FLUSH_RECORDS * FLUSH_BUCKETS
        first_row = offset // self.generation_records * self.buckets + first_bucket
        return range(first_row, first_row + FLUSH_BUCKETS)

    def first_flush(self, row: int) -> int:
        """Return the log size at which a row is first written."""
        generation, bucket = divmod(row, self.buckets)
        return generation * self.generation_records + (bucket // FLUSH_BUCKETS + 1) * FLUSH_RECORDS

    def last_flush(self, bucket: int, size: int) -> int:
        """Return the log size at which the bucket was last flushed, given the current ``size``.

        The result is zero or negative if the bucket has never been flushed.
        """
        flush_in_round = (bucket // FLUSH_BUCKETS + 1) * FLUSH_RECORDS
        return size - (size - flush_in_round) % self.round_records

    def row_with(self, bucket: int, offset: int) -> int:
        """Return the number of the row in which ``bucket`` stores (or will store) its index entries for ``offset``."""
        next_flush = self.last_flush(bucket, offset) + self.round_records
        return self.rows_at(next_flush)[bucket % FLUSH_BUCKETS]

    def required_rows(self, buckets: set[int] | range, *, begin: int, size: int) -> dict[int, int]:
        """Return the rows that must exist for these buckets in a log that spans offsets ``[begin, size)``.

        The result maps each row number to the log size at which the row was last flushed. If that size is at most
        ``begin``, the row is omitted: it refers only to deleted records, and a node that joined the cluster at
        ``begin`` never wrote it.
        """
        flushes: dict[int, int] = {}
        for generation in self.generations(begin=begin, size=size):
            flushes |= self.rows_in(generation, buckets, begin=begin, size=size)
        return flushes

    def generations(self, *, begin: int, size: int) -> range:
        """Return the generations of a log that spans offsets ``[begin, size)``. All but the last are completed."""
        return range(begin // self.generation_records, size // self.generation_records + 1)

    def rows_in(self, generation: int, buckets: Iterable[int], *, begin: int, size: int) -> dict[int, int]:
        """Like :meth:`required_rows`, but for one generation."""
        round_records = self.round_records
        first_row = generation * self.buckets
        start = max(begin, generation * self.generation_records)
        stop = min(size, (generation + 1) * self.generation_records)
        flushes: dict[int, int] = {}
        for bucket in buckets:  # last_flush() is inlined to avoid a call per posted ID
            flush_in_round = (bucket // FLUSH_BUCKETS + 1) * FLUSH_RECORDS
            flush = stop - (stop - flush_in_round) % round_records
            if flush > start:
                flushes[first_row + bucket] = flush
        return flushes

    def first_kept_row(self, begin: int) -> int:
        """Return the lowest bucket row number to keep when the log's start offset is ``begin``.

        This is the first row of the oldest index generation that is still needed.
        """
        return begin // self.generation_records * self.buckets


SCHEDULE = Schedule()
