"""Check a whole file before any of it is posted, and then provide its entries as they will be stored."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Iterator, Mapping
from hashlib import sha256
from itertools import chain, islice
from typing import IO, Any

from multidict import MultiDict

from replicad.importer import columns, time_fields
from replicad.importer.exports import document_of, values_in, wrapper_headers
from replicad.importer.files import BadFile, LogFile, OnBytes
from replicad.importer.hashes import has_timestamp, hash_input
from replicad.importer.keys import Keys
from replicad.importer.listener import number_of, quoted
from replicad.importer.options import Options, defaults_of
from replicad.importer.reader import ENCODING_REMEDY, Reader
from replicad.importer.rotation import START_ENTRIES, Fingerprint
from replicad.importer.spelling import UnknownOrder, Unreadable, date_order, find_in_line, order_options
from replicad.importer.time_fields import TimeField
from replicad.importer.times import Clock, Times
from replicad.importer.years import Years
from replicad.ingest.dating import EVENT_TIME_KEY
from replicad.ingest.entry import Entry, Flaw
from replicad.ingest.options import without

EXAMINED_ENTRIES = 100  # to choose the time field
EXAMINED_BYTES = 1 << 20

_AS_IT_IS = "with --format lines to store the whole document as one record"
#: An array with such a name contains the events, even if the document has a time of its own.
_EVENT_ARRAYS = ("data", "entries", "events", "hits", "logs", "records", "result", "results", "rows", "value")


class Survey:
    """What importing a file will store. :meth:`check` finds that out.

    Attributes:
        query: The options, to which the job adds this file's labels and year.
        entries: The number of entries that are stored.
        length: That of all entries, which the IDs and the state count.
        size_bytes: Of their payloads.
        flaws: The number of entries that will be stored without being recognized as events.
        years: How its lines without a year are dated, once that has been decided for all files.
        digest: A hash of all entries. Only scheduled imports compute it.
        keys: Kept in ``spool``. In a file with timestamps, only those entries count, because banners and stack traces
            recur in every log.
        first_dated: The number of the first entry with a timestamp, or 0.
    """

    def __init__(self, file: LogFile, options: Options, *, now_s: float, spool: IO[bytes] | None = None) -> None:
        self._spool = spool
        self.file = file
        self.options = options
        self.reader = Reader(file, options, now_s=now_s)
        self.query = options.query.copy()
        self.clock = Clock()
        self.years: Years | None = None
        self._reset()

    def _reset(self) -> None:
        self.times: Times
        self.entries = 0
        self.length = 0
        self.size_bytes = 0
        self.flaws = Counter[Flaw]()
        self.fingerprint = Fingerprint()
        self.keys = Keys(self._spool)
        self.first_dated = 0
        self.digest = b""
        self._not_utf8 = 0
        self._first_not_utf8 = ""

    def check(self, on_bytes: OnBytes) -> None:
        """Read the entire file, because corruption may show only at the end. Raises BadFile or NoEvents."""
        try:
            self._check(on_bytes, is_first_attempt=True)
        except UnknownOrder:
            try:
                texts = (self.times.timestamp_of(entry) for entry in self.reader.entries())
                self.clock = self.clock._replace(order=date_order(texts))
            except Unreadable as exc:
                self.clock = self._doubtful(exc)
            self._reset()
            self._check(on_bytes, is_first_attempt=False)

    def _doubtful(self, error: Unreadable) -> Clock:
        if not self.options.keeps_undated:
            raise error
        return self.clock._replace(doubt=str(error))

    def _check(self, on_bytes: OnBytes, *, is_first_attempt: bool) -> None:
        entries = self.reader.entries(on_bytes)
        start = self._start_of(entries)
        stored = [entry for entry in start if is_stored(entry)]
        if is_first_attempt:
            self._check_wrapping(stored)
            self.clock = self._clock_of([document_of(entry.payload) for entry in stored])
        self.times = Times(self.options, self.clock)
        content_hash = sha256()
        for entry in chain(start, entries):
            self.length += 1
            if not self.fingerprint.second:
                self.fingerprint.add(entry.original or entry.payload)
            if self.options.is_scheduled:
                content_hash.update(hash_input(entry))
            if is_stored(entry):
                self._add(entry)
            if self.length % START_ENTRIES == 0:
                self._check_dated(stored)
                self.file.check_content(size_bytes=self.size_bytes, entries=self.entries)
        self._check_dated(stored)
        self._check_readable()
        self.keys.finish()
        self.digest = content_hash.digest()

    def _start_of(self, entries: Iterator[Entry]) -> list[Entry]:
        start: list[Entry] = []
        size_bytes = 0
        try:
            for entry in islice(entries, EXAMINED_ENTRIES):
                start.append(entry)
                size_bytes += len(entry.payload) + len(entry.original)
                if size_bytes > EXAMINED_BYTES and len(start) > 1:
                    break
        except BadFile as exc:
            if start or not self.reader.large_array:
                raise
            remedy = self._splitting_remedy(self.reader.large_array)
            raise BadFile(f"its first document is too large or incomplete; {remedy}") from exc
        return start

    def _add(self, entry: Entry) -> None:
        self.entries += 1
        self.size_bytes += len(entry.payload)
        if entry.flaw:
            self.flaws[entry.flaw] += 1
        elif not entry.payload.isascii():
            self._check_encoding(entry)
        try:
            self.times.add(entry)
        except Unreadable as exc:
            raise BadFile(f"{self._place(entry)}: {exc}, or use --allow-undated") from exc
        if not self.fingerprint.first:
            self.keys.add(entry)
        elif entry is self.times.last or entry.key or has_timestamp(entry):
            if not self.first_dated:
                self.first_dated = self.length
                self.keys = Keys(self._spool)
            self.keys.add(entry)

    def _place(self, entry: Entry) -> str:
        return f"line {entry.position}" if self.reader.has_line_numbers else f"entry {self.entries}"

    def _check_encoding(self, entry: Entry) -> None:
        try:
            entry.payload.decode()
        except UnicodeDecodeError as exc:
            text = f"{self._place(entry)} is not UTF-8: {quoted(entry.payload[max(0, exc.start - 20) : exc.end + 20])}"
            # Whoever can put a byte into a live log must not be able to stop its import.
            if entry.is_json and self.options.format != "lines" and not self.options.is_scheduled:
                raise BadFile(f"{text}; {ENCODING_REMEDY}, or use --format lines to store it as it is") from exc
            self._not_utf8 += 1
            self._first_not_utf8 = self._first_not_utf8 or text

    def _clock_of(self, documents: list[dict[str, Any]]) -> Clock:
        """Raises Unreadable."""
        reader = self.reader
        documents = list(filter(None, documents))
        has_zone = "timezone" in self.query
        is_selected = any(text.startswith(f"{EVENT_TIME_KEY}:") for text in self.query.getall("header", ()))
        field = None
        if documents and self.options.time_fields:
            field = time_fields.stated_field(self.options.time_fields, documents, has_zone=has_zone)
        if field is None and reader.format == columns.VPC:
            field = TimeField((("start",),))
        elif field is None and reader.export and reader.export.date_order:
            field = TimeField((("time",),), is_known=True)
        elif field is None and documents and not is_selected and (reader.has_line_numbers or not reader.default_ids):
            try:
                field = time_fields.chosen_field(documents, has_zone=has_zone)
            except Unreadable as exc:
                return self._doubtful(exc)
        if field and reader.is_utc:
            field = field._replace(is_utc=True)
        return Clock(field, order=reader.export.date_order if reader.export else "")

    def _check_wrapping(self, start: list[Entry]) -> None:
        """Raise BadFile if the first document seems to contain the events, rather than to be one."""
        if not (start and self.reader.may_be_wrapped):
            return
        document = document_of(start[0].payload)
        for pointer, array in _arrays_in(document):
            # An event can list other things that have times, but it is rarely alone in its file.
            is_export = len(start) == 1 and len(array) > 1
            is_page = pointer.rpartition("/")[2].lower() in _EVENT_ARRAYS and not self.options.is_scheduled
            if time_fields.is_dated(array[0]) and (is_export or is_page or not time_fields.is_dated(document)):
                raise BadFile(f"{self._splitting_remedy(pointer)}, or {_AS_IT_IS}")

    def _splitting_remedy(self, pointer: str) -> str:
        each = f"--each {shlex.quote(pointer)}"
        what = "the output of `jq -c '.[]'`" if self.reader.is_array else "this file"  # --each selects one element
        return f"if {pointer} contains the events, import {what} with {each}"

    def _check_dated(self, start: list[Entry]) -> None:
        if self.times.undated < self.entries or self.options.keeps_undated or not self.entries:
            return
        remedy = next(filter(None, map(_time_remedy, start)), "")
        arrays = _arrays_in(document_of(start[0].payload)) if start and self.reader.may_be_wrapped else []
        if arrays and (not remedy or (len(start) == 1 and len(arrays[0][1]) > 1)):
            remedy = self._splitting_remedy(arrays[0][0])
        if self.options.time_fields and start and start[0].is_json:
            remedy = f"it has no field {quoted(self.options.time_fields[0])}; {remedy}"
        where = f"its first {START_ENTRIES:,} entries" if self.length == START_ENTRIES else "it"
        remedy = remedy or "if it has times, describe them with --time-field or --time-format"
        undated = "use --allow-undated to store it with the time of the import"
        raise BadFile(f"no event time was found in {where}; {remedy}, or {undated}")

    def _check_readable(self) -> None:
        """Raise BadFile if the options do not fit a live log's times, as opposed to a few of its lines."""
        if self.times.doubt and 2 * self.times.undated > self.entries and not self.options.allows_undated:
            raise BadFile(f"{self.times.doubt}, or use --allow-undated")

    def doubts(self) -> list[str]:
        """Describe the entries that are not stored as the user may expect."""
        notes = [
            f"{number_of(count, 'entry is', 'entries are')} stored as unrecognized: {flaw.detail}"
            for flaw, count in self.flaws.items()
        ]
        if self._not_utf8:
            entries = number_of(self._not_utf8, "entry keeps", "entries keep")
            notes.append(f"{self._first_not_utf8}; {entries} such bytes, which no search matches; {ENCODING_REMEDY}")
        if self.reader.misfits:
            rows = number_of(self.reader.misfits, "row is", "rows are")
            notes.append(f"{rows} stored as text, because of a wrong number of cells or doubtful quotes")
        if self.times.doubt:
            notes.append(self.times.doubt)
        if self.times.undated:
            entries = number_of(self.times.undated, "entry has", "entries have")
            notes.append(f"{entries} no event time, so searches will use the time of the import")
        if self.reader.has_held_back:
            notes.append("holding back the last line, which may be unfinished; to store it, use --finished")
        return notes

    def last_time(self) -> str:
        """Return the time of the last dated entry, or "" if there is none."""
        last = self.times.last
        # `year` is that of the first line, whereas the file's date determines that of the last.
        defaults = defaults_of(MultiDict(without(self.query, "year")))
        return self.times.last_time(defaults.next_headers(last.payload)) if last else ""

    def labeled_entries(self, on_bytes: OnBytes = lambda _: None) -> Iterator[tuple[Entry, Mapping[str, str]]]:
        """Yield the entries that were checked, each with the headers that are not part of its ID. Raises BadFile."""
        defaults = defaults_of(self.query)
        times = Times(self.options, self.clock) if self.times.stated else None
        wrapper = b""
        origin: dict[str, str] = {}
        for entry in islice(self.reader.entries(on_bytes), self.length):
            labels = defaults.next_headers(entry.payload)
            if times and is_stored(entry) and (stated := times.add(entry, labels)):
                labels = {**labels, EVENT_TIME_KEY: stated}
            if entry.wrapper:
                if entry.wrapper is not wrapper:
                    wrapper = entry.wrapper
                    origin = wrapper_headers(wrapper)
                labels = {**origin, **labels}
            yield entry, labels


