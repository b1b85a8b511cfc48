"""The table ``blocks``, which has the records (:mod:`replicad.log.block`). Each function takes the caller's connection.

A row's data is, big-endian: a CRC-32 of its first offset (u64) and all that follows; the number of records (u16); the
codec (u8); the salts; the content. The checksum is compared before anything is decompressed. It detects damage by the
disk. An edit with a new checksum shows only when the leaves are computed and compared with a signed root.

A block is *full* at a multiple of 64 records, or once it has 64 KiB. Then its content is one zstd frame. The records
after the last full block are *loose*: each append adds one uncompressed row for them, so that a single post writes
little. The append that fills the block replaces these rows, in its own transaction.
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

# The last record may have the largest payload. Its headers and the other records need less than 1 MiB.
_MAX_CONTENT_BYTES = MAX_PAYLOAD_BYTES + (1 << 20)
_ZSTD_LEVEL = 1  # level 3 saves 1 %; level 9 saves 6 %, and takes five times as long

_CHECKSUM_BYTES = 4
_COUNT_AND_CODEC = struct.Struct(">HB")
_SALTS_AT = _CHECKSUM_BYTES + _COUNT_AND_CODEC.size
_PLAIN = 0
_ZSTD = 1

# The block that contains an offset is the last one that begins at or below it. The cast is for a damaged type.
_ROWS_FROM = """SELECT first_offset, CAST(ifnull(data, '') AS BLOB) FROM blocks
WHERE first_offset >= (SELECT max(first_offset) FROM blocks WHERE first_offset <= ?) AND first_offset < ?
ORDER BY first_offset"""
_ROWS_BACKWARDS = """SELECT first_offset, CAST(ifnull(data, '') AS BLOB) FROM blocks
WHERE first_offset >= ? AND first_offset < ? ORDER BY first_offset DESC"""
_STARTS_BETWEEN_BORDERS = """SELECT first_offset FROM blocks
WHERE first_offset >= ? AND first_offset < ? AND first_offset % ? != 0"""


class _Contexts(threading.local):
    """The contexts of zstd. Each thread has its own, because they are not thread-safe."""

    def __init__(self) -> None:
        self.compressor = zstandard.ZstdCompressor(level=_ZSTD_LEVEL)
        self.decompressor = zstandard.ZstdDecompressor()


_CONTEXTS = _Contexts()


def _checksum(first_offset: int, rest: bytes | memoryview) -> bytes:
    return zlib.crc32(rest, zlib.crc32(first_offset.to_bytes(8, signed=True))).to_bytes(_CHECKSUM_BYTES)


def encode_row(block: Block, *, compress: bool = True) -> bytes:
    """Return the data of the block's row."""
    content = block.encode().content
    if compress:
        content = _CONTEXTS.compressor.compress(content)
    rest = b"".join((_COUNT_AND_CODEC.pack(len(block.ids), _ZSTD if compress else _PLAIN), block.salts, content))
    return _checksum(block.first_offset, rest) + rest


def decode_row(first_offset: int, data: bytes) -> EncodedBlock:
    """Check and decompress the data of a row. Raises ValueError."""
    view = memoryview(data)
    if len(data) < _SALTS_AT or not data.startswith(_checksum(first_offset, view[_CHECKSUM_BYTES:])):
        raise ValueError("its checksum is wrong")
    count, codec = _COUNT_AND_CODEC.unpack_from(data, _CHECKSUM_BYTES)
    content_at = _SALTS_AT + SALT_BYTES * count
    if not 0 < count <= next_border(first_offset) - first_offset or content_at > len(data):
        raise ValueError(f"it cannot have {count} records")
    if codec == _PLAIN:
        content = data[content_at:]
    elif codec == _ZSTD:
        content = _decompress(view[content_at:])
    else:
        raise ValueError(f"its codec {codec} is unknown")
    return EncodedBlock(first_offset, count, data[_SALTS_AT:content_at], content)


