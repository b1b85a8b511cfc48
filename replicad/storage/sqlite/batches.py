"""Read the signed batches of the log. Each function takes the caller's connection.

The table ``batches`` has the *head* of each batch: all but its body. That is encoded again from the table ``blocks``.

The disk may have changed any byte, so no row is trusted. A batch is *intact* if its head has the right types and ranges
and matches its checksum, and if all blocks with its records match theirs. The readers differ in what they do otherwise:

- :func:`batches_from` and :func:`heads_from` raise CorruptionError. They are for normal reads.
- :func:`stored_heads` yields the head with a flag, for callers that can do without it.
- :func:`intact_before` and :func:`intact_after` skip the batch, to find the borders of a damaged range.

An *epoch* is the number of a master's term. Retention drops old records. The *begin* is the oldest offset that is kept,
and the *base* has the hashes that stand for the records below it.
"""

from __future__ import annotations

import sqlite3
import struct
import zlib
from collections.abc import Generator, Iterator
from contextlib import closing
from itertools import chain
from typing import NamedTuple

from replicad.errors import CorruptionError
from replicad.log.base import start_offset_of
from replicad.log.batch import Batch
from replicad.log.block import Block, join_blocks
from replicad.log.body import encode_records
from replicad.log.limits import MAX_INT64, MAX_PAYLOAD_BYTES, MAX_UINT32
from replicad.log.record import Records, epoch_record_id
from replicad.log.state import EpochRecord
from replicad.log.tree import EMPTY_ROOT
from replicad.storage.sqlite.blocks import decoded_blocks
from replicad.storage.sqlite.schema import check_types
from replicad.storage.sqlite.state import intact_state, stored_base

_MAX_FIELD_BYTES = (1 << 16) - 1  # of a signer, signature or root: checksums and statements use 16-bit lengths
_MAX_BATCH_BYTES = 4 * MAX_PAYLOAD_BYTES  # no master makes such a batch; a forged count must not exhaust the memory

#: The columns of a batch in the order of Batch's fields, then its checksum. X'' is the empty body of a head.
_COLUMNS = "epoch, first_offset, count, time_ms, root, signer, signature, X'', checksum"
COLUMN_TYPES = (int, int, int, int, bytes, str, bytes, bytes)
_BATCH_NUMBERS = struct.Struct(">qqqqHHI")  # what the checksum begins with

# The batch that contains an offset is the last one that begins at or below it.
_BATCHES_FROM = f"""SELECT {_COLUMNS} FROM batches
WHERE first_offset >= ifnull((SELECT max(first_offset) FROM batches WHERE first_offset <= :start), 0)
  AND first_offset < :until
ORDER BY first_offset"""  # noqa: S608 (constants only)

_BATCH_CONTAINING = "SELECT first_offset, epoch FROM batches WHERE first_offset <= ? ORDER BY first_offset DESC LIMIT 1"

_END = """SELECT first_offset + count, epoch, root FROM batches WHERE first_offset < ?
ORDER BY first_offset DESC LIMIT 1"""
_PREVIOUS_BATCH = "SELECT max(first_offset) FROM batches WHERE first_offset < ?"
_NEXT_BATCH = "SELECT min(first_offset) FROM batches WHERE first_offset > ?"


def checksum_of(batch: Batch) -> int:
    """Return the CRC-32 of a row of ``batches``. It detects damage by the disk; signatures detect forged records."""
    signer = batch.signer.encode()
    head = _BATCH_NUMBERS.pack(
        batch.first_offset,
        batch.count,
        batch.epoch,
        batch.time_ms,
        len(signer),
        len(batch.signature),
        len(batch.root),
    )
    return zlib.crc32(b"".join((head, signer, batch.signature, batch.root)))


def has_valid_ranges(batch: Batch) -> bool:
    """Return whether the batch's numbers and lengths are in their valid ranges."""
    if max(len(batch.signer.encode()), len(batch.signature), len(batch.root)) > _MAX_FIELD_BYTES:
        return False
    return min(batch.first_offset, batch.epoch, batch.time_ms) >= 0 and 1 <= batch.count <= MAX_UINT32


