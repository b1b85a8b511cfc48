"""Collect a request's matches into a page of records, counts or a field summary.

Each collector bounds its own size, so that its response stays below gRPC's default limit of 4 MiB.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Sequence
from copy import copy
from dataclasses import dataclass

from google.protobuf.message import Message

from replicad.errors import BadRequest
from replicad.log.splice import field_bytes
from replicad.query.conditions import Condition
from replicad.query.event import HEADER_PREFIX, TIME, TIME_FIELDS, Event, is_builtin_field
from replicad.query.formats.parsed import MAX_NAME_CHARS
from replicad.text.periods import period_start_ms
from replicad.v1 import log_pb2 as pb
from replicad.wire.pages import PAGE_BYTES, Page, set_record

ENOUGH_BYTES = 128 << 10  # send a response at this size, because the memory quota does not cover partial ones
#: The threshold for stream-limited pages. They end in mid-read, so a lower one would waste most of each read.
LIMITED_PAGE_BYTES = 1 << 20
MAX_TALLY_BYTES = 3 << 19  # two merged tallies of this size still fit in a response
ROW_BYTES = 32  # the encoded size of a count or field row, excluding its strings
MAX_BY = 2
EXAMPLE_CHARS = 64


class Collector(ABC):
    """Receives the matches of one request, in search order."""

    @abstractmethod
    def add(self, event: Event) -> bool:
        """Add a match, or return False if it must be left for the next request."""

    @property
    @abstractmethod
    def has_enough(self) -> bool:
        """Whether the request should stop searching."""


class PageFiller(Collector):
    """Adds at most ``limit`` records to a page.

    ``first_offset`` is where the page starts. An oversized record is accepted only at that offset, so that a client
    that cannot receive the page knows which record is responsible.
    """

    def __init__(self, page: Page, *, limit: int, first_offset: int, is_limited: bool = False) -> None:
        self._enough_bytes = LIMITED_PAGE_BYTES if is_limited else ENOUGH_BYTES
        self._page = page
        self._limit = limit
        self._first_offset = first_offset
        self._room_bytes = PAGE_BYTES - page.ByteSize()
        self._size_bytes = 0

    def add(self, event: Event) -> bool:
        records = self._page.records
        if len(records) >= self._limit:
            return False
        added = records.add()
        set_record(added, event.record)
        self._size_bytes += field_bytes(added.ByteSize())
        if self._size_bytes > self._room_bytes and event.record.offset != self._first_offset:
            del records[-1]
            return False
        return True

    @property
    def has_enough(self) -> bool:
        return len(self._page.records) >= self._limit or self._size_bytes >= self._enough_bytes

    @property
    def missing_records(self) -> int:
        return self._limit - len(self._page.records)

    def write(self, page: Message) -> None:
        """Update the original page, in case this collector is a copy that was filled in another process."""
        if page is not self._page:
            page.CopyFrom(self._page)


@dataclass(frozen=True, slots=True)
class Grouping:
    """The fields and time interval by which a count is grouped. Raises BadRequest."""

    by: tuple[str, ...] = ()
    every_ms: int = 0  # 0 disables grouping by time
    time_field: str = TIME

    def __post_init__(self) -> None:
        if len(self.by) > MAX_BY:
            raise BadRequest(f"by has {len(self.by)} fields; specify at most {MAX_BY}")
        for field in self.by:
            if not field:
                raise BadRequest("by contains an empty field; specify a field name, such as user.name")
            if len(field.removeprefix(HEADER_PREFIX)) > MAX_NAME_CHARS:
                raise BadRequest(f"a field name in by has {len(field)} characters; the limit is {MAX_NAME_CHARS}")
            if field in TIME_FIELDS:
                raise BadRequest(f"cannot count by {field}, which is a time; set every to an interval such as 1h")

    @property
    def fields(self) -> tuple[str, ...]:
        """All fields that determine a record's row."""
        return (*self.by, self.time_field) if self.every_ms else self.by

    def bucket_of(self, time_ms: int) -> int:
        """Return the start of the bucket that contains this time."""
        return period_start_ms(time_ms, every_ms=self.every_ms)


class TooManyRows(Exception):
    """A tally has outgrown the response size limit and is incomplete."""


_RowKey = tuple[int, tuple[str | None, ...]]  # the time bucket and one value per field (None if absent)


def _row_bytes(key: _RowKey) -> int:
    _, values = key
    return ROW_BYTES + len("".join(filter(None, values)).encode())


