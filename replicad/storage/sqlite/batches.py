"""Read signed batches through the caller's connection.

The ``batches`` table stores only each batch's *head*, meaning everything except the body. Bodies are reconstructed from
the ``blocks`` table.

Any byte on disk may be corrupt, so no row is trusted. A batch is intact if its head has valid types and ranges, and the
checksums of the head and all of its blocks match. The functions differ in how they handle a corrupt batch:

- :func:`batches_from` and :func:`heads_from`, used for normal reads, raise CorruptionError.
- :func:`stored_heads` yields the head with a flag, for callers that can tolerate corruption.
- :func:`intact_before` and :func:`intact_after` skip it in order to find the boundaries of a corrupt range.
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

_MAX_FIELD_BYTES = (1 << 16) - 1  # signer, signature and root; checksums and signed data use 16-bit lengths
MAX_BATCH_BYTES = 4 * MAX_PAYLOAD_BYTES  # exceeds any real batch; stops a forged count from exhausting memory

#: The columns in Batch field order, followed by the checksum. X'' stands in for the body.
_COLUMNS = "epoch, first_offset, count, time_ms, root, signer, signature, X'', checksum"
COLUMN_TYPES = (int, int, int, int, bytes, str, bytes, bytes)
_BATCH_NUMBERS = struct.Struct(">qqqqHHI")  # fixed-size prefix of the checksum input

# The batch containing an offset is the last one that starts at or before it.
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
    """Return the CRC-32 of a ``batches`` row. The checksum detects disk corruption but not deliberate tampering."""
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
    """Return whether the batch's numeric fields and field lengths are in range."""
    if max(len(batch.signer.encode()), len(batch.signature), len(batch.root)) > _MAX_FIELD_BYTES:
        return False
    return min(batch.first_offset, batch.epoch, batch.time_ms) >= 0 and 1 <= batch.count <= MAX_UINT32


def stored_heads(
    connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64
) -> Generator[tuple[Batch, bool], None, None]:
    """Yield (batch metadata, is_intact) pairs, from the batch containing ``start`` up to offset ``until``.

    Raises CorruptionError if a row cannot be decoded at all.
    """
    offset = start  # next record, for error reporting
    with closing(connection.execute(_BATCHES_FROM, {"start": start, "until": until})) as rows:
        try:
            for row in rows:
                batch = Batch(*check_types(row[:-1], COLUMN_TYPES, "batches"))
                end = batch.first_offset + batch.count
                if end > start:  # otherwise `start` is beyond the log's last batch
                    yield batch, has_valid_ranges(batch) and row[-1] == checksum_of(batch)
                    offset = end
        except CorruptionError as exc:
            raise CorruptionError(str(exc), offset=offset) from exc
        except sqlite3.OperationalError as exc:
            if getattr(exc, "sqlite_errorcode", None) is not None:
                raise
            # An error without a code comes from the sqlite3 module and indicates invalid UTF-8.
            raise CorruptionError(f"the batch at offset {offset} is corrupt: {exc}", offset=offset) from exc


def heads_from(connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64) -> Generator[Batch, None, None]:
    """Like :func:`stored_heads`, but raise CorruptionError if a batch's metadata is corrupt or missing."""
    expected = start
    with closing(stored_heads(connection, start, until=until)) as batches:
        for batch, intact in batches:
            offset = max(start, batch.first_offset)  # `start` may be in the middle of the first batch
            if offset != expected:
                raise CorruptionError(f"the batch containing offset {expected} is missing", offset=expected)
            if not intact:
                raise CorruptionError(
                    f"the batch at offset {batch.first_offset} is corrupt: checksum mismatch", offset=offset
                )
            yield batch
            expected = batch.end
    if expected < until and expected < intact_state(connection).size:
        raise CorruptionError(f"the batch containing offset {expected} is missing", offset=expected)


def batches_from(connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64) -> Generator[Batch, None, None]:
    """Like :func:`heads_from`, but include bodies. Also raises CorruptionError if a block is corrupt or missing."""
    with closing(records_by_batch(connection, start, until=until)) as batches:
        for head, records in batches:
            yield with_body(head, records.records())


def with_body(head: Batch, records: Records) -> Batch:
    """Combine a batch's metadata and records into a complete batch."""
    body = encode_records(records)
    return Batch(head.epoch, head.first_offset, head.count, head.time_ms, head.root, head.signer, head.signature, body)


def records_by_batch(
    connection: sqlite3.Connection, start: int, *, until: int = MAX_INT64
) -> Generator[tuple[Batch, Block], None, None]:
    """Yield each batch's metadata and records. Blocks that span several batches are decoded only once."""
    with closing(heads_from(connection, start, until=until)) as heads:
        first = next(heads, None)
        if first is None:
            return
        with closing(decoded_blocks(connection, first.first_offset, MAX_INT64)) as blocks:
            block = next(blocks)
            for head in chain([first], heads):
                parts = [block.cut(head.first_offset, head.end)]  # empty if the previous batch used up the block
                size_bytes = 0
                while block.end < head.end:
                    block = next(blocks)
                    parts.append(block.cut(head.first_offset, head.end))
                    size_bytes += block.size_bytes + len(block.salts)
                    if size_bytes > MAX_BATCH_BYTES:
                        raise too_many_records(head)
                yield head, join_blocks(parts)


def too_many_records(head: Batch) -> CorruptionError:
    """Build the error for a batch whose records exceed MAX_BATCH_BYTES."""
    text = f"the batch at offset {head.first_offset} is corrupt: it has too many records"
    return CorruptionError(text, offset=head.first_offset)


