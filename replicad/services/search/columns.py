"""The values of fields in the search index. They answer conditions and counts without a read of the records.

A *group* is a run of about 4,096 records. A *column* is one field of one group. It has the field's different lists of
values, its *entries*, and for each record the number of its entry, its *code*. So a condition is tested once for each
entry, and not for each record.

The first entry is empty: the record lacks the field. An entry of None is *unknown*: the record has values that are too
long or too many for a column. A group has columns only for its most frequent fields. One more column marks the records
with other fields, for which each field without a column is unknown. A search reads the records that it cannot decide.

Shared columns would tell a reader of one stream about the others: their values take time to load and to test, and
their fields can crowd out its own. So a group has *sections*, each with its own columns. One is for all records. Each
stream or pattern with a large share of the group has another, which is made only of its records. A search that is
limited to streams uses only their sections, and reads the records of a stream that has none.

A column is stored as its entries in JSON, a line feed, and its codes, under zstd. The two times are arrays of integers.
A section's *description* has the CRC-32 of each column, and has one itself. So damage or a lost row is an error, and
never reads as "no such field".
"""

from __future__ import annotations

import json
import zlib
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import chain, compress, repeat
from typing import NamedTuple

import zstandard

from replicad.log.streams import patterns_for
from replicad.query.conditions import During, HasField, HasValue
from replicad.query.event import AUTHOR, FLAGS, ID, STREAM, SYSTEM, TIME_FIELDS, Event, Values
from replicad.services.search.blocks import IndexLimits
from replicad.services.search.collectors import Tally
from replicad.services.search.masks import Bounds, Mask, flags_of, mask_of
from replicad.wire.records import Record

ALL_RECORDS = ""  # stands for a pattern, as the name of the section with all records

_ZSTD_LEVEL = 1
_BYTE_CODES = 256  # a column with more entries has codes of two bytes
_ABSENT = 0  # the code of the empty entry
#: The column that marks the records with other fields. No field has this name, which is not valid Unicode.
_OTHER_FIELDS = "\ud800"
_OWN_COLUMNS = (AUTHOR, STREAM, *FLAGS, _OTHER_FIELDS)  # each group has them. The store has its own index of ids
_DRAFTS_PER_COLUMN = 4  # bounds the memory for records that each have other fields
#: Of the patterns above a stream, only the outermost get sections: a.* and a.b.*. A name can have 63 above it.
_SECTION_LEVELS = 2


class StoredGroup(NamedTuple):
    """A group as it is written to a file."""

    offsets: range
    descriptions: dict[str, bytes]  # of its sections, by their patterns
    columns: list[bytes]  # of all sections


class _Column(NamedTuple):
    entries: list[list[str] | None]
    codes: bytes | array[int]


@dataclass(slots=True)
class _Draft:
    """A column while its group grows."""

    entry_codes: dict[Values | None, int]
    codes: array[int]  # with room for a whole group

    def code_of(self, entry: Values | None) -> int:
        """Return the code of an entry, which may be new."""
        return self.entry_codes.setdefault(entry, len(self.entry_codes))


class GroupBuilder:
    """Collects the fields of the consecutive records from the offset ``start``."""

    def __init__(self, start: int, limits: IndexLimits, time_fields: Sequence[str]) -> None:
        self.offsets = range(start, start)
        self._limits = limits
        self._size_bytes = 0
        self._new_section = partial(_SectionBuilder, start, limits, time_fields)
        self._all_records = self._new_section(share=1)
        # Only the end shows which streams are large. Their records wait unparsed, which takes much less memory.
        self._by_stream: dict[str, list[Record]] = {}

    @property
    def is_full(self) -> bool:
        limits = self._limits
        is_at_border = self.offsets.stop // limits.group_records > self.offsets.start // limits.group_records
        return is_at_border or self._size_bytes >= limits.group_bytes

    def add(self, records: Sequence[Record], *, size_bytes: int) -> None:
        """Add the records of the next block."""
        self._all_records.add(records)
        for record in records:
            if stream := record.stream:
                self._by_stream.setdefault(stream, []).append(record)
        self.offsets = range(self.offsets.start, self.offsets.stop + len(records))
        self._size_bytes += size_bytes

    def finish(self) -> StoredGroup:
        """Return the group, which must have a record."""
        group = StoredGroup(self.offsets, {}, [])
        with_all_records = [ALL_RECORDS]
        for streams, patterns in self._patterns_by_streams().items():
            records = [record for stream in streams for record in self._by_stream[stream]]
            share = len(records) / len(self.offsets)
            if len(records) == len(self.offsets):
                with_all_records += patterns
            elif share >= self._limits.section_share:
                section = self._new_section(share=share)
                section.add(records)
                section.write(group, patterns)
        self._all_records.write(group, with_all_records)
        return group

    def _patterns_by_streams(self) -> dict[tuple[str, ...], list[str]]:
        """Return the patterns that may get a section. Those that include the same streams of this group share one."""
        included: dict[str, list[str]] = {}
        for stream in self._by_stream:
            _, *above = patterns_for(stream)
            for pattern in (stream, *above[-_SECTION_LEVELS:]):
                included.setdefault(pattern, []).append(stream)
        patterns: dict[tuple[str, ...], list[str]] = {}
        for pattern, streams in included.items():
            patterns.setdefault(tuple(streams), []).append(pattern)
        return patterns


