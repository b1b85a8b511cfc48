"""The index by time: the table ``times``. Each function takes the caller's connection.

The clock may have been set back, so the times of the log need not ascend. The offsets are divided into *spans* of 256,
of 64 times as many, and so on. The append that fills a span writes its row: a CRC-32, and the times of its oldest and
newest record (i64, big-endian). So most appends write nothing here.

A reader walks over the widest spans, and looks inside only those that matter to it, down to the heads of the batches.
It also looks inside a span whose row is damaged or missing. So a damaged row only costs time. The scrub finds
it, and writes the row again.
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
#: The number of records in a span of each level. They are part of the file's format; only tests use smaller ones.
WIDTHS = (1 << 8, 1 << 14, 1 << 20)

_ROW = struct.Struct(">Iqq")
_CHECKED = struct.Struct(">qqq")  # the row's number and its times
_UNKNOWN = b"\0"  # the row of a span with dropped or damaged batches, which fails the checks


class Span(NamedTuple):
    """The records from ``start`` up to ``stop``, with their lowest and highest time."""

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
    """Return the number of a span's row. It is one of its last offsets, so rows are deleted like those of records."""
    return stop - 1 - level


def _encode(level: int, span: Span) -> bytes:
    checksum = zlib.crc32(_CHECKED.pack(_row_number(level, span.stop), span.oldest_ms, span.newest_ms))
    return _ROW.pack(checksum, span.oldest_ms, span.newest_ms)


def _stored(connection: sqlite3.Connection, level: int, stops: range) -> dict[int, Span]:
    """Return those spans with these stops whose rows are intact, by their starts."""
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
    """Return the stops of the spans whose last records are among those from ``start`` up to ``stop``."""
    width = WIDTHS[level]
    return range(start - start % width + width, stop + 1, width)


# --- reading --------------------------------------------------------------------------------------------------------


def _walk(
    connection: sqlite3.Connection,
    offsets: range,
    *,
    look_inside: Callable[[Span], bool] = lambda _: False,
    level: int = len(WIDTHS) - 1,
) -> Generator[Span, None, None]:
    """Yield, in order, stored spans and parts of single batches that have exactly these offsets.

    Raises CorruptionError if it needs a damaged head.
    """
    if not offsets:
        return
    if level < 0:
        with closing(heads_from(connection, offsets.start, until=offsets.stop)) as heads:
            for head in heads:
                start = max(head.first_offset, offsets.start)
                yield Span(start, min(head.end, offsets.stop), head.time_ms, head.time_ms)
        return
    stops = _stops_in(level, offsets.start, offsets.stop)
    stored = _stored(connection, level, stops)
    for start, stop in pairwise([offsets.start, *stops, offsets.stop]):
        span = stored.get(start)
        if span is None or look_inside(span):
            yield from _walk(connection, range(start, stop), look_inside=look_inside, level=level - 1)
        else:
            yield span


def first_within(connection: sqlite3.Connection, offsets: range, times: range) -> int | None:
    """Return the first of these offsets whose record has one of these times. Raises CorruptionError."""
    with closing(_walk(connection, offsets, look_inside=lambda span: span.overlaps(times))) as spans:
        return next((span.start for span in spans if span.overlaps(times)), None)


# --- writing --------------------------------------------------------------------------------------------------------

#: The last span of each level, which is not full; None if it is empty. The writer keeps them, so appends read nothing.
OpenSpans = tuple[Span | None, ...]


class TimesChange(NamedTuple):
    """What an append does to the table."""

    rows: dict[int, bytes]  # to store, by their numbers
    open_spans: OpenSpans  # after the append


def stored_open_spans(connection: sqlite3.Connection, *, begin: int, size: int) -> OpenSpans:
    """Read the open spans of a log with the offsets from ``begin`` up to ``size``. Each has only full lower spans.

    One with a damaged head counts as empty. It then never has all its records, so it gets no valid row.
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
    """Return the change that appends these batches."""
    spans = list(open_spans)
    rows = {}
    for batch in batches:
        stop = batch.first_offset
        end = batch.end
        while stop < end:
            start = stop
            stop = min(end, start - start % WIDTHS[0] + WIDTHS[0])
            span = Span(start, stop, batch.time_ms, batch.time_ms)
            # Like a carry in an addition, a span that becomes full moves into the open one of the next level.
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


def _computed_rows(connection: sqlite3.Connection, batch: Batch, begin: int) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the data of each row that the batch has filled, computed from the level below it."""
    for level, width in enumerate(WIDTHS):
        for stop in _stops_in(level, batch.first_offset, batch.end):
            if stop - width < begin:  # no reader uses it
                continue
            try:
                span = reduce(_joined, _walk(connection, range(stop - width, stop), level=level - 1))
            except CorruptionError:  # the check of that head reports it
                continue
            yield _row_number(level, stop), _encode(level, span)


def find_time_corruption(connection: sqlite3.Connection, batch: Batch, *, begin: int) -> Corruption | None:
    """Check the rows that the batch has filled. The earlier batches must have been checked."""
    for number, data in _computed_rows(connection, batch, begin):
        if fetch_rows(connection, TABLE, [number]) != {number: data}:
            return Corruption(batch.first_offset, f"row {number} of the index by time does not match the log")
    return None


def repair_times(connection: sqlite3.Connection, batch: Batch, *, begin: int) -> None:
    """Write the rows that the batch has filled again."""
    for number, data in _computed_rows(connection, batch, begin):
        store_rows(connection, TABLE, {number: data})
