"""The ``blocks`` table, which stores the records (:mod:`replicad.log.block`).

Each row's data consists of a CRC-32, the record count (u16), the codec (u8), the salts and the content. Integers are
big-endian. The checksum covers the first offset (u64) and the rest of the data, and is verified before decompression.
It detects disk corruption, but an edit that also updates the checksum is detected only by recomputing the leaves and
comparing them against a signed root.

A block is full when it reaches 64 KiB or an offset that is a multiple of 64, at which point its content is compressed
into one zstd frame. Records after the last full block are called *loose*. Each append stores them as one uncompressed
row, which keeps small posts cheap. The append that fills the block replaces those rows in the same transaction.
"""

from __future__ import annotations

import sqlite3
import struct
import threading
import zlib
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, suppress
from typing import NamedTuple

import zstandard

from replicad.errors import CorruptionError
from replicad.log.block import BLOCK_BYTES, BLOCK_RECORDS, Block, EncodedBlock, join_blocks, next_border
from replicad.log.limits import MAX_PAYLOAD_BYTES
from replicad.log.record import SALT_BYTES
from replicad.storage.sqlite.rows import store_rows
from replicad.storage.store import corrupt_block, parsing_block

# The last record may have a maximum-size payload. Its headers and the other records total less than 1 MiB.
_MAX_CONTENT_BYTES = MAX_PAYLOAD_BYTES + (1 << 20)
_ZSTD_LEVEL = 1  # level 3 saves only 1%, and level 9 saves 6% but is five times slower

_CHECKSUM_BYTES = 4
_COUNT_AND_CODEC = struct.Struct(">HB")
_SALTS_AT = _CHECKSUM_BYTES + _COUNT_AND_CODEC.size
_PLAIN = 0
_ZSTD = 1

# The block containing an offset is the last one that starts at or before it. The cast tolerates a corrupt type.
_ROWS_FROM = """SELECT first_offset, CAST(ifnull(data, '') AS BLOB) FROM blocks
WHERE first_offset >= (SELECT max(first_offset) FROM blocks WHERE first_offset <= ?) AND first_offset < ?
ORDER BY first_offset"""
_ROWS_BACKWARDS = """SELECT first_offset, CAST(ifnull(data, '') AS BLOB) FROM blocks
WHERE first_offset >= ? AND first_offset < ? ORDER BY first_offset DESC"""
_STARTS_BETWEEN = "SELECT first_offset FROM blocks WHERE first_offset >= ? AND first_offset < ?"


class _Contexts(threading.local):
    """Per-thread zstd contexts, because contexts are not thread-safe."""

    def __init__(self) -> None:
        self.compressor = zstandard.ZstdCompressor(level=_ZSTD_LEVEL)
        self.decompressor = zstandard.ZstdDecompressor()


_CONTEXTS = _Contexts()


def _checksum(first_offset: int, rest: bytes | memoryview) -> bytes:
    return zlib.crc32(rest, zlib.crc32(first_offset.to_bytes(8, signed=True))).to_bytes(_CHECKSUM_BYTES)


def encode_row(block: Block, *, compress: bool = True) -> bytes:
    """Encode a block as row data."""
    content = block.encode().content
    if compress:
        content = _CONTEXTS.compressor.compress(content)
    rest = b"".join((_COUNT_AND_CODEC.pack(len(block.ids), _ZSTD if compress else _PLAIN), block.salts, content))
    return _checksum(block.first_offset, rest) + rest


def decode_row(first_offset: int, data: bytes) -> EncodedBlock:
    """Validate and decompress row data. Raises ValueError."""
    view = memoryview(data)
    if len(data) < _SALTS_AT or not data.startswith(_checksum(first_offset, view[_CHECKSUM_BYTES:])):
        raise ValueError("checksum mismatch")
    count, codec = _COUNT_AND_CODEC.unpack_from(data, _CHECKSUM_BYTES)
    content_at = _SALTS_AT + SALT_BYTES * count
    if not 0 < count <= next_border(first_offset) - first_offset or content_at > len(data):
        raise ValueError(f"invalid record count {count}")
    if codec == _PLAIN:
        content = data[content_at:]
    elif codec == _ZSTD:
        content = _decompress(view[content_at:])
    else:
        raise ValueError(f"unknown codec {codec}")
    return EncodedBlock(first_offset, count, data[_SALTS_AT:content_at], content)


