"""Look up IDs and source keys in the ID index. See the package docstring for terminology."""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import compress, islice
from operator import itemgetter
from typing import NamedTuple

from replicad.errors import IdIndexCorruptionError
from replicad.log.block import next_border
from replicad.storage.sqlite.blocks import block_at
from replicad.storage.sqlite.ids.entries import (
    BUCKET_BYTES,
    ENTRY_BYTES,
    HASH_BYTES,
    OF_ID,
    OF_KEY,
    SUMMARY_BYTES,
    hashes_of,
    indexes_of,
    kind_at,
    locators_of,
    offset_at,
)
from replicad.storage.sqlite.ids.filters import probes_of
from replicad.storage.sqlite.ids.waiting import WaitingEntries
from replicad.storage.store import MAX_KEY_OFFSETS, Corruption, parsing_block

_FETCH_ROWS = 1024  # rows per query, about 2 MB
_TAG_OF = itemgetter(slice(BUCKET_BYTES, HASH_BYTES))


class EntryList(NamedTuple):
    """A list of index entries, from disk or memory."""

    entries: bytes
    stop: int  # exclusive upper bound on valid offsets, also used to recover their high bits

    def offsets(self, tag: bytes, kind: int, *, begin: int) -> Iterator[int]:
        """Yield the offsets of the entries with this tag and kind, newest first, omitting those below ``begin``."""
        for at in indexes_of(self.entries, tag):
            offset = offset_at(self.entries, at, near=self.stop)
            if kind_at(self.entries, at) == kind and begin <= offset < self.stop:
                yield offset


class Lookup:
    """A lookup of multiple hashes in the ID index.

    Create the object before starting the read transaction, then call :meth:`fetch`.
    """

    def __init__(self, waiting: WaitingEntries, hashes: list[bytes]) -> None:
        """Search the unflushed, in-memory entries for ``hashes``. Only the first HASH_BYTES of each hash are used."""
        self._buckets = waiting.buckets
        self._tags = list(map(_TAG_OF, hashes))
        self._bucket_numbers = waiting.buckets.buckets_of(hashes)
        self._begin = 0
        copies: dict[int, bytes] = {}  # the writer may replace a bucket before its entries are listed
        # find() is twice as fast as `in`, which first tries to convert the tag to an integer.
        positions = map(bytes.find, map(waiting.by_bucket.__getitem__, self._bucket_numbers), self._tags)
        matching = [index for index, at in enumerate(positions) if at >= 0]
        for index in matching:
            bucket = self._bucket_numbers[index]
            copies.setdefault(bucket, waiting.by_bucket[bucket])
        self._size = waiting.size
        self._matches: defaultdict[int, list[EntryList]] = defaultdict(list)  # keyed by index in ``hashes``
        for index in matching:
            self._matches[index].append(EntryList(copies[self._bucket_numbers[index]], self._size))

    def fetch(self, connection: sqlite3.Connection, *, begin: int) -> None:
        """Search the bucket rows on disk.

        Raises IdIndexCorruptionError for a corrupt row, or CorruptionError if the table's structure is corrupt.
        """
        self._begin = begin
        schedule = self._buckets.schedule
        rows = self._rows_to_read()
        indexes: dict[int, list[int]] = {row % schedule.buckets: [] for row in rows}  # bucket -> indexes of its hashes
        for index, bucket in compress(enumerate(self._bucket_numbers), map(indexes.__contains__, self._bucket_numbers)):
            indexes[bucket].append(index)
        required = iter(rows.items())
        while flushes := dict(islice(required, _FETCH_ROWS)):
            for row, entries in self._buckets.fetch(connection, flushes).items():
                if entries is None:
                    raise IdIndexCorruptionError(row)
                for index in indexes[row % schedule.buckets]:
                    if self._tags[index] in entries:
                        self._matches[index].append(EntryList(entries, flushes[row]))

    def _rows_to_read(self) -> dict[int, int]:
        """Return the rows that may contain the hashes, with the log size at which each was last flushed."""
        return self._buckets.schedule.required_rows(set(self._bucket_numbers), begin=self._begin, size=self._size)

    def matching(self) -> list[int]:
        """Return the indexes of the hashes that have possible matches."""
        return list(self._matches)

    def offsets(self, index: int, kind: int) -> Iterator[int]:
        """Yield the offsets of retained records that match the hash at ``index``, newest first. Offsets may repeat."""
        for match in sorted(self._matches.get(index, ()), key=lambda match: -match.stop):
            yield from match.offsets(self._tags[index], kind, begin=self._begin)

    def key_offsets(self, index: int) -> set[int]:
        """Return the offsets of the newest MAX_KEY_OFFSETS retained records that match the source key at ``index``."""
        offsets: set[int] = set()
        for offset in self.offsets(index, OF_KEY):
            offsets.add(offset)
            if len(offsets) == MAX_KEY_OFFSETS:
                break
        return offsets


