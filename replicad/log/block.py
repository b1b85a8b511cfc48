"""Blocks, the columnar format in which nodes store and search records.

Blocks omit the Merkle leaves (:mod:`replicad.log.record`), because half of each leaf consists of two incompressible
digests that can be recomputed. :meth:`Block.records` reconstructs the leaves byte for byte. Block boundaries are
independent of batches, so a block may hold many batches or only part of one.

The random salts are kept separate. Everything else is the block's *content*, laid out as follows:

1. The lengths of all IDs, then of all encoded headers, then of all payloads (u32, little-endian).
2. All IDs, then all headers, then all payloads. Grouping similar values improves compression and lets a single
   ``bytes.find`` search an entire column.
3. The run-length-encoded :class:`Arrival` values. Each run consists of the record count (u16), leaf version (u8),
   epoch (u64), timestamp (u64) and author length (u8), all big-endian, followed by the author.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate, groupby, pairwise
from typing import NamedTuple

from replicad.log.batch import Append
from replicad.log.record import (
    LEAF_HEAD,
    LEAF_VERSIONS,
    NO_HEADERS,
    SALT_BYTES,
    VERSION_AT,
    Records,
    erased_digests,
    headers_digest,
    payload_digest,
)

#: Stored blocks never cross an offset that is a multiple of this value. Raising it to 128 would shrink the log by 3 to
#: 20%, but make each search match up to twice as expensive.
BLOCK_RECORDS = 64
#: A block is closed once its headers and payloads reach this size, which keeps single-record reads cheap.
BLOCK_BYTES = 64 << 10

_COLUMNS = 3  # IDs, headers and payloads
_LENGTH_BYTES = 4
_RUN = struct.Struct(">HBQQB")
_MAX_LEAF_ID_BYTES = 255  # a leaf stores the ID length in one byte


class Arrival(NamedTuple):
    """When and from whom the master received a record. Adjacent records often share these values."""

    version: int  # leaf version
    epoch: int
    time_ms: int
    author: bytes  # UTF-8


def _encoded_runs(arrivals: Iterable[Arrival]) -> Iterator[bytes]:
    for arrival, run in groupby(arrivals):
        yield _RUN.pack(len(list(run)), arrival.version, arrival.epoch, arrival.time_ms, len(arrival.author))
        yield arrival.author


@dataclass(frozen=True, slots=True)
class Block:
    """Consecutive records as parallel lists of equal length. ``salts`` holds 16 bytes per record."""

    first_offset: int
    ids: Sequence[bytes]  # ASCII
    headers: Sequence[bytes]  # encoded
    payloads: Sequence[bytes]
    arrivals: Sequence[Arrival]
    salts: bytes

    @property
    def end(self) -> int:
        """The offset after the last record."""
        return self.first_offset + len(self.ids)

    @property
    def size_bytes(self) -> int:
        """The combined size of the headers and payloads."""
        return sum(map(len, self.headers)) + sum(map(len, self.payloads))

    def cut(self, start: int, stop: int) -> Block:
        """Return the part of the block containing offsets in ``[start, stop)``."""
        first = max(start - self.first_offset, 0)
        last = max(stop - self.first_offset, 0)
        return Block(
            self.first_offset + first,
            self.ids[first:last],
            self.headers[first:last],
            self.payloads[first:last],
            self.arrivals[first:last],
            self.salts[SALT_BYTES * first : SALT_BYTES * last],
        )

    def encode(self) -> EncodedBlock:
        """Serialize the block, which must contain fewer than 65,536 records."""
        values = [*self.ids, *self.headers, *self.payloads]
        parts = [struct.pack(f"<{len(values)}I", *map(len, values)), *values, *_encoded_runs(self.arrivals)]
        return EncodedBlock(self.first_offset, len(self.ids), self.salts, b"".join(parts))

    def records(self) -> Records:
        """Return the records with their original leaves, which requires hashing all payloads and headers."""
        leaves = []
        offset = self.first_offset
        salt_at = 0
        for record_id, headers, payload, arrival in zip(
            self.ids, self.headers, self.payloads, self.arrivals, strict=True
        ):
            version, epoch, time_ms, author = arrival
            salt = self.salts[salt_at : salt_at + SALT_BYTES]
            digests = None if payload else erased_digests(salt, headers, payload)
            if digests is None:
                digests = (len(payload), payload_digest(salt, payload), headers_digest(version, salt, headers))
            head = LEAF_HEAD.pack(version, epoch, offset, time_ms, *digests, len(record_id), len(author))
            leaves.append(head + record_id + author)
            offset += 1
            salt_at += SALT_BYTES
        return Records(leaves, self.salts, self.payloads, self.headers if any(self.headers) else [])


@dataclass(frozen=True, slots=True)
class EncodedBlock:
    """A serialized block. Its methods raise ValueError if the content is malformed."""

    first_offset: int
    count: int
    salts: bytes
    content: bytes

    @property
    def end(self) -> int:
        """The offset after the last record."""
        return self.first_offset + self.count

    def borders(self) -> list[int]:
        """Return the start position in ``content`` of every ID, header list and payload, in that order.

        One extra element marks the end of the last payload, which is also where the :class:`Arrival` values start.
        """
        values = _COLUMNS * self.count
        lengths_bytes = _LENGTH_BYTES * values
        if not 0 < lengths_bytes <= len(self.content):
            raise ValueError(f"invalid block size: {len(self.content)} bytes for {self.count} records")
        lengths = struct.unpack_from(f"<{values}I", self.content)
        if max(lengths[: self.count]) > _MAX_LEAF_ID_BYTES:
            raise ValueError("the block contains an ID that is too long")
        borders = list(accumulate(lengths, initial=lengths_bytes))
        if borders[-1] > len(self.content):
            raise ValueError(f"truncated block: expected at least {borders[-1]} bytes, got {len(self.content)}")
        return borders

    def ids(self) -> list[bytes]:
        """Decode only the ID column."""
        return [self.content[start:stop] for start, stop in pairwise(self.borders()[: self.count + 1])]

    def cut(self, offsets: range) -> EncodedBlock:
        """Return the records at a contiguous range of offsets, which must lie within the block."""
        first = offsets.start - self.first_offset
        last = offsets.stop - self.first_offset
        content = self.content
        borders = self.borders()
        columns = [(at + first, at + last) for at in range(0, _COLUMNS * self.count, self.count)]
        parts = [
            *(content[_LENGTH_BYTES * start : _LENGTH_BYTES * stop] for start, stop in columns),
            *(content[borders[start] : borders[stop]] for start, stop in columns),
            *_encoded_runs(self.arrivals(borders[-1])[first:last]),
        ]
        salts = self.salts[SALT_BYTES * first : SALT_BYTES * last]
        return EncodedBlock(offsets.start, len(offsets), salts, b"".join(parts))

    def only(self, indexes: Sequence[int]) -> EncodedBlock:
        """Return a copy that keeps IDs, headers and payloads only for the records at ``indexes``.

        ``indexes`` must be sorted. The other records' values are replaced with empty byte strings.
        """
        content = memoryview(self.content)
        borders = self.borders()
        lengths = [0] * (_COLUMNS * self.count)
        values = []
        for column_at in range(0, len(lengths), self.count):
            for index in indexes:
                at = column_at + index
                lengths[at] = borders[at + 1] - borders[at]
                values.append(content[borders[at] : borders[at + 1]])
        head = struct.pack(f"<{len(lengths)}I", *lengths)
        runs = content[borders[-1] :]
        return EncodedBlock(self.first_offset, self.count, self.salts, b"".join([head, *values, runs]))

    def arrivals(self, runs_at: int) -> list[Arrival]:
        """Decode the Arrival of each record, starting at byte ``runs_at`` (the last element of :meth:`borders`)."""
        content = self.content
        arrivals: list[Arrival] = []
        at = runs_at
        while len(arrivals) < self.count and at + _RUN.size <= len(content):
            count, version, epoch, time_ms, author_length = _RUN.unpack_from(content, at)
            if version not in LEAF_VERSIONS or not count:
                raise ValueError(
                    f"invalid run-length-encoded metadata in block: {count} records with leaf version {version}"
                )
            author_at = at + _RUN.size
            at = author_at + author_length
            arrivals += [Arrival(version, epoch, time_ms, content[author_at:at])] * count
        if len(arrivals) != self.count or at != len(content):
            raise ValueError(f"the block's run-length-encoded metadata does not match its {self.count} records")
        return arrivals

    def author_sizes(self, indexes: Iterable[int]) -> Iterator[tuple[str, int]]:
        """Yield the author of each of these records, and the combined size of its ID, headers and payload."""
        borders = self.borders()
        arrivals = self.arrivals(borders[-1])
        sizes = [stop - start for start, stop in pairwise(borders)]
        for index in indexes:
            yield arrivals[index].author.decode(), sum(sizes[index :: self.count])

    def decode(self, offsets: range | None = None) -> Block:
        """Decode all records, or only the contiguous range ``offsets``, which must lie within the block."""
        if offsets is None:
            offsets = range(self.first_offset, self.end)
        first = offsets.start - self.first_offset
        last = offsets.stop - self.first_offset
        content = self.content
        borders = self.borders()

        def column(number: int) -> list[bytes]:
            at = number * self.count
            return [content[start:stop] for start, stop in pairwise(borders[at + first : at + last + 1])]

        return Block(
            offsets.start,
            ids=column(0),
            headers=column(1),
            payloads=column(2),
            arrivals=self.arrivals(borders[-1])[first:last],
            salts=self.salts[SALT_BYTES * first : SALT_BYTES * last],
        )


def block_of(append: Append) -> Block:
    """Convert a verified batch to a single block."""
    batch = append.batch
    records = append.records
    version = records.leaves[0][VERSION_AT]  # all leaves in a batch share a version, epoch and timestamp
    arrivals: list[Arrival] = []
    for author, run in groupby(records.authors()):
        arrivals += [Arrival(version, batch.epoch, batch.time_ms, author)] * len(list(run))
    ids = list(map(str.encode, append.ids))
    headers = records.headers or [NO_HEADERS] * batch.count
    return Block(batch.first_offset, ids, headers, records.payloads, arrivals, records.salts)


def join_blocks(blocks: Sequence[Block]) -> Block:
    """Concatenate one or more consecutive blocks."""
    if len(blocks) == 1:
        return blocks[0]
    ids: list[bytes] = []
    headers: list[bytes] = []
    payloads: list[bytes] = []
    arrivals: list[Arrival] = []
    for block in blocks:
        ids += block.ids
        headers += block.headers
        payloads += block.payloads
        arrivals += block.arrivals
    return Block(blocks[0].first_offset, ids, headers, payloads, arrivals, b"".join(block.salts for block in blocks))


def next_border(offset: int) -> int:
    """Return the first multiple of BLOCK_RECORDS above this offset."""
    return offset - offset % BLOCK_RECORDS + BLOCK_RECORDS


def contents_bytes(blocks: Iterable[EncodedBlock]) -> int:
    """Return the memory that these blocks' contents occupy."""
    return sum(len(block.content) for block in blocks)