def _decompress(frame: memoryview) -> bytes:
    try:
        # The library allocates the frame's declared size regardless of any limit, and a backup may be forged.
        if not 0 < zstandard.frame_content_size(frame) <= _MAX_CONTENT_BYTES:
            raise ValueError("invalid content size")
        return _CONTEXTS.decompressor.decompress(frame)
    except zstandard.ZstdError as exc:
        raise ValueError(f"decompression failed: {exc}") from exc


def blocks_from(connection: sqlite3.Connection, start: int, stop: int) -> Generator[EncodedBlock, None, None]:
    """Yield each block that overlaps ``[start, stop)``, including any of its records outside that range.

    If a block is corrupt or missing, raise CorruptionError with the first unreadable offset.
    """
    if start >= stop:
        return
    offset = start
    with closing(connection.execute(_ROWS_FROM, (start, stop))) as rows:
        for first_offset, data in rows:
            try:
                block = decode_row(first_offset, data)
            except ValueError as exc:
                raise corrupt_block(offset, exc) from exc
            # Only the first block may start before the expected offset. Overlaps would make reads ambiguous.
            is_next = first_offset == offset or (offset == start and first_offset < start < block.end)
            if not is_next:
                break
            yield block
            offset = block.end
            if offset >= stop:
                return
    raise CorruptionError(f"the block containing offset {offset} is missing", offset=offset)


def decoded_blocks(connection: sqlite3.Connection, start: int, stop: int) -> Generator[Block, None, None]:
    """Like :func:`blocks_from`, but decode the blocks and trim them to the range."""
    with closing(blocks_from(connection, start, stop)) as blocks:
        for encoded in blocks:
            with parsing_block(max(start, encoded.first_offset)):
                block = encoded.decode()
            yield block.cut(start, stop)


def block_at(connection: sqlite3.Connection, offset: int) -> EncodedBlock:
    """Return the block containing ``offset``. Raises CorruptionError."""
    [block] = blocks_from(connection, offset, offset + 1)
    return block


def check_no_overlap(connection: sqlite3.Connection, offsets: range, *, read: Sequence[int]) -> None:
    """Raise CorruptionError if a block that starts within ``offsets`` overlaps an earlier block.

    ``read`` lists the first offsets of the blocks that a sequential read of the range has returned. Such a read can
    skip an overlapping block without noticing it, whereas a read that starts at that block would return its records.
    """
    overlapping = {offset for (offset,) in connection.execute(_STARTS_BETWEEN, (offsets.start, offsets.stop))} - {*read}
    if read[0] == offsets.start and offsets.start % BLOCK_RECORDS and _block_across(connection, offsets.start):
        overlapping.add(offsets.start)
    if overlapping:
        offset = min(overlapping)
        raise CorruptionError(f"the block at offset {offset} overlaps another block", offset=offset)


# --- writing --------------------------------------------------------------------------------------------------------


class Loose(NamedTuple):
    """An in-memory copy of the records after the last full block, so that appends do not have to reread them."""

    blocks: tuple[Block, ...] = ()  # one per row
    size_bytes: int = 0  # combined size of the headers and payloads


class BlockChange(NamedTuple):
    """The changes that an append makes to the ``blocks`` table."""

    delete_from: int | None  # offset of the first loose row, if the loose rows are being replaced
    rows: dict[int, bytes]  # rows to insert, keyed by first offset
    loose: Loose  # after the append


