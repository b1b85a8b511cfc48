"""The time index, stored in the ``times`` table.

Timestamps in the log are not necessarily monotonic, because the clock may have been set back. The index therefore
divides the offsets into a hierarchy of *spans*, 256 records wide at the lowest level and 64 times wider at each level
above. A span's row holds a CRC-32 and its minimum and maximum timestamps (i64, big-endian). The row is written only
when the span is complete, so most appends do not touch this table.

Readers scan the widest spans and descend only into relevant ones, ultimately reaching the batch heads. They also
descend into any span whose row is corrupt or missing, so a bad row merely slows reads until the scrub finds and
rewrites it.
"""

from __future__ import annotations

import sqlite3
import struct
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, suppress
from functools import reduce
from itertools import pairwise
from typing import NamedTuple

from replicad.errors import CorruptionError
from replicad.log.batch import Batch
from replicad.storage.sqlite.batches import heads_from
from replicad.storage.sqlite.rows import fetch_rows, store_rows
from replicad.storage.store import Corruption

TABLE = "times"
#: Records per span at each level. These values are part of the file format; only tests use smaller ones.
WIDTHS = (1 << 8, 1 << 14, 1 << 20)

_ROW = struct.Struct(">Iqq")
_CHECKED = struct.Struct(">qqq")  # checksum input: row number and timestamps
_UNKNOWN = b"\0"  # deliberately invalid row for a span with deleted or corrupt batches

_EXTREMES = """SELECT min(time_ms), max(time_ms) FROM batches
WHERE first_offset >= (SELECT max(first_offset) FROM batches WHERE first_offset <= ?) AND first_offset < ?"""


class Span(NamedTuple):
    """The offset range ``[start, stop)`` with its minimum and maximum timestamps."""

    start: int
    stop: int
    oldest_ms: int
    newest_ms: int

    def overlaps(self, times: range) -> bool:
        return max(self.oldest_ms, times.start) < min(self.newest_ms + 1, times.stop)


def _joined(first: Span, second: Span) -> Span:
    oldest_ms = min(first.oldest_ms, second.oldest_ms)
    return Span(first.start, second.stop, oldest_ms, max(first.newest_ms, second.newest_ms))


def _row_number(level: int, stop: int) -> int:
    """Return the row number of the time index span at ``level`` that ends at offset ``stop``.

    The row number equals an offset near the end of the span, so that rows can be deleted by offset range.
    """
    return stop - 1 - level


def _encode(level: int, span: Span) -> bytes:
    checksum = zlib.crc32(_CHECKED.pack(_row_number(level, span.stop), span.oldest_ms, span.newest_ms))
    return _ROW.pack(checksum, span.oldest_ms, span.newest_ms)


def _stored(connection: sqlite3.Connection, level: int, stops: range) -> dict[int, Span]:
    """Load the intact time index spans that end at the offsets in ``stops``, keyed by each span's first offset."""
    spans = {}
    rows = fetch_rows(connection, TABLE, [_row_number(level, stop) for stop in stops]) if stops else {}
    for stop in stops:
        data = rows.get(_row_number(level, stop), b"")
        if len(data) == _ROW.size:
            _checksum, oldest_ms, newest_ms = _ROW.unpack(data)
            span = Span(stop - WIDTHS[level], stop, oldest_ms, newest_ms)
            if data == _encode(level, span):
                spans[span.start] = span
    return spans


def _stops_in(level: int, start: int, stop: int) -> range:
    """Return the end offset of each time index span whose last record is in ``[start, stop)``."""
    width = WIDTHS[level]
    return range(start - start % width + width, stop + 1, width)


# --- reading --------------------------------------------------------------------------------------------------------


def _walk(
    connection: sqlite3.Connection,
    offsets: range,
    *,
    look_inside: Callable[[Span], bool] = lambda _: False,
    level: int = len(WIDTHS) - 1,
    backwards: bool = False,
) -> Generator[Span, None, None]:
    """Yield consecutive spans that exactly cover ``offsets``, each taken from the time index or from a batch.

    Raises CorruptionError if the metadata of a required batch is corrupt.
    """
    if not offsets:
        return
    if level < 0:
        with closing(heads_from(connection, offsets.start, until=offsets.stop)) as heads:
            for head in reversed(list(heads)) if backwards else heads:
                start = max(head.first_offset, offsets.start)
                yield Span(start, min(head.end, offsets.stop), head.time_ms, head.time_ms)
        return
    stops = _stops_in(level, offsets.start, offsets.stop)
    stored = _stored(connection, level, stops)
    bounds = list(pairwise([offsets.start, *stops, offsets.stop]))
    for start, stop in reversed(bounds) if backwards else bounds:
        span = stored.get(start)
        if span is None or look_inside(span):
            yield from _walk(
                connection, range(start, stop), look_inside=look_inside, level=level - 1, backwards=backwards
            )
        else:
            yield span