class Tally(Collector):
    """Counts records. A record counts once for each combination of its values."""

    def __init__(self, grouping: Grouping) -> None:
        self.grouping = grouping
        self.total = 0
        self.size_bytes = 0
        self._counts: dict[_RowKey, int] = {}

    def add(self, event: Event) -> bool:
        """Count a match. Raises BadRequest if this record alone produces too many rows."""
        if self.has_enough:
            return False
        grouping = self.grouping
        bucket_ms = grouping.bucket_of(event.time_ms(grouping.time_field)) if grouping.every_ms else 0
        self.total += 1
        try:
            for values in event.combinations(grouping.by):
                self.add_row(bucket_ms, values, 1)
        except TooManyRows:
            record = event.record
            other_count = "count by one field at a time" if len(grouping.by) > 1 else "count by another field"
            raise BadRequest(
                f"the record {record.id} at offset {record.offset} has too many values to be counted by these fields;"
                f" {other_count}, or exclude the record with NOT @id:ID"
            ) from None
        return True

    def add_row(self, bucket_ms: int, values: tuple[str | None, ...], count: int) -> None:
        """Add to the count of one row, but not to the total. Raises TooManyRows."""
        self._increment((bucket_ms, values), count)
        if self.size_bytes > MAX_TALLY_BYTES:
            raise TooManyRows

    def copy(self) -> Tally:
        other = copy(self)
        other._counts = dict(self._counts)
        return other

    def merge(self, other: Tally) -> None:
        """Add another tally's counts. Call this only while ``has_enough`` is false."""
        self.total += other.total
        for key, count in other._counts.items():
            self._increment(key, count)

    def _increment(self, key: _RowKey, count: int) -> None:
        if key in self._counts:
            self._counts[key] += count
            return
        self._counts[key] = count
        self.size_bytes += _row_bytes(key)

    def is_filled_by(self, other: Tally) -> bool:
        """Return whether merging the other tally would fill the response."""
        return (
            self.size_bytes + sum(_row_bytes(key) for key in other._counts if key not in self._counts) >= ENOUGH_BYTES
        )

    @property
    def has_enough(self) -> bool:
        return self.size_bytes >= ENOUGH_BYTES

    def sort(self) -> None:
        """Put the rows in a fixed order, which does not reveal how the index has grouped the records."""
        self._counts = dict(sorted(self._counts.items(), key=repr))

    def write(self, response: pb.CountResponse) -> None:
        response.total = self.total
        for (bucket_ms, values), count in self._counts.items():
            value, second_value, *_ = (*values, None, None)
            response.rows.add(time_ms=bucket_ms, value=value, second_value=second_value, count=count)


class FieldSummary(Collector):
    """Summarizes the fields of at most ``limit`` records, excluding built-in fields."""

    def __init__(self, limit: int) -> None:
        self.counts = Counter[str]()
        self._limit = limit
        self._total = 0
        self._examples: dict[str, str] = {}
        self._size_bytes = 0

    def add(self, event: Event) -> bool:
        if self.has_enough:
            return False
        self._total += 1
        for name, values in event.fields.items():
            if name in self._examples:
                self.counts[name] += 1
            elif not is_builtin_field(name):
                example = values[0][:EXAMPLE_CHARS]
                self.counts[name] = 1
                self._examples[name] = example
                self._size_bytes += ROW_BYTES + len((name + example).encode())
        return True

    @property
    def has_enough(self) -> bool:
        return self._total >= self._limit or self._size_bytes >= ENOUGH_BYTES

    def write(self, response: pb.FieldsResponse) -> None:
        response.total = self._total
        for name, count in sorted(self.counts.items()):
            response.fields.add(name=name, count=count, example=self._examples[name])


class FirstMatch(Collector):
    """Stops the search at its first match, and stores which of ``conditions`` that record satisfies."""

    def __init__(self, conditions: Sequence[Condition] = ()) -> None:
        self._conditions = conditions
        self._is_found = False
        self.met: set[Condition] = set()

    def add(self, event: Event) -> bool:
        self._is_found = True
        self.met = {condition for condition in self._conditions if condition.matches(event)}
        return False

    @property
    def has_enough(self) -> bool:
        return self._is_found


class AnyMatch(Tally):
    """Determines whether any record matches. It uses a count, which the index can provide without reading records."""

    def __init__(self) -> None:
        super().__init__(Grouping())

    @property
    def has_enough(self) -> bool:
        return self.total > 0