class FilteredLookup(Lookup):
    """A lookup of record IDs that uses the Bloom filters. It cannot find source keys."""

    def __init__(self, waiting: WaitingEntries, ids: Sequence[str]) -> None:
        super().__init__(waiting, hashes_of(waiting.buckets.secret, map(str.encode, ids)))
        self._filters = waiting.filters
        self._open_generation, self._summaries = waiting.summaries

    def _rows_to_read(self) -> dict[int, int]:
        schedule = self._buckets.schedule
        flushes: dict[int, int] = {}
        by_generation = self._filters.copy()  # other threads modify the original
        probes = probes_of(self._tags) if by_generation else []
        for generation in schedule.generations(begin=self._begin, size=self._size):
            if filters := by_generation.get(generation):
                buckets = filters.candidates(self._bucket_numbers, probes)
            elif generation == self._open_generation:
                summaries = map(self._summaries.__getitem__, self._bucket_numbers)
                buckets = {
                    bucket
                    for bucket, summary, tag in zip(self._bucket_numbers, summaries, self._tags, strict=True)
                    if summary is None or summary.find(tag[:SUMMARY_BYTES]) >= 0
                }
            else:
                buckets = set(self._bucket_numbers)
            flushes |= schedule.rows_in(generation, buckets, begin=self._begin, size=self._size)
        return flushes


def lookup_of(waiting: WaitingEntries, texts: Sequence[str]) -> Lookup:
    """Start a lookup of IDs or source key names."""
    return Lookup(waiting, hashes_of(waiting.buckets.secret, map(str.encode, texts)))


def confirmed_ids(connection: sqlite3.Connection, lookup: Lookup, ids: Sequence[str]) -> dict[str, int]:
    """Return the offset of each ID found by ``lookup``, reading the records to rule out hash collisions.

    Call :meth:`Lookup.fetch` first. Raises CorruptionError.
    """
    candidates = {(offset, ids[index]) for index in lookup.matching() for offset in lookup.offsets(index, OF_ID)}
    stored = dict(stored_ids(connection, {offset for offset, _ in candidates}))
    # Offsets are ascending, so the newer record wins if an ID was reused after expiring.
    return {record_id: offset for offset, record_id in sorted(candidates) if stored[offset] == record_id.encode()}


def stored_ids(connection: sqlite3.Connection, offsets: set[int]) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and ID of each record, in offset order, reading each block once. Raises CorruptionError."""
    block_ids: dict[int, bytes] = {}  # offset -> ID for the current block
    for offset in sorted(offsets):
        if offset not in block_ids:
            block = block_at(connection, offset)
            with parsing_block(offset):
                block_ids = dict(enumerate(block.ids(), block.first_offset))
        yield offset, block_ids[offset]


class IndexCheck(Lookup):
    """Checks the ID index by looking up every record ID and source key from consecutive verified records."""

    def __init__(self, waiting: WaitingEntries, ids: Sequence[str], first_offset: int) -> None:
        self._first_offset = first_offset
        self._ids = ids
        self._locators: list[bytes] = []
        start = first_offset
        while start < first_offset + len(ids):
            stop = next_border(start)
            encoded = list(map(str.encode, ids[start - first_offset : stop - first_offset]))
            self._locators += locators_of(waiting.buckets.secret, encoded, start)
            start = stop
        super().__init__(waiting, self._locators)

    def _rows_to_read(self) -> dict[int, int]:
        """Read only the generations that the entries belong in, so that the cost does not grow with the log."""
        schedule = self._buckets.schedule
        begin = max(self._begin, self._first_offset)
        flushed_by = self._first_offset + len(self._ids) + schedule.round_records
        flushes: dict[int, int] = {}
        for generation in schedule.generations(begin=begin, size=min(self._size, flushed_by)):
            flushes |= schedule.rows_in(generation, set(self._bucket_numbers), begin=begin, size=self._size)
        return flushes

    def _offset_of(self, locator: bytes) -> int:
        return offset_at(locator, BUCKET_BYTES, near=self._first_offset)

    def missing(self) -> Iterator[Corruption]:
        """Report each retained record that a lookup would fail to find."""
        for _bucket, offset in self._missing_entries():
            yield Corruption(offset, "the record is missing from the ID index")

    def incomplete_rows(self) -> set[int]:
        """Return the rows that are missing an entry."""
        return {self._buckets.schedule.row_with(bucket, offset) for bucket, offset in self._missing_entries()}

    def _missing_entries(self) -> Iterator[tuple[int, int]]:
        """Yield the bucket and offset of each missing entry."""
        by_key: dict[bytes, set[int]] = {}  # cached by key hash, because all records may share one key
        required_from: dict[bytes, int] = {}  # the index may omit older records for a frequently used key
        end = self._first_offset + len(self._ids)
        for index, locator in enumerate(self._locators):
            # The usual case needs no decoding: the first list with a matching tag contains the entire entry.
            entries, stop = self._matches[index][0] if index in self._matches else (b"", 0)
            if stop >= end and entries.find(locator[BUCKET_BYTES:]) % ENTRY_BYTES == 0:
                continue
            offset = self._offset_of(locator)
            if kind_at(locator, BUCKET_BYTES) == OF_ID:
                is_missing = offset not in self.offsets(index, OF_ID)
            else:
                key = locator[:HASH_BYTES]
                if key not in by_key:
                    by_key[key] = self.key_offsets(index)
                    required_from[key] = min(by_key[key]) if len(by_key[key]) == MAX_KEY_OFFSETS else 0
                is_missing = offset >= required_from[key] and offset not in by_key[key]
            if is_missing and offset >= self._begin:
                yield self._bucket_numbers[index], offset