def intact_batch(connection: sqlite3.Connection, first_offset: int) -> Batch | None:
    """Return the batch that starts at ``first_offset``, if it is intact."""
    try:
        with closing(batches_from(connection, first_offset, until=min(first_offset + 1, MAX_INT64))) as batches:
            batch = next(batches)
    except (sqlite3.DatabaseError, CorruptionError, StopIteration):
        return None
    return batch if batch.first_offset == first_offset else None


def intact_before(connection: sqlite3.Connection, offset: int) -> Iterator[Batch]:
    """Yield the intact batches that start before ``offset``, nearest first."""
    return _intact_batches(connection, offset, ascending=False)


def intact_after(connection: sqlite3.Connection, offset: int) -> Iterator[Batch]:
    """Yield the intact batches that start after ``offset``, nearest first."""
    return _intact_batches(connection, offset, ascending=True)


def _intact_batches(connection: sqlite3.Connection, offset: int, *, ascending: bool) -> Iterator[Batch]:
    """Yield the intact batches before or after ``offset``, nearest first.

    Each row is fetched with a separate query, so that an unreadable row does not abort the iteration. If the table's
    primary keys are out of order, raise CorruptionError to avoid an infinite loop.
    """
    while True:
        (neighbor,) = connection.execute(_NEXT_BATCH if ascending else _PREVIOUS_BATCH, (offset,)).fetchone()
        if neighbor is None:
            return
        is_further = neighbor > offset if ascending else neighbor < offset
        if not is_further:
            raise CorruptionError(f"the batches around offset {offset} are out of order: the file is corrupt")
        offset = neighbor
        batch = intact_batch(connection, offset)
        if batch is not None:
            yield batch


def next_intact(connection: sqlite3.Connection, offset: int) -> int:
    """Return the offset of the first intact batch after ``offset``, or MAX_INT64 if there is none."""
    batch = next(intact_after(connection, offset), None)
    return MAX_INT64 if batch is None else batch.first_offset


class LogEnd(NamedTuple):
    """The log's size, epoch and root according to its last batch. The epoch is 0 for an empty log."""

    size: int
    last_epoch: int
    root: bytes


def log_end(connection: sqlite3.Connection, size: int = MAX_INT64) -> LogEnd:
    """Return the log's size, epoch and Merkle root, considering only batches that start below offset ``size``."""
    row = connection.execute(_END, (size,)).fetchone()
    if row is None:
        return LogEnd(size=0, last_epoch=0, root=EMPTY_ROOT)
    return LogEnd(*check_types(row, (int, int, bytes), "batches"))


def last_batch_offset(connection: sqlite3.Connection) -> int | None:
    """Return the last batch's first offset, or None if the log is empty."""
    offset: int | None = connection.execute("SELECT max(first_offset) FROM batches").fetchone()[0]
    return offset


def epoch_record(connection: sqlite3.Connection, epoch: int) -> EpochRecord | None:
    """Return the record that started the log's latest epoch, or None if there is none. Raises CorruptionError.

    The record is found by binary search, which works because epochs never decrease. An ID index lookup would be
    simpler, but a corrupt index could then cause the node to miss a change of voters.
    """
    last_offset = last_batch_offset(connection)
    if last_offset is None:
        return None
    # Elections depend on the last epoch, so it must be correct even if the last batch is corrupt.
    _check_epoch(connection, last_offset, below=epoch + 1)
    base = stored_base(connection)
    if base and base.retain.epoch == epoch:  # retention may have deleted the record, but the log base keeps a copy
        return EpochRecord(base.retain.epoch_offset, base.retain.epoch_record)
    offset = _start_of_epoch(connection, epoch, low=start_offset_of(base), high=last_offset)
    # A search misled by a corrupt epoch stops next to the corrupt batch, so check both sides of the boundary.
    if offset > start_offset_of(base):
        _check_epoch(connection, offset - 1, below=epoch)
    [record] = decoded_blocks(connection, offset, offset + 1)
    if record.arrivals[0].epoch != epoch:
        raise CorruptionError(
            f"the batch at offset {offset} is corrupt: its records have a different epoch", offset=offset
        )
    if record.ids[0] != epoch_record_id(epoch).encode():
        return None
    return EpochRecord(offset, record.payloads[0])


def _start_of_epoch(connection: sqlite3.Connection, epoch: int, *, low: int, high: int) -> int:
    """Find the offset of the epoch's first batch within the inclusive range ``[low, high]``."""
    while low < high:
        middle = (low + high) // 2
        row = connection.execute(_BATCH_CONTAINING, (middle,)).fetchone()
        first_offset, batch_epoch = check_types(row or (), (int, int), "batches")  # also rejects a missing row
        if batch_epoch < epoch:
            low = middle + 1
        else:
            high = min(first_offset, middle)  # a corrupt table can return a later row
    return high


def _check_epoch(connection: sqlite3.Connection, offset: int, *, below: int) -> None:
    """Check that the batch containing ``offset`` predates epoch ``below``, and raise CorruptionError otherwise.

    Only the batch's epoch has to be intact; corruption in its other fields is ignored.
    """
    with closing(stored_heads(connection, offset, until=offset + 1)) as heads:
        for head, intact in heads:
            # Records store the epoch too. If the two values agree, the corruption is elsewhere in the head.
            epoch_is_valid = intact or _epoch_at(connection, offset) == head.epoch
            if epoch_is_valid and head.epoch < below:
                return
            raise CorruptionError(
                f"the batch at offset {head.first_offset} is corrupt: its records have a different epoch",
                offset=head.first_offset,
            )
    raise CorruptionError(f"the batch containing offset {offset} is missing", offset=offset)


def _epoch_at(connection: sqlite3.Connection, offset: int) -> int:
    [record] = decoded_blocks(connection, offset, offset + 1)
    return record.arrivals[0].epoch
