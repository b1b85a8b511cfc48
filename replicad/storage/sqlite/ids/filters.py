"""Bloom filters that let ID lookups skip most rows of completed generations. See the package docstring for terminology.

Without them, every new ID would cost one random read per generation. Each row has its own filter, which is built when a
lookup first reads the row, so only a node that looks up IDs spends memory on them. At 8 bits per ID, a filter rules out
about 97% of the reads. All bits for a tag lie in one 256-bit block, so that adding or testing the tag is a single
integer operation (Putze, Sanders and Singler, "Cache-, Hash- and Space-Efficient Bloom Filters", 2007).

A filter must never rule out a row that contains the tag:

1. It is built only from a row that has passed validation, and that appends no longer modify.
2. It exists only in memory, so it cannot become stale through a crash or a restored snapshot.
3. The store replaces all filters after a truncation or a repair of the index. A lookup obtains the filters before its
   database snapshot, so it cannot add an old row to the new filters.
4. It has a checksum, seeded with the row number. If a filter is missing, half-written or corrupt, the row is read.
"""

from __future__ import annotations

import mmap
import random
import threading
import zlib
from collections.abc import Iterable
from contextlib import suppress
from functools import cache

from replicad.storage.sqlite.ids import schedule
from replicad.storage.sqlite.ids.entries import id_tags

#: The filters may use this fraction of the node's memory limit. Generations that do not fit are read from disk.
MEMORY_SHARE = 0.45

_BLOCKS = 8
_BLOCK_BYTES = 32
_BLOCK_BITS = 8 * _BLOCK_BYTES
_FULL_BLOCK = (1 << _BLOCK_BITS) - 1
_BITS_PER_TAG = 5
_CHECKSUM_BYTES = 4
_FILTER_BYTES = _BLOCKS * _BLOCK_BYTES + _CHECKSUM_BYTES
_CRC_RESIDUE = 0x2144DF1C  # the CRC-32 of any data that ends with its own little-endian CRC-32


def supported_generations(memory_limit_bytes: int) -> int:
    """Return the number of generations whose filters fit on a node with this memory limit."""
    return int(MEMORY_SHARE * memory_limit_bytes) // (schedule.SCHEDULE.buckets * _FILTER_BYTES)


def supported_records(memory_limit_bytes: int) -> int:
    """Return the number of retained records up to which all filters fit on a node with this memory limit."""
    return supported_generations(memory_limit_bytes) * schedule.SCHEDULE.generation_records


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
    """The filters for the rows of one completed generation. Thread-safe."""

    def __init__(self, generation: int) -> None:
        buckets = schedule.SCHEDULE.buckets
        self._first_row = generation * buckets
        # Unlike a bytearray, an anonymous mapping uses memory only for the pages that have been written.
        self._memory = mmap.mmap(-1, buckets * _FILTER_BYTES, flags=mmap.MAP_PRIVATE)

    def candidates(self, buckets: Iterable[int], tags: Iterable[bytes]) -> set[int]:
        """Return the buckets whose row may contain an ID with the corresponding tag."""
        masks = _masks()
        candidates = set()
        for bucket, (first, second, third) in zip(buckets, tags, strict=True):
            start = first % _BLOCKS * _BLOCK_BYTES
            unused_bits = int.from_bytes(self._intact_filter(bucket)[start : start + _BLOCK_BYTES])
            if not unused_bits & masks[second << 8 | third]:
                candidates.add(bucket)
        return candidates

    def add(self, bucket: int, entries: bytes) -> None:
        """Build the filter for a bucket from its row's validated entries, unless an intact one exists."""
        if not self._intact_filter(bucket):
            start = bucket * _FILTER_BYTES
            self._memory[start : start + _FILTER_BYTES] = _filter_of(self._first_row + bucket, entries)

    def _intact_filter(self, bucket: int) -> bytes:
        """Return the bucket's filter, or b"" if it is missing or corrupt."""
        start = bucket * _FILTER_BYTES
        data = self._memory[start : start + _FILTER_BYTES]
        return data if zlib.crc32(data, self._first_row + bucket) == _CRC_RESIDUE else b""


class Filters:
    """The filters of all generations. Thread-safe."""

    def __init__(self) -> None:
        self._generations: dict[int, GenerationFilters] = {}
        self._lock = threading.Lock()

    def select(self, completed: range, *, memory_limit_bytes: int) -> dict[int, GenerationFilters]:
        """Return filters for as many of the newest ``completed`` generations as fit, and free those of older ones."""
        first = max(completed.start, completed.stop - supported_generations(memory_limit_bytes))
        with self._lock:
            self._generations = {number: kept for number, kept in self._generations.items() if number >= first}
            with suppress(OSError):  # out of address space, so the lookup reads the remaining rows
                for number in range(first, completed.stop):
                    if number not in self._generations:
                        self._generations[number] = GenerationFilters(number)
            # A concurrent lookup may have seen a longer log. This one must not add its outdated rows to those filters.
            return {number: kept for number, kept in self._generations.items() if number in completed}
