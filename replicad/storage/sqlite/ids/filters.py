"""Bloom filters that let ID lookups skip most rows of completed generations. See the package docstring for terms.

Without them, every new ID would cost one random read per generation. Each row has its own filter, which at 8 bits per
ID rules out about 97% of the reads.

A filter is a partitioned Bloom filter with eight hash functions, each of which maps a tag to one byte. Bit ``i`` of the
filter's byte ``v`` is set if *no* tag has the value ``v`` under hash ``i``, so zeroed memory rules nothing out. This
layout lets byte string and integer operations process a whole row at once, since a Python loop over 400 million entries
would take many minutes.

A filter must never rule out a row that contains the tag:

1. It is built only from a row that has passed validation, and that appends no longer modify.
2. It exists only in memory, so it cannot become stale through a crash or a restored snapshot.
3. After a truncation or a repair of the index, the store moves the unaffected generations to a new dict. The builder
   obtains the dict before its database snapshot, so it cannot add an outdated row to the new one.
4. It has a checksum, seeded with the row number. If a filter is missing or corrupt, the row is read.
"""

from __future__ import annotations

import mmap
import sqlite3
import zlib
from collections.abc import Container, Iterable

from replicad.errors import IdIndexCorruptionError
from replicad.storage.sqlite.ids import schedule
from replicad.storage.sqlite.ids.buckets import Buckets
from replicad.storage.sqlite.ids.entries import ENTRY_BYTES, OF_ID, TAG_BYTES

#: The filters may use this fraction of the node's memory limit. Generations that do not fit are read from disk.
MEMORY_SHARE = 0.45

_STEP_ROWS = 256  # about 10 ms
_BITMAP_BYTES = 256
_ALL_BITS = (1 << 8 * _BITMAP_BYTES) - 1
_CHECKSUM_BYTES = 4
_FILTER_BYTES = _BITMAP_BYTES + _CHECKSUM_BYTES
_CRC_RESIDUE = 0x2144DF1C  # the CRC-32 of any data that ends with its own little-endian CRC-32

# Tables for bytes.translate().
_ID_MASK = bytes(0xFF if value & 1 == OF_ID else 0 for value in range(256))  # by the last byte of an entry
_PERMUTATION = bytes(pow(3, value, 257) - 1 for value in range(256))  # 3 is a primitive root of 257
_FLIP_BIT = [bytes(value ^ 1 << bit for value in range(256)) for bit in range(8)]


def _max_generations(memory_limit_bytes: int) -> int:
    return int(MEMORY_SHARE * memory_limit_bytes) // (schedule.SCHEDULE.buckets * _FILTER_BYTES)


def capacity(memory_limit_bytes: int) -> int:
    """Return the number of retained records up to which all filters fit on a node with this memory limit."""
    return _max_generations(memory_limit_bytes) * schedule.SCHEDULE.generation_records


def selected_generations(*, begin: int, size: int, memory_limit_bytes: int) -> range:
    """Return the newest completed generations whose filters fit, newest first."""
    completed = schedule.SCHEDULE.generations(begin=begin, size=size)[:-1]
    return completed[::-1][: _max_generations(memory_limit_bytes)]


def _hash_columns(entries: bytes) -> list[bytes]:
    """Return a string for each hash function, with one byte per entry. Source keys all count as the tag zero.

    Tags are already random, so combining their three bytes is enough.
    """
    count = len(entries) // ENTRY_BYTES
    id_mask = int.from_bytes(entries[ENTRY_BYTES - 1 :: ENTRY_BYTES].translate(_ID_MASK))
    a, b, c = (int.from_bytes(entries[at::ENTRY_BYTES]) & id_mask for at in range(TAG_BYTES))
    permuted = int.from_bytes((b ^ c).to_bytes(count).translate(_PERMUTATION))
    return [column.to_bytes(count) for column in (a, b, c, a ^ b, a ^ c, b ^ c, a ^ b ^ c, a ^ permuted)]


def probes_of(tags: Iterable[bytes]) -> list[tuple[int, ...]]:
    """Return the eight hash values of each record ID's tag."""
    position = OF_ID.to_bytes(ENTRY_BYTES - TAG_BYTES)
    return list(zip(*_hash_columns(b"".join(tag + position for tag in tags)), strict=True))