def stored_heads(
    connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64
) -> Generator[tuple[Batch, bool], None, None]:
    """Read the heads from that of the batch that contains ``start`` up to ``until``, one at a time.

    Yields each with whether it is intact. Raises CorruptionError at a row that is no batch at all.
    """
    offset = start  # of the next record, for errors
    with closing(connection.execute(_BATCHES_FROM, {"start": start, "until": until})) as rows:
        while True:
            try:
                row = next(rows, None)
                if row is None:
                    return
                *values, checksum = row
                batch = Batch(*check_types(tuple(values), COLUMN_TYPES, "batches"))
            except CorruptionError as exc:
                raise CorruptionError(str(exc), offset=offset) from exc
            except sqlite3.OperationalError as exc:
                if getattr(exc, "sqlite_errorcode", None) is not None:
                    raise
                # An error without a code is from Python's module: a text is not UTF-8.
                raise CorruptionError(f"the batch at offset {offset} is damaged: {exc}", offset=offset) from exc
            if batch.end > start:  # otherwise `start` is beyond the log's last batch
                intact = has_valid_ranges(batch) and checksum == checksum_of(batch)
                yield batch, intact
                offset = batch.end


def heads_from(connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64) -> Generator[Batch, None, None]:
    """Like :func:`stored_heads`, but raise CorruptionError at a damaged or missing head."""
    expected = start
    with closing(stored_heads(connection, start, until=until)) as batches:
        for batch, intact in batches:
            offset = max(start, batch.first_offset)  # `start` may be in the middle of the first batch
            if offset != expected:
                raise CorruptionError(f"the batch with offset {expected} is missing", offset=expected)
            if not intact:
                raise CorruptionError(
                    f"the batch at offset {batch.first_offset} is damaged: its checksum is wrong", offset=offset
                )
            yield batch
            expected = batch.end
    if expected < until and expected < intact_state(connection).size:
        raise CorruptionError(f"the batch with offset {expected} is missing", offset=expected)


def batches_from(connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64) -> Generator[Batch, None, None]:
    """Like :func:`heads_from`, but with the bodies. Raises CorruptionError at a damaged or missing block, too."""
    with closing(records_by_batch(connection, start, until=until)) as batches:
        for head, records in batches:
            yield with_body(head, records.records())


def with_body(head: Batch, records: Records) -> Batch:
    """Return the batch of a head and its records."""
    body = encode_records(records)
    return Batch(head.epoch, head.first_offset, head.count, head.time_ms, head.root, head.signer, head.signature, body)


def records_by_batch(
    connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64
) -> Generator[tuple[Batch, Block], None, None]:
    """Yield each head of :func:`heads_from` with its records. A block with many batches is decoded only once."""
    with closing(heads_from(connection, start, until=until)) as heads:
        first = next(heads, None)
        if first is None:
            return
        with closing(decoded_blocks(connection, first.first_offset, MAX_INT64)) as blocks:
            block = next(blocks)
            for head in chain([first], heads):
                parts = [block.cut(head.first_offset, head.end)]  # empty if the former batch ended with the block
                size_bytes = 0
                while block.end < head.end:
                    block = next(blocks)
                    parts.append(block.cut(head.first_offset, head.end))
                    size_bytes += block.size_bytes + len(block.salts)
                    if size_bytes > _MAX_BATCH_BYTES:
                        text = f"the batch at offset {head.first_offset} is damaged: it has too many records"
                        raise CorruptionError(text, offset=head.first_offset)
                yield head, join_blocks(parts)


def intact_batch(connection: sqlite3.Connection, first_offset: int) -> Batch | None:
    """Return the batch that begins at ``first_offset``, if it is intact."""
    try:
        with closing(batches_from(connection, first_offset, until=min(first_offset + 1, MAX_INT64))) as batches:
            batch = next(batches)
    except (sqlite3.DatabaseError, CorruptionError, StopIteration):
        return None
    return batch if batch.first_offset == first_offset else None


def intact_before(connection: sqlite3.Connection, offset: int) -> Iterator[Batch]:
    """Yield the intact batches that begin below ``offset``, the nearest first."""
    return _intact_batches(connection, offset, ascending=False)


def intact_after(connection: sqlite3.Connection, offset: int) -> Iterator[Batch]:
    """Yield the intact batches that begin above ``offset``, the nearest first."""
    return _intact_batches(connection, offset, ascending=True)


