"""When each bucket of the index of ids is written, and to which row. The package's docstring explains the terms.

A turn is named by the log's size at which it happens. After it, the bucket has the entries of all lower offsets.
"""

from __future__ import annotations

from dataclasses import dataclass

from replicad.log.block import BLOCK_RECORDS

#: Buckets have their turns when a block is full, so the appends in between do not touch the index.
TURN_RECORDS = BLOCK_RECORDS
TURN_BUCKETS = 16


@dataclass(frozen=True, slots=True)
class Schedule:
    """The dimensions of the index. They are part of the file's format; only tests use smaller ones.

    The row of a bucket in a generation has the number ``generation * buckets + bucket``.
    """

    buckets: int = 1 << 16
    generation_rounds: int = 64  # a full row then has about 256 entries, so two of them fit into a page

    @property
    def round_records(self) -> int:
        return self.buckets // TURN_BUCKETS * TURN_RECORDS

    @property
    def generation_records(self) -> int:
        return self.round_records * self.generation_rounds

    def rows_at(self, turn: int) -> range:
        """Return the numbers of the rows that are written at this turn."""
        offset = turn - TURN_RECORDS
        first_bucket = offset % self.round_records // TURN_RECORDS * TURN_BUCKETS
        first_row = offset // self.generation_records * self.buckets + first_bucket
        return range(first_row, first_row + TURN_BUCKETS)

    def first_turn(self, row: int) -> int:
        """Return the turn that creates this row."""
        generation, bucket = divmod(row, self.buckets)
        return generation * self.generation_records + (bucket // TURN_BUCKETS + 1) * TURN_RECORDS

    def last_turn(self, bucket: int, size: int) -> int:
        """Return the bucket's last turn in a log of this size; not above 0 if it has had none."""
        turn_in_round = (bucket // TURN_BUCKETS + 1) * TURN_RECORDS
        return size - (size - turn_in_round) % self.round_records

    def row_with(self, bucket: int, offset: int) -> int:
        """Return the row of this bucket that has, or will have, the entries of this offset."""
        next_turn = self.last_turn(bucket, offset) + self.round_records
        return self.rows_at(next_turn)[bucket % TURN_BUCKETS]

    def required_rows(self, buckets: set[int] | range, *, begin: int, size: int) -> dict[int, int]:
        """Return the rows that these buckets must have in a log from ``begin`` up to ``size``, with their last turns.

        A row whose last turn is at or below ``begin`` has only dropped records. It is not required: a node that began
        its log there has never written it.
        """
        round_records = self.round_records
        generation_records = self.generation_records
        turns = {}
        for generation in range(begin // generation_records, size // generation_records + 1):
            first_row = generation * self.buckets
            start = max(begin, generation * generation_records)
            stop = min(size, (generation + 1) * generation_records)
            for bucket in buckets:  # last_turn(), without a call for each id of a post
                turn_in_round = (bucket // TURN_BUCKETS + 1) * TURN_RECORDS
                turn = stop - (stop - turn_in_round) % round_records
                if turn > start:
                    turns[first_row + bucket] = turn
        return turns

    def first_kept_row(self, begin: int) -> int:
        """Return the first row of the oldest generation that a log with this begin needs."""
        return begin // self.generation_records * self.buckets


SCHEDULE = Schedule()
