"""Bloom filters that let ID lookups skip most rows of completed generations. See the package docstring for terms.

Without them, every new ID would cost one random read per generation. Each row has its own filter, which at 8 bits per
ID rules out about 97% of the reads. All bits for a tag lie in one 256-bit block, so that adding or testing the tag is a
single integer operation (Putze, Sanders and Singler, "Cache-, Hash- and Space-Efficient Bloom Filters", 2007).

A filter must never rule out a row that contains the tag:

1. It is built only from a row that has passed validation, and that appends no longer modify.
2. It exists only in memory, so it cannot become stale through a crash or a restored snapshot.
3. The store replaces all filters after a truncation or a repair of the index. The builder obtains the filters before
   its database snapshot, so it cannot add an old row to the new filters.
4. It has a checksum, seeded with the row number. If a filter is missing or corrupt, the row is read.
"""

from __future__ import annotations

import random
import sqlite3
import zlib
from collections.abc import Iterable
from functools import cache

from replicad.storage.sqlite.ids import schedule
from replicad.storage.sqlite.ids.buckets import Buckets
from replicad.storage.sqlite.ids.entries import id_tags

#: The filters may use this fraction of the node's memory limit. Generations that do not fit are read from disk.
MEMORY_SHARE = 0.45

_STEP_ROWS = 128  # about 10 ms
_BLOCKS = 8
_BLOCK_BYTES = 32
_BLOCK_BITS = 8 * _BLOCK_BYTES
_FULL_BLOCK = (1 << _BLOCK_BITS) - 1
_BITS_PER_TAG = 5
_CHECKSUM_BYTES = 4
_FILTER_BYTES = _BLOCKS * _BLOCK_BYTES + _CHECKSUM_BYTES
_CRC_RESIDUE = 0x2144DF1C  # the CRC-32 of any data that ends with its own little-endian CRC-32


def _max_generations(memory_limit_bytes: int) -> int:
    return int(MEMORY_SHARE * memory_limit_bytes) // (schedule.SCHEDULE.buckets * _FILTER_BYTES)


def capacity(memory_limit_bytes: int) -> int:
    """Return the number of retained records up to which all filters fit on a node with this memory limit."""
    return _max_generations(memory_limit_bytes) * schedule.SCHEDULE.generation_records


def selected_generations(*, begin: int, size: int, memory_limit_bytes: int) -> range:
    """Return the newest completed generations whose filters fit, newest first."""
    completed = schedule.SCHEDULE.generations(begin=begin, size=size)[:-1]
    return completed[::-1][: _max_generations(memory_limit_bytes)]


@cache
def _masks() -> list[int]:
    """Return the bits that represent a tag within its block, indexed by the tag's last two bytes."""
    rng = random.Random(0)  # noqa: S311 - tags are already keyed hashes
    return [sum({1 << bit for bit in rng.randbytes(_BITS_PER_TAG)}) for _ in range(1 << 16)]


def _filter_of(row: int, entries: bytes) -> bytes:
    masks = _masks()
    blocks = [0] * _BLOCKS
    for first, second, third in id_tags(entries):
        blocks[first % _BLOCKS] |= masks[second << 8 | third]
    # The bits are inverted so that zeroed memory rules nothing out, regardless of the checksum.
    unused_bits = b"".join((block ^ _FULL_BLOCK).to_bytes(_BLOCK_BYTES) for block in blocks)
    return unused_bits + zlib.crc32(unused_bits, row).to_bytes(_CHECKSUM_BYTES, "little")


class GenerationFilters:
    """The filters for the rows of one completed generation. Supports one builder and concurrent readers."""

    def __init__(self, generation: int) -> None:
        buckets = schedule.SCHEDULE.buckets
        self._first_row = generation * buckets
        self._memory = bytearray(buckets * _FILTER_BYTES)
        self.unbuilt = range(buckets)

    def candidates(self, buckets: Iterable[int], tags: Iterable[bytes]) -> set[int]:
        """Return the buckets whose row may contain an ID with the corresponding tag."""
        masks = _masks()
        candidates = set()
        for bucket, (first, second, third) in zip(buckets, tags, strict=True):
            data = self._memory[bucket * _FILTER_BYTES : (bucket + 1) * _FILTER_BYTES]
            start = first % _BLOCKS * _BLOCK_BYTES
            is_absent = int.from_bytes(data[start : start + _BLOCK_BYTES]) & masks[second << 8 | third]
            if not is_absent or zlib.crc32(data, self._first_row + bucket) != _CRC_RESIDUE:
                candidates.add(bucket)
        return candidates

    def add(self, row: int, entries: bytes) -> None:
        """Build a row's filter from its validated entries."""
        start = (row - self._first_row) * _FILTER_BYTES
        self._memory[start : start + _FILTER_BYTES] = _filter_of(row, entries)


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
        """Extend the filters of the newest completed generations that fit, and free all others."""
        selected = selected_generations(begin=begin, size=self._size, memory_limit_bytes=self._memory_limit_bytes)
        for generation in self._filters.keys() - selected:
            del self._filters[generation]
        for generation in selected:
            if generation not in self._filters:
                self._filters[generation] = GenerationFilters(generation)
            if self._filters[generation].unbuilt:
                self._extend(connection, generation, begin=begin)
                return

    def _extend(self, connection: sqlite3.Connection, generation: int, *, begin: int) -> None:
        filters = self._filters[generation]
        numbers = filters.unbuilt[:_STEP_ROWS]
        filters.unbuilt = filters.unbuilt[_STEP_ROWS:]  # first, so that an unreadable page does not block the rest
        flushes = self._buckets.schedule.rows_in(generation, numbers, begin=begin, size=self._size)
        for row, entries in self._buckets.fetch(connection, flushes).items():
            if entries is not None:  # a corrupt row gets no filter, so its lookups fail until it is repaired
                filters.add(row, entries)