def first_within(connection: sqlite3.Connection, offsets: range, times: range) -> int | None:
    """Return the first offset in ``offsets`` with a timestamp in ``times``. Raises CorruptionError."""
    with closing(_walk(connection, offsets, look_inside=lambda span: span.overlaps(times))) as spans:
        return next((span.start for span in spans if span.overlaps(times)), None)


def last_within(connection: sqlite3.Connection, offsets: range, times: range) -> int | None:
    """Return the last offset in ``offsets`` with a timestamp in ``times``. Raises CorruptionError."""
    with closing(_walk(connection, offsets, look_inside=lambda span: span.overlaps(times), backwards=True)) as spans:
        return next((span.stop - 1 for span in spans if span.overlaps(times)), None)


def offsets_within(connection: sqlite3.Connection, offsets: range, times: range) -> range:
    """Trim ``offsets`` to the first and last one with a timestamp in ``times``. Raises CorruptionError."""
    first = first_within(connection, offsets, times)
    if first is None:
        return offsets[:0]
    last = last_within(connection, range(first, offsets.stop), times)
    return range(first, offsets.stop if last is None else last + 1)


# --- writing --------------------------------------------------------------------------------------------------------

#: The incomplete last span at each level, or None if it is empty. The writer caches these to avoid reads on append.
OpenSpans = tuple[Span | None, ...]


class TimesChange(NamedTuple):
    """The changes that an append makes to the ``times`` table."""

    rows: dict[int, bytes]  # rows to store, keyed by row number
    open_spans: OpenSpans  # after the append


def stored_open_spans(connection: sqlite3.Connection, *, begin: int, size: int) -> OpenSpans:
    """Load the last, incomplete span at each level of the time index, for a log with offsets ``[begin, size)``.

    At each level, the result aggregates only the completed spans of the level below. If a span cannot be computed
    because batch metadata is corrupt, it is treated as empty, so that no valid-looking row is written for it later.
    """
    spans = []
    stop = size
    for width in WIDTHS:
        start = max(begin, size - size % width)
        span = None
        if start < stop:
            with suppress(CorruptionError):
                span = reduce(_joined, _walk(connection, range(start, stop)))
        spans.append(span)
        stop = start
    return tuple(spans)


def plan_times(open_spans: OpenSpans, batches: Iterable[Batch]) -> TimesChange:
    """Compute the changes needed to append these batches."""
    spans = list(open_spans)
    rows = {}
    for batch in batches:
        stop = batch.first_offset
        end = batch.end
        while stop < end:
            start = stop
            stop = min(end, start - start % WIDTHS[0] + WIDTHS[0])
            span = Span(start, stop, batch.time_ms, batch.time_ms)
            # A completed span merges into the next level's open span, like a carry in addition.
            for level, width in enumerate(WIDTHS):
                before = spans[level]
                if before is not None and before.stop == span.start:
                    span = _joined(before, span)
                if stop % width:
                    spans[level] = span
                    break
                spans[level] = None
                rows[_row_number(level, stop)] = _encode(level, span) if span.start == stop - width else _UNKNOWN
    return TimesChange(rows, tuple(spans))


def _computed_row(connection: sqlite3.Connection, level: int, stop: int) -> bytes | None:
    """Compute the row of the span that ends at ``stop`` from the level below. Return None if a head is corrupt."""
    with suppress(CorruptionError):  # reported when the corrupt head itself is checked
        return _encode(level, reduce(_joined, _walk(connection, range(stop - WIDTHS[level], stop), level=level - 1)))
    return None


def _spans_ending_in(offsets: range, begin: int) -> Iterator[tuple[int, int]]:
    """Yield the level and end offset of each span whose last record is in ``offsets``, lowest level first."""
    for level, width in enumerate(WIDTHS):
        for stop in _stops_in(level, offsets.start, offsets.stop):
            if stop - width >= begin:  # readers never use a partly deleted span
                yield level, stop


def find_time_corruption(connection: sqlite3.Connection, offsets: range, *, begin: int) -> Corruption | None:
    """Check the time index rows for spans that end in these verified batches."""
    for level, stop in _spans_ending_in(offsets, begin):
        start = stop - WIDTHS[level]
        stored = _stored(connection, level, range(stop, stop + 1)).get(start)
        # SQLite finds the extremes much faster than we can, but does not notice corrupt heads.
        if level == 0 and stored == (start, stop, *connection.execute(_EXTREMES, (start, stop)).fetchone()):
            continue
        data = _computed_row(connection, level, stop)
        if data and not (stored and _encode(level, stored) == data):
            return Corruption(offsets.start, f"row {_row_number(level, stop)} of the time index does not match the log")
    return None


def repair_times(connection: sqlite3.Connection, batch: Batch, *, begin: int) -> None:
    """Rewrite the time index rows for spans that end in this batch."""
    for level, stop in _spans_ending_in(range(batch.first_offset, batch.end), begin):
        if data := _computed_row(connection, level, stop):
            store_rows(connection, TABLE, {_row_number(level, stop): data})
