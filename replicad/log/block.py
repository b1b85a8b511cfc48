"""A block: consecutive records without their leaves, in columns. Nodes store and search records in this form.

A *leaf* is the part of a record that the Merkle tree covers (:mod:`replicad.log.record`). Half of it are two digests,
which do not compress, and which can be computed from the rest. So a block leaves them out, and :meth:`Block.records`
restores the leaves byte for byte. Blocks do not depend on batches: one can hold many batches, or a part of one.

The *content* of a block is everything except the salts, which are random:

1. the lengths of all ids, of all encoded headers, and of all payloads (u32, little-endian);
2. all ids, then all headers, then all payloads. Similar texts are neighbors, so they compress well, and one
   ``bytes.find`` searches a whole column;
3. *runs* of records with the same arrival, until they cover the block: the number of records (u16), the leaf version
   (u8), the epoch and the time (u64), the author's length (u8), all big-endian; then the author.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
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
    headers_digest,
    payload_digest,
)

#: No stored block crosses an offset that is a multiple of this. With 128 records, a log is 3 to 20 % smaller, and each
#: match of a search costs up to twice as much.
BLOCK_RECORDS = 64
#: A block ends with the record at which its headers and payloads reach this size, so that one record is cheap to read.
BLOCK_BYTES = 64 << 10

_COLUMNS = 3  # ids, headers and payloads
_LENGTH_BYTES = 4
_RUN = struct.Struct(">HBQQB")
_MAX_LEAF_ID_BYTES = 255  # a leaf has one byte for the length


class Arrival(NamedTuple):
    """When and from whom the master received a record. Neighboring records often have the same arrival."""

    version: int  # of the leaf
    epoch: int
    time_ms: int
    author: bytes  # in UTF-8


@dataclass(frozen=True, slots=True)
class Block:
    """Consecutive records as parallel lists. All lists have the same length n, and ``salts`` has 16 n bytes."""

    first_offset: int
    ids: Sequence[bytes]  # in ASCII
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
        """The size of all headers and payloads."""
        return sum(map(len, self.headers)) + sum(map(len, self.payloads))

    def cut(self, start: int, stop: int) -> Block:
        """Return those of its records that have offsets from ``start`` up to ``stop``."""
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
        """Return the block with its columns joined. It must have fewer than 65,536 records."""
        values = [*self.ids, *self.headers, *self.payloads]
        parts = [struct.pack(f"<{len(values)}I", *map(len, values)), *values]
        for arrival, run in groupby(self.arrivals):
            parts.append(
                _RUN.pack(len(list(run)), arrival.version, arrival.epoch, arrival.time_ms, len(arrival.author))
            )
            parts.append(arrival.author)
        return EncodedBlock(self.first_offset, len(self.ids), self.salts, b"".join(parts))

    def records(self) -> Records:
        """Return the records with the leaves that the master made. This hashes all payloads and headers."""
        leaves = []
        offset = self.first_offset
        salt_at = 0
        for record_id, headers, payload, arrival in zip(
            self.ids, self.headers, self.payloads, self.arrivals, strict=True
        ):
            version, epoch, time_ms, author = arrival
            salt = self.salts[salt_at : salt_at + SALT_BYTES]
            head = LEAF_HEAD.pack(
                version,
                epoch,
                offset,
                time_ms,
                len(payload),
                payload_digest(salt, payload),
                headers_digest(version, salt, headers),
                len(record_id),
                len(author),
            )
            leaves.append(head + record_id + author)
            offset += 1
            salt_at += SALT_BYTES
        return Records(leaves, self.salts, self.payloads, self.headers if any(self.headers) else [])


@dataclass(frozen=True, slots=True)
class EncodedBlock:
    """A block whose content is not parsed yet. The methods raise ValueError if it is malformed."""

    first_offset: int
    count: int
    salts: bytes
    content: bytes

    @property
    def end(self) -> int:
        """The offset after the last record."""
        return self.first_offset + self.count

    def borders(self) -> list[int]:
        """Return where in the content each id, then each record's headers, then each payload, then the runs begin."""
        values = _COLUMNS * self.count
        lengths_bytes = _LENGTH_BYTES * values
        if not 0 < lengths_bytes <= len(self.content):
            raise ValueError(f"a block of {self.count} records has {len(self.content)} bytes")
        lengths = struct.unpack_from(f"<{values}I", self.content)
        if max(lengths[: self.count]) > _MAX_LEAF_ID_BYTES:
            raise ValueError("an id in a block is too long")
        borders = list(accumulate(lengths, initial=lengths_bytes))
        if borders[-1] > len(self.content):
            raise ValueError(f"a block has {len(self.content)} bytes, its records need {borders[-1]}")
        return borders

    def ids(self) -> list[bytes]:
        """Return only the ids."""
        return [self.content[start:stop] for start, stop in pairwise(self.borders()[: self.count + 1])]

    def only(self, indexes: Sequence[int]) -> EncodedBlock:
        """Return the block with empty ids, headers and payloads, except for the records at these ascending indexes."""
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
        """Return the arrival of each record. ``runs_at`` is the last of the :meth:`borders`."""
        content = self.content
        arrivals: list[Arrival] = []
        at = runs_at
        while len(arrivals) < self.count and at + _RUN.size <= len(content):
            count, version, epoch, time_ms, author_length = _RUN.unpack_from(content, at)
            if version not in LEAF_VERSIONS or not count:
                raise ValueError(f"a block has a run of {count} records with leaf version {version}")
            author_at = at + _RUN.size
            at = author_at + author_length
            arrivals += [Arrival(version, epoch, time_ms, content[author_at:at])] * count
        if len(arrivals) != self.count or at != len(content):
            raise ValueError(f"the runs of a block do not cover exactly its {self.count} records")
        return arrivals

    def decode(self, offsets: range | None = None) -> Block:
        """Return all records, or only those at these consecutive offsets, which the block must have."""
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
    """Return all records of a checked batch as one block."""
    batch = append.batch
    records = append.records
    version = records.leaves[0][VERSION_AT]  # all leaves of a batch have the same version, epoch and time
    arrivals: list[Arrival] = []
    for author, run in groupby(records.authors()):
        arrivals += [Arrival(version, batch.epoch, batch.time_ms, author)] * len(list(run))
    ids = list(map(str.encode, append.ids))
    headers = records.headers or [NO_HEADERS] * batch.count
    return Block(batch.first_offset, ids, headers, records.payloads, arrivals, records.salts)


def join_blocks(blocks: Sequence[Block]) -> Block:
    """Return one block with the records of one or more consecutive blocks."""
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