def _filter_of(row: int, entries: bytes) -> bytes:
    bitmap = _ALL_BITS
    for column, flip_bit in zip(_hash_columns(entries), _FLIP_BIT, strict=True):
        # maketrans() returns the bytes 0 to 255, with this hash's bit flipped in those that occur in the column. The
        # number of hashes is even, so the XOR cancels everything but the flipped bits.
        bitmap ^= int.from_bytes(bytes.maketrans(column, column.translate(flip_bit)))
    unused_bits = bitmap.to_bytes(_BITMAP_BYTES)
    return unused_bits + zlib.crc32(unused_bits, row).to_bytes(_CHECKSUM_BYTES, "little")


class GenerationFilters:
    """The filters for the rows of one completed generation. Supports one builder and concurrent readers."""

    def __init__(self, generation: int) -> None:
        buckets = schedule.SCHEDULE.buckets
        self._first_row = generation * buckets
        # Unlike a bytearray, a mapping is always returned to the system when it is freed.
        self._memory = mmap.mmap(-1, buckets * _FILTER_BYTES, flags=mmap.MAP_PRIVATE)
        self.unbuilt = range(buckets)

    def candidates(self, buckets: Iterable[int], probes: Iterable[tuple[int, ...]]) -> set[int]:
        """Return the buckets whose row may contain the ID with the corresponding probe (see :func:`probes_of`)."""
        candidates = set()
        for bucket, probe in zip(buckets, probes, strict=True):
            start = bucket * _FILTER_BYTES
            data = self._memory[start : start + _FILTER_BYTES]
            # Unrolled, because this runs once per posted ID and generation.
            is_absent = (
                data[probe[0]] & 0x01
                or data[probe[1]] & 0x02
                or data[probe[2]] & 0x04
                or data[probe[3]] & 0x08
                or data[probe[4]] & 0x10
                or data[probe[5]] & 0x20
                or data[probe[6]] & 0x40
                or data[probe[7]] & 0x80
            )
            if not is_absent or zlib.crc32(data, self._first_row + bucket) != _CRC_RESIDUE:
                candidates.add(bucket)
        return candidates

    def add(self, row: int, entries: bytes) -> None:
        """Build a row's filter from its validated entries."""
        start = (row - self._first_row) * _FILTER_BYTES
        self._memory[start : start + _FILTER_BYTES] = _filter_of(row, entries)


def take_filters(filters: dict[int, GenerationFilters], generations: Container[int]) -> dict[int, GenerationFilters]:
    """Move these generations' filters to a new dict, and free the others even if a traceback refers to the old dict."""
    taken = {generation: kept for generation, kept in filters.copy().items() if generation in generations}
    filters.clear()
    return taken


class FilterStep:
    """Builds a few missing filters. Create the object before starting the read transaction, then call :meth:`fetch`."""

    def __init__(
        self, filters: dict[int, GenerationFilters], buckets: Buckets, *, size: int, memory_limit_bytes: int
    ) -> None:
        self._filters = filters
        self._buckets = buckets
        self._size = size
        self._memory_limit_bytes = memory_limit_bytes

    def fetch(self, connection: sqlite3.Connection, *, begin: int) -> None:
        """Extend the filters of the selected generations, and free all others. Raises CorruptionError."""
        selected = selected_generations(begin=begin, size=self._size, memory_limit_bytes=self._memory_limit_bytes)
        # The writer thread may empty the dict at any time.
        for generation in set(self._filters).difference(selected):
            self._filters.pop(generation, None)
        for generation in selected:
            filters = self._filters.get(generation) or GenerationFilters(generation)
            if filters.unbuilt:
                self._filters[generation] = filters
                self._extend(connection, generation, filters, begin=begin)
                return

    def _extend(
        self, connection: sqlite3.Connection, generation: int, filters: GenerationFilters, *, begin: int
    ) -> None:
        numbers = filters.unbuilt[:_STEP_ROWS]
        filters.unbuilt = filters.unbuilt[_STEP_ROWS:]  # first, so that an unreadable page does not block the rest
        flushes = self._buckets.schedule.rows_in(generation, numbers, begin=begin, size=self._size)
        for row, entries in self._buckets.fetch(connection, flushes).items():
            if entries is None:  # the repair causes this generation's filters to be rebuilt
                raise IdIndexCorruptionError(row)
            filters.add(row, entries)