class _SectionBuilder:
    """Collects the fields of some records of the group at the offset ``start``. The others have no fields here."""

    def __init__(self, start: int, limits: IndexLimits, time_fields: Sequence[str], *, share: float) -> None:
        """``share`` is its part of the group's records."""
        # A draft costs as much in a small section as in a large one, and a group can have many small ones.
        self._max_drafts = len(_OWN_COLUMNS) + max(1, _DRAFTS_PER_COLUMN * share) * limits.group_fields
        self._start = start
        self._limits = limits
        self._time_fields = time_fields
        self._room = limits.group_records + limits.block_records  # the last block can cross the border
        self._drafts = {name: self._new_draft() for name in _OWN_COLUMNS}
        self._times = {name: array("q", [0]) * self._room for name in TIME_FIELDS}

    def add(self, records: Sequence[Record]) -> None:
        drafts = self._drafts
        entry_values = self._limits.entry_values
        for record in records:
            index = record.offset - self._start
            event = Event(record, self._time_fields)
            for name, values in event.fields.items():
                draft = drafts.get(name)
                if draft is None:
                    if name == ID:
                        continue
                    if len(drafts) >= self._max_drafts:
                        self._mark_other_fields([index])
                        continue
                    draft = drafts[name] = self._new_draft()
                code = draft.entry_codes.get(values)
                if code is None:
                    code = draft.code_of(values if len(values) <= entry_values else None)
                draft.codes[index] = code
            for name, times in self._times.items():
                times[index] = event.time_ms(name)

    def write(self, group: StoredGroup, patterns: list[str]) -> None:
        """Add the section, which must have a record, to the group."""
        self._drop_rare_fields()
        count = len(group.offsets)
        compressor = zstandard.ZstdCompressor(level=_ZSTD_LEVEL)
        columns = {name: compressor.compress(self._encode(draft, count)) for name, draft in self._drafts.items()}
        time_spans = {}
        for name, times in self._times.items():
            columns[name] = compressor.compress(times[:count].tobytes())
            of_members = list(compress(times, self._drafts[SYSTEM].codes))  # each record has this field
            time_spans[name] = [min(of_members), max(of_members)]
        description = {
            "start": group.offsets.start,
            "stop": group.offsets.stop,
            "patterns": patterns,
            "times": time_spans,
            "first_column": len(group.columns),
            "columns": {name: zlib.crc32(column) for name, column in columns.items()},
        }
        encoded = json.dumps(description, separators=(",", ":")).encode()
        group.descriptions.update(dict.fromkeys(patterns, encoded))
        group.columns.extend(columns.values())

    def _new_draft(self) -> _Draft:
        return _Draft({(): _ABSENT}, array("H", [_ABSENT]) * self._room)

    def _mark_other_fields(self, indexes: Iterable[int]) -> None:
        draft = self._drafts[_OTHER_FIELDS]
        unknown = draft.code_of(None)
        for index in indexes:
            draft.codes[index] = unknown

    def _drop_rare_fields(self) -> None:
        names = [name for name in self._drafts if name not in _OWN_COLUMNS]
        if len(names) <= self._limits.group_fields:
            return
        names.sort(key=lambda name: self._drafts[name].codes.count(_ABSENT))
        for name in names[self._limits.group_fields :]:
            self._mark_other_fields(compress(range(self._room), self._drafts.pop(name).codes))

    def _encode(self, draft: _Draft, count: int) -> bytes:
        entries = list(draft.entry_codes)
        max_chars = self._limits.value_chars
        if max(map(len, chain.from_iterable(filter(None, entries))), default=0) > max_chars:
            entries = [None if entry and max(map(len, entry)) > max_chars else entry for entry in entries]
        codes = draft.codes[:count]
        encoded_codes = bytes(codes.tolist()) if len(entries) <= _BYTE_CODES else codes.tobytes()
        text = json.dumps(entries, separators=(",", ":"), ensure_ascii=False, check_circular=False)
        return b"%b\n%b" % (text.encode(), encoded_codes)


class Group(NamedTuple):
    """A stored group, with those of its sections that a search has asked for, by their patterns."""

    offsets: range
    sections: dict[str, Section]

    def mask(self, offsets: range) -> Mask:
        """Return the mask of these ascending offsets of the group."""
        return mask_of(bytes(offsets.start - self.offsets.start) + b"\1" * len(offsets))