def _decompress(frame: memoryview) -> bytes:
    try:
        # The library allocates the size that the frame states, whatever limit it is given. A backup may be forged.
        if not 0 < zstandard.frame_content_size(frame) <= _MAX_CONTENT_BYTES:
            raise ValueError("its content has an impossible size")
        return _CONTEXTS.decompressor.decompress(frame)
    except zstandard.ZstdError as exc:
        raise ValueError(f"it cannot be decompressed: {exc}") from exc


def blocks_from(connection: sqlite3.Connection, start: int, stop: int) -> Generator[EncodedBlock, None, None]:
    """Yield the whole blocks that have the records from ``start`` up to ``stop``, one at a time.

    Raises CorruptionError, with the first offset that cannot be read, at a block that is damaged or missing.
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
            # Only the first block may begin below the next offset. Blocks that overlap could give two answers.
            is_next = first_offset == offset or (offset == start and first_offset < start < block.end)
            if not is_next:
                break
            yield block
            offset = block.end
            if offset >= stop:
                return
    raise CorruptionError(f"the block with offset {offset} is missing", offset=offset)


def decoded_blocks(connection: sqlite3.Connection, start: int, stop: int) -> Generator[Block, None, None]:
    """Like :func:`blocks_from`, but decode the blocks, and leave out the records outside of the range."""
    with closing(blocks_from(connection, start, stop)) as blocks:
        for encoded in blocks:
            with parsing_block(max(start, encoded.first_offset)):
                block = encoded.decode()
            yield block.cut(start, stop)


def block_at(connection: sqlite3.Connection, offset: int) -> EncodedBlock:
    """Return the whole block that contains this offset. Raises CorruptionError."""
    [block] = blocks_from(connection, offset, offset + 1)
    return block


def check_no_overlap(connection: sqlite3.Connection, start: int, stop: int) -> None:
    """Raise CorruptionError if a block that begins from ``start`` up to ``stop`` does so inside another one.

    Reading these records need not show that, but a read that begins at such a block would get its records.
    """
    for (offset,) in connection.execute(_STARTS_BETWEEN_BORDERS, (start, stop, BLOCK_RECORDS)).fetchall():
        if _block_across(connection, offset) is not None:
            raise CorruptionError(f"the block at offset {offset} begins inside another one", offset=offset)


# --- writing --------------------------------------------------------------------------------------------------------


class Loose(NamedTuple):
    """A copy of the loose records, which the writer keeps in memory. So an append reads no block."""

    blocks: tuple[Block, ...] = ()  # one for each row
    size_bytes: int = 0  # of their headers and payloads


class BlockChange(NamedTuple):
    """What an append does to the table."""

    delete_from: int | None  # the offset of the first loose row, if those are replaced
    rows: dict[int, bytes]  # to insert, by their first offset
    loose: Loose  # after the append


def plan_append(loose: Loose, new: Block) -> BlockChange:
    """Return the change that appends these records, which may be any number."""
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
    """Return the records up to the one at which they reach BLOCK_BYTES, or those before one that does so alone."""
    count = 0
    size_bytes = 0
    while size_bytes < BLOCK_BYTES:
        record_bytes = len(block.headers[count]) + len(block.payloads[count])
        if count and record_bytes >= BLOCK_BYTES:  # readers of its neighbors should not have to decompress it
            break
        size_bytes += record_bytes
        count += 1
    return block.cut(block.first_offset, block.first_offset + count)


def stored_loose(connection: sqlite3.Connection, *, begin: int, size: int) -> Loose:
    """Read the loose records of a log with the offsets from ``begin`` up to ``size``.

    A damaged row, and those before it, do not count. So no append replaces them, and they stay for the repair.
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
    """Replace the records from ``start`` up to ``stop``: by the same offsets for a repair, or by nothing.

    Nothing may replace only the oldest records (retention) or the newest (truncation). A block across either end of the
    range is written again, with its records outside of the range. If it is damaged, these stay unreadable.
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
    """Return the intact block that has both this record and the one before it, if there is one."""
    with suppress(CorruptionError, ValueError):
        block = block_at(connection, offset - 1)  # a forged block that begins at the offset must not hide it
        if block.end > offset:
            return block.decode()
    return None
