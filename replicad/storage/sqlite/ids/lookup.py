"""Look up ids and keys in the index of ids. The package's docstring explains the terms."""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from replicad.errors import CorruptionError, IdIndexCorruptionError
from replicad.log.batch import Append
from replicad.log.block import next_border
from replicad.storage.sqlite.blocks import block_at
from replicad.storage.sqlite.ids.entries import (
    BUCKET_BYTES,
    HASH_BYTES,
    OF_ID,
    OF_KEY,
    hashes_of,
    hints_of,
    indexes_of,
    kind_at,
    offset_at,
)
from replicad.storage.sqlite.ids.waiting import WaitingEntries
from replicad.storage.store import MAX_KEY_OFFSETS, Corruption, parsing_block

_FETCH_ROWS = 1024  # at a time, which are about 2 MB


class _Match(NamedTuple):
    """Entries that may have a tag: those of one row, or the waiting ones of its bucket."""

    entries: bytes
    stop: int  # only the entries below this offset count, and they are near it


class Lookup:
    """One look-up of many hashes. Create it before the read transaction begins, and then call :meth:`fetch`."""

    def __init__(self, waiting: WaitingEntries, hashes: list[bytes]) -> None:
        """Search the waiting entries. ``hashes`` may also be hints."""
        self._buckets = waiting.buckets
        self._tags = [hashed[BUCKET_BYTES:HASH_BYTES] for hashed in hashes]
        self._bucket_numbers = waiting.buckets.buckets_of(hashes)
        self._begin = 0
        copies: dict[int, bytes] = {}  # by bucket; the writer changes the originals
        matching = []
        for index, bucket in enumerate(self._bucket_numbers):
            if self._tags[index] in waiting.by_bucket[bucket]:
                matching.append(index)
                if bucket not in copies:
                    copies[bucket] = bytes(waiting.by_bucket[bucket])
        self._size = waiting.size
        self._matches: defaultdict[int, list[_Match]] = defaultdict(list)  # by the index in ``hashes``
        for index in matching:
            self._matches[index].append(_Match(copies[self._bucket_numbers[index]], self._size))

    def fetch(self, connection: sqlite3.Connection, *, begin: int) -> None:
        """Search the rows of a log with this begin. Raises IdIndexCorruptionError if one is damaged; CorruptionError."""
        self._begin = begin
        schedule = self._buckets.schedule
        indexes: defaultdict[int, list[int]] = defaultdict(list)  # of the hashes in each bucket
        for index, bucket in enumerate(self._bucket_numbers):
            indexes[bucket].append(index)
        required = iter(schedule.required_rows(set(indexes), begin=self._begin, size=self._size).items())
        while turns := dict(islice(required, _FETCH_ROWS)):
            for row, entries in self._buckets.fetch(connection, turns).items():
                if entries is None:
                    raise IdIndexCorruptionError(row)
                for index in indexes[row % schedule.buckets]:
                    if self._tags[index] in entries:
                        self._matches[index].append(_Match(entries, turns[row]))

    def matching(self) -> list[int]:
        """Return the indexes of the hashes that may have entries."""
        return list(self._matches)

    def offsets(self, index: int, kind: int) -> Iterator[int]:
        """Yield the kept offsets that have one of the hashes, the newest first. They may repeat."""
        for entries, stop in sorted(self._matches.get(index, ()), key=lambda match: -match.stop):
            for at in indexes_of(entries, self._tags[index]):
                offset = offset_at(entries, at, near=stop)
                if kind_at(entries, at) == kind and self._begin <= offset < stop:
                    yield offset

    def key_offsets(self, index: int) -> set[int]:
        """Return the kept offsets of one of the keys; the newest MAX_KEY_OFFSETS if it has more."""
        offsets: set[int] = set()
        for offset in self.offsets(index, OF_KEY):
            offsets.add(offset)
            if len(offsets) == MAX_KEY_OFFSETS:
                break
        return offsets


def lookup_of(waiting: WaitingEntries, texts: Sequence[str]) -> Lookup:
    """Begin a look-up of these ids, or of these names of keys."""
    return Lookup(waiting, hashes_of(waiting.buckets.secret, map(str.encode, texts)))