class Section:
    """A stored section, for one thread. It reads a column when it needs it. All methods raise ValueError for damage."""

    def __init__(self, description: bytes, checksum: int, fetch_column: Callable[[int, int], bytes]) -> None:
        """``fetch_column`` gets the group's first offset and the number of a column."""
        if zlib.crc32(description) != checksum:
            raise ValueError("a group description is corrupt")
        parts = json.loads(description)
        self.offsets = range(parts["start"], parts["stop"])
        self.patterns: list[str] = parts["patterns"]
        self._first_column: int = parts["first_column"]
        self._time_spans: dict[str, list[int]] = parts["times"]
        self._checksums: dict[str, int] = parts["columns"]
        self._fetch_column = fetch_column
        self._columns: dict[str, _Column] = {}
        self._decompressor = zstandard.ZstdDecompressor()

    @cached_property
    def members(self) -> Mask:
        """The records of the group that this section has. The other methods say nothing true about the rest."""
        whole_group = mask_of(b"\1" * len(self.offsets))
        if ALL_RECORDS in self.patterns:
            return whole_group
        return self._select(self._column(SYSTEM), whole_group, lambda entry: entry != [])  # each record has this field

    def with_value(self, condition: HasValue, within: Mask) -> Bounds:
        column = self._column(condition.field)
        sure = self._select(column, within, lambda entry: entry is not None and condition.accepts(entry))
        return Bounds(sure, sure | self.unknown(condition.field, within))

    def with_field(self, condition: HasField, within: Mask) -> Bounds:
        if condition.field == ID:
            return Bounds(within, within)
        sure = 0
        for name in filter(condition.covers, self._checksums):
            sure |= mask_of(bytes(map(bool, self._column(name).codes)))  # an unknown entry has values, too
        return Bounds(sure, sure | self.unknown(_OTHER_FIELDS, within))

    def during(self, condition: During, within: Mask) -> Bounds:
        times = range(condition.since_ms, condition.until_ms)
        oldest_ms, newest_ms = self._time_spans[condition.field]
        if newest_ms < times.start or oldest_ms >= times.stop:
            return Bounds(0, 0)
        if oldest_ms in times and newest_ms in times:
            return Bounds(within, within)
        matches = mask_of(bytes([time_ms in times for time_ms in self._times(condition.field)]))
        return Bounds(matches, matches)

    def unknown(self, field: str, within: Mask) -> Mask:
        """Return the records whose values of this field only a read can tell."""
        column = self._column(field)
        if None not in column.entries:
            return 0
        return self._select(column, within, lambda entry: entry is None)

    def count(self, records: Mask, tally: Tally) -> None:
        """Add records to the tally. None of its fields may be unknown for them. Raises TooManyRows."""
        flags = flags_of(records, self.offsets)
        columns = [self._column(field) for field in tally.grouping.by]
        keys = zip(self._buckets(flags, tally), *(compress(column.codes, flags) for column in columns), strict=True)
        for (bucket_ms, *codes), count in Counter(keys).items():
            values = [column.entries[code] or () for column, code in zip(columns, codes, strict=True)]
            tally.add_records(bucket_ms, values, count)

    def _buckets(self, flags: bytes, tally: Tally) -> Iterator[int]:
        """Return the bucket of each of the flagged records."""
        grouping = tally.grouping
        oldest, newest = map(grouping.bucket_of, self._time_spans[grouping.time_field])
        if oldest == newest:
            return repeat(oldest, flags.count(1))
        return map(grouping.bucket_of, compress(self._times(grouping.time_field), flags))

    def _select(self, column: _Column, within: Mask, accepts: Callable[[list[str] | None], bool]) -> Mask:
        """Return those records ``within`` whose entries are accepted."""
        entries, codes = column
        if isinstance(codes, bytes):
            table = bytes(map(accepts, entries)).ljust(_BYTE_CODES, b"\0")
            return within & mask_of(codes.translate(table))
        # Of so many entries, only those are tested that matter.
        accepted = {code for code in set(compress(codes, flags_of(within, self.offsets))) if accepts(entries[code])}
        if not accepted:
            return 0
        return within & mask_of(bytes([code in accepted for code in codes]))

    def _column(self, field: str) -> _Column:
        if field == ID:
            return _Column(entries=[None], codes=bytes(len(self.offsets)))
        # A field without a column is unknown for the marked records, and absent from all others.
        name = field if field in self._checksums else _OTHER_FIELDS
        if name not in self._columns:
            text, _, codes = self._content(name).partition(b"\n")
            entries = json.loads(text.decode())
            self._columns[name] = _Column(entries, codes if len(entries) <= _BYTE_CODES else array("H", codes))
        return self._columns[name]

    def _times(self, field: str) -> array[int]:
        return array("q", self._content(field))

    def _content(self, name: str) -> bytes:
        number = self._first_column + list(self._checksums).index(name)
        stored = self._fetch_column(self.offsets.start, number)
        if zlib.crc32(stored) != self._checksums[name]:
            raise ValueError(f"a column of the group at offset {self.offsets.start} is corrupt")
        return self._decompressor.decompress(stored)