def is_stored(entry: Entry) -> bool:
    """Return False for a header or a comment, which only the hashes include."""
    return bool(entry.payload) or not entry.original


def fingerprint_of(file: LogFile, options: Options, *, now_s: float) -> Fingerprint:
    """Read only the start of a file. Raises BadFile or NoEvents."""
    fingerprint = Fingerprint()
    for entry in Reader(file, options, now_s=now_s).entries():
        fingerprint.add(entry.original or entry.payload)
        if fingerprint.second:
            break
    return fingerprint


def _arrays_in(document: dict[str, Any]) -> list[tuple[str, list[Any]]]:
    """Return the arrays of objects with their pointers, longest first."""
    arrays = [(pointer, value) for pointer, value in values_in(document) if value and isinstance(value, list)]
    return sorted((array for array in arrays if isinstance(array[1][0], dict)), key=lambda array: -len(array[1]))


def _time_remedy(entry: Entry) -> str:
    """Return advice on how to date an undated entry, or "" if nothing in it looks like its time."""
    if entry.payload.startswith(b"{"):
        return time_fields.field_remedy(document_of(entry.payload))
    if match := find_in_line(entry.payload):
        return f"if {quoted(match[0])} is the time, use {order_options(match[0])}"
    if sum(character in b"0123456789" for character in entry.payload[:80]) >= 8:
        example = "--time-format='%y%m%d %H%M%S', or %s for Unix time"
        return f"if {quoted(entry.payload)} has a time, describe it with an option such as {example}"
    return ""