def plan_append(loose: Loose, new: Block) -> BlockChange:
    """Compute the changes to the ``blocks`` table that append the records in ``new``, which may fill several blocks."""
    if new.end < next_border(new.first_offset):
        size_bytes = loose.size_bytes + new.size_bytes
        if size_bytes < BLOCK_BYTES:
            rows = {new.first_offset: encode_row(new, compress=False)}
            return BlockChange(None, rows, Loose((*loose.blocks, new), size_bytes))
    records = join_blocks([*loose.blocks, new])
    *full_blocks, last = _split(records)
    rows = {block.first_offset: encode_row(block) for block in full_blocks}
    is_full = last.end % BLOCK_RECORDS == 0 or last.size_bytes >= BLOCK_BYTES
    rows[last.first_offset] = encode_row(last, compress=is_full)
    return BlockChange(records.first_offset, rows, Loose() if is_full else Loose((last,), last.size_bytes))


def _split(records: Block) -> Iterator[Block]:
    """Split records into blocks. All but the last are full."""
    start = records.first_offset
    while start < records.end:
        block = records.cut(start, next_border(start))
        if block.size_bytes > BLOCK_BYTES:
            block = _cut_at_size(block)
        yield block
        start = block.end


def _cut_at_size(block: Block) -> Block:
    """Return the block's leading records, up to and including the record at which the total reaches BLOCK_BYTES.

    If a single record is at least BLOCK_BYTES long, it is placed in a separate block.
    """
    count = 0
    size_bytes = 0
    while size_bytes < BLOCK_BYTES:
        record_bytes = len(block.headers[count]) + len(block.payloads[count])
        if count and record_bytes >= BLOCK_BYTES:  # avoid decompressing it just to read its neighbors
            break
        size_bytes += record_bytes
        count += 1
    return block.cut(block.first_offset, block.first_offset + count)


def stored_loose(connection: sqlite3.Connection, *, begin: int, size: int) -> Loose:
    """Load the uncompressed records that follow the last full block. The log spans offsets ``[begin, size)``.

    If a row is corrupt, only the rows after it are loaded, so that appends leave the corrupt row in place to be
    repaired.
    """
    blocks: list[Block] = []
    end = size
    start = max(begin, size - size % BLOCK_RECORDS)
    with closing(connection.execute(_ROWS_BACKWARDS, (start, size))) as rows, suppress(ValueError):
        for first_offset, data in rows:
            block = decode_row(first_offset, data)
            _count, codec = _COUNT_AND_CODEC.unpack_from(data, _CHECKSUM_BYTES)
            if codec != _PLAIN or block.end != end:
                break
            blocks.insert(0, block.decode())
            end = first_offset
    return Loose(tuple(blocks), sum(block.size_bytes for block in blocks))


def splice(connection: sqlite3.Connection, start: int, stop: int, new: Sequence[Block] = ()) -> None:
    """Replace the records in ``[start, stop)`` with ``new``, or delete them if ``new`` is empty.

    When replacing records during a repair, ``new`` must span the same offsets. Records can be deleted only from the
    start of the log (retention) or from its end (truncation).

    If a block lies partly outside the range, it is rewritten to preserve the records outside the range. If that block
    is corrupt, those records remain unreadable.
    """
    parts = list(new)
    delete_from = start
    if (left := _block_across(connection, start)) is not None:
        parts.insert(0, left.cut(left.first_offset, start))
        delete_from = left.first_offset
    if (right := _block_across(connection, stop)) is not None:
        parts.append(right.cut(stop, right.end))
    connection.execute("DELETE FROM blocks WHERE first_offset >= ? AND first_offset < ?", (delete_from, stop))
    if parts:
        rows = {block.first_offset: encode_row(block) for block in _split(join_blocks(parts))}
        store_rows(connection, "blocks", rows)


def _block_across(connection: sqlite3.Connection, offset: int) -> Block | None:
    """Return the intact block that contains both ``offset - 1`` and ``offset``, if any."""
    with suppress(CorruptionError, ValueError):
        block = block_at(connection, offset - 1)  # looking up `offset` could find a forged block instead
        if block.end > offset:
            return block.decode()
    return None