def confirmed_ids(connection: sqlite3.Connection, lookup: Lookup, ids: Sequence[str]) -> dict[str, int]:
    """Return the offsets of those ids of a fetched look-up that records really have. Raises CorruptionError."""
    candidates = {(offset, ids[index]) for index in lookup.matching() for offset in lookup.offsets(index, OF_ID)}
    # They ascend, so if retention has allowed an id again, its newer record counts.
    return {record_id: offset for offset, record_id in _confirmed(connection, candidates)}


def _confirmed(connection: sqlite3.Connection, candidates: set[tuple[int, str]]) -> Iterator[tuple[int, str]]:
    """Yield, by offset, the pairs of an offset and an id that the log has. Each block is read once."""
    block_ids: dict[int, bytes] = {}  # of the current block, by offset
    for offset, record_id in sorted(candidates):
        if offset not in block_ids:
            block = block_at(connection, offset)
            with parsing_block(offset):
                block_ids = dict(enumerate(block.ids(), block.first_offset))
        if block_ids[offset] == record_id.encode():
            yield offset, record_id


class IndexCheck(Lookup):
    """A look-up of all ids and keys of consecutive verified batches, to compare the index with them."""

    def __init__(self, waiting: WaitingEntries, appends: Sequence[Append]) -> None:
        self._first_offset = appends[0].batch.first_offset
        self._ids = [record_id for append in appends for record_id in append.ids]
        self._hints: list[bytes] = []
        start = self._first_offset
        while start < appends[-1].batch.end:
            stop = next_border(start)
            ids = self._ids[start - self._first_offset : stop - self._first_offset]
            self._hints += hints_of(waiting.buckets.secret, list(map(str.encode, ids)), start)
            start = stop
        super().__init__(waiting, self._hints)

    def _offset_of(self, hint: bytes) -> int:
        return offset_at(hint, BUCKET_BYTES, near=self._first_offset)

    def missing(self) -> Iterator[Corruption]:
        """Yield each kept record that a look-up would not find."""
        for _bucket, offset in self._missing_entries():
            yield Corruption(offset, "the id is missing in the index of ids")

    def incomplete_rows(self) -> set[int]:
        """Return the rows that lack an entry."""
        return {self._buckets.schedule.row_with(bucket, offset) for bucket, offset in self._missing_entries()}

    def _missing_entries(self) -> Iterator[tuple[int, int]]:
        """Yield the bucket and the offset of each."""
        by_key: dict[bytes, set[int]] = {}  # by the key's hash, because all records may have the same key
        required_from: dict[bytes, int] = {}  # of a frequent key, the index need not have the older records
        for index, hint in enumerate(self._hints):
            offset = self._offset_of(hint)
            if kind_at(hint, BUCKET_BYTES) == OF_ID:
                is_missing = offset not in self.offsets(index, OF_ID)
            else:
                key = hint[:HASH_BYTES]
                if key not in by_key:
                    by_key[key] = self.key_offsets(index)
                    required_from[key] = min(by_key[key]) if len(by_key[key]) == MAX_KEY_OFFSETS else 0
                is_missing = offset >= required_from[key] and offset not in by_key[key]
            if is_missing and offset >= self._begin:
                yield self._bucket_numbers[index], offset

    def duplicates(self, connection: sqlite3.Connection, *, unique_from: int) -> Iterator[Corruption]:
        """Yield each record whose id an earlier one has too, unless that is below offset ``unique_from``."""
        for index, hint in enumerate(self._hints):
            if kind_at(hint, BUCKET_BYTES) != OF_ID:
                continue
            offset = self._offset_of(hint)
            earlier = [other for other in self.offsets(index, OF_ID) if unique_from <= other < offset]
            if not earlier:
                continue
            record_id = self._ids[offset - self._first_offset]
            with suppress(CorruptionError):  # the check of that record reports its damage
                for other, _ in islice(_confirmed(connection, {(other, record_id) for other in earlier}), 1):
                    yield Corruption(offset, f"the id is in the log twice, at offsets {other} and {offset}")
