"""Read the records for a single List or Tail response, called a *part*. Reads block on disk I/O.

Records are sent as blocks, so the node only has to decompress them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from replicad.log.block import BLOCK_RECORDS, EncodedBlock, contents_bytes
from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.storage.store import Readable, parsing_block

ALL_TIMES = range(MAX_INT64)
#: Maximum records per part. A byte limit alone is insufficient, because a client's record objects are many times larger
#: than a small record in a block.
PART_RECORDS = 64 * BLOCK_RECORDS


class Part(NamedTuple):
    """The records for one response, in offset order."""

    end: int  # the offset at which the next part starts
    record_count: int
    offsets: Sequence[range]
    only_system: bool  # all records are system records
    blocks: Sequence[EncodedBlock]


def part_bytes(part: Part | None) -> int:
    """Return the number of bytes to charge to the RPC's memory quota for one List or Tail response."""
    if part is None:
        return 0
    return contents_bytes(part.blocks)


def next_part(log: Readable, offsets: range, *, times: range, limit: int, max_bytes: int) -> Part | None:
    """Return the first part of an offset range, or None if the log has no matching records.

    Args:
        log: The node's store.
        offsets: A non-empty offset range.
        times: A range of Unix times in milliseconds. Records outside it are skipped.
        limit: The maximum number of records; at least 1.
        max_bytes: Stop reading once the blocks reach this size.

    Raises:
        CorruptionError: A record is corrupt.
        OffsetExpired: Retention has deleted the first record.
    """
    start = offsets.start
    if times != ALL_TIMES:
        batch = log.find_batch(start, until_offset=offsets.stop, since_ms=times.start, until_ms=times.stop)
        if batch is None:
            return None
        start = max(start, batch.first_offset)
    last_border = start - start % BLOCK_RECORDS + PART_RECORDS  # so that the store need not split a block
    stored = log.blocks([range(start, min(offsets.stop, start + limit, last_border))], max_bytes=max_bytes)
    if not stored:
        return None
    blocks: list[EncodedBlock] = []
    for block in stored:
        with parsing_block(block.first_offset):
            blocks += _within_times(block, times)
    ranges = [range(block.first_offset, block.end) for block in blocks]
    prefix = RESERVED_ID_PREFIX.encode()
    only_system = all(record_id.startswith(prefix) for block in blocks for record_id in block.ids())
    return Part(stored[-1].end, sum(map(len, ranges)), ranges, only_system, blocks)


def _within_times(block: EncodedBlock, times: range) -> Iterator[EncodedBlock]:
    """Yield the slices of the block whose timestamps are in ``times``. Raises ValueError if it is malformed.

    The matching records are not necessarily contiguous, because a master's clock may have been set back.
    """
    arrivals = block.arrivals(block.borders()[-1])  # parse even without a time filter, to catch malformed blocks
    if times == ALL_TIMES or all(arrival.time_ms in times for arrival in set(arrivals)):
        yield block
        return
    start = block.first_offset
    for is_within, run in groupby(arrival.time_ms in times for arrival in arrivals):
        stop = start + len(list(run))
        if is_within:
            yield block.cut(range(start, stop))
        start = stop