def _intact_batches(connection: sqlite3.Connection, offset: int, *, ascending: bool) -> Iterator[Batch]:
    """Walk from row to row with a query for each, so that an unreadable row does not end the walk.

    Raises CorruptionError if the keys are out of order, because the walk could then go in a circle.
    """
    while True:
        (neighbor,) = connection.execute(_NEXT_BATCH if ascending else _PREVIOUS_BATCH, (offset,)).fetchone()
        if neighbor is None:
            return
        is_further = neighbor > offset if ascending else neighbor < offset
        if not is_further:
            raise CorruptionError(f"the batches around offset {offset} are out of order: the file is damaged")
        offset = neighbor
        batch = intact_batch(connection, offset)
        if batch is not None:
            yield batch


def next_intact(connection: sqlite3.Connection, offset: int) -> int:
    """Return the offset of the first intact batch after ``offset``; MAX_INT64 if there is none."""
    batch = next(intact_after(connection, offset), None)
    return MAX_INT64 if batch is None else batch.first_offset


class LogEnd(NamedTuple):
    """The end of the log, from its last batch. An empty log has epoch 0."""

    size: int
    last_epoch: int
    root: bytes


def log_end(connection: sqlite3.Connection, size: int = MAX_INT64) -> LogEnd:
    """Return the end of the log, or of its first ``size`` records."""
    row = connection.execute(_END, (size,)).fetchone()
    if row is None:
        return LogEnd(size=0, last_epoch=0, root=EMPTY_ROOT)
    return LogEnd(*check_types(row, (int, int, bytes), "batches"))


def last_batch_offset(connection: sqlite3.Connection) -> int | None:
    """Return the offset at which the last batch begins; None if the log is empty."""
    offset: int | None = connection.execute("SELECT max(first_offset) FROM batches").fetchone()[0]
    return offset


def epoch_record(connection: sqlite3.Connection, epoch: int) -> EpochRecord | None:
    """Return the first record of the log's last epoch; None if the log does not begin that epoch. Raises CorruptionError.

    Uses a binary search, because epochs never decrease in the log. The index of ids would be simpler, but if it were
    damaged, the node would not notice a change of the voters.
    """
    last_offset = last_batch_offset(connection)
    if last_offset is None:
        return None
    # Elections compare the last epoch, so it must be right even if its batch is damaged.
    _check_epoch(connection, last_offset, below=epoch + 1)
    base = stored_base(connection)
    if base and base.retain.epoch == epoch:  # the record may have been dropped, but the base has a copy
        return EpochRecord(base.retain.epoch_offset, base.retain.epoch_record)
    offset = _start_of_epoch(connection, epoch, low=start_offset_of(base), high=last_offset)
    # If a damaged epoch misled the search, the search ended next to that batch. So check both neighbors.
    if offset > start_offset_of(base):
        _check_epoch(connection, offset - 1, below=epoch)
    [record] = decoded_blocks(connection, offset, offset + 1)
    if record.arrivals[0].epoch != epoch:
        raise CorruptionError(
            f"the batch at offset {offset} is damaged: its records are of another epoch", offset=offset
        )
    if record.ids[0] != epoch_record_id(epoch).encode():
        return None
    return EpochRecord(offset, record.payloads[0])


def _start_of_epoch(connection: sqlite3.Connection, epoch: int, *, low: int, high: int) -> int:
    """Return the offset of the epoch's first batch, which begins between ``low`` and ``high``, both included."""
    while low < high:
        middle = (low + high) // 2
        row = connection.execute(_BATCH_CONTAINING, (middle,)).fetchone()
        first_offset, batch_epoch = check_types(row or (), (int, int), "batches")  # a missing row is damage, too
        if batch_epoch < epoch:
            low = middle + 1
        else:
            high = min(first_offset, middle)  # a damaged table can return a later row
    return high


def _check_epoch(connection: sqlite3.Connection, offset: int, *, below: int) -> None:
    """Check that the batch that contains the offset is of an epoch below ``below``; other parts of it may be damaged.

    Raises CorruptionError.
    """
    with closing(stored_heads(connection, offset, until=offset + 1)) as heads:
        for head, intact in heads:
            # Each record repeats the epoch. If the two agree, the damage is in another part of the head.
            epoch_is_valid = intact or _epoch_at(connection, offset) == head.epoch
            if epoch_is_valid and head.epoch < below:
                return
            raise CorruptionError(
                f"the batch at offset {head.first_offset} is damaged: its records are of another epoch",
                offset=head.first_offset,
            )
    raise CorruptionError(f"the batch with offset {offset} is missing", offset=offset)


def _epoch_at(connection: sqlite3.Connection, offset: int) -> int:
    [record] = decoded_blocks(connection, offset, offset + 1)
    return record.arrivals[0].epoch
