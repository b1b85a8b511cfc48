"""Parse a file as the gateway will, and decide how to import it before anything is posted."""

from __future__ import annotations

import codecs
import math
import re
import shlex
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import sha256
from itertools import chain, islice
from typing import NamedTuple

from multidict import MultiDict

from replicad.cli.importing import formats
from replicad.cli.importing.files import BadFile, LogFile, OnBytes, as_bad_file
from replicad.cli.importing.rotation import START_ENTRIES, Fingerprint
from replicad.cli.importing.tables import Table, TableReader, find_table
from replicad.cli.importing.times import Times
from replicad.cli.importing.years import Years
from replicad.ingest.entry import Entry, Flaw
from replicad.ingest.json_stream import decoded, is_small
from replicad.ingest.lookahead import wide_encoding
from replicad.ingest.options import batch_parser, log_import, without
from replicad.ingest.stream import Stream
from replicad.query.event import EVENT_TIME
from replicad.text.units import DAY_S

START_BYTES = 256 << 10  # examined to recognize a format
GROWING_S = DAY_S  # a file that has changed within this time may still be written

_AS_IT_IS = "with --format lines to store the whole document as one record"
_ARCHIVE = re.compile(rb"PK\x03\x04|.{257}ustar(?:\0|  \0)", re.DOTALL)


class Choices(NamedTuple):
    """The options of an import.

    Attributes:
        query: Those that the gateway applies, under the names of its parameters.
        format: The value of --format.
        allows_undated: Store files in which no event time is found.
        is_finished: No file is still being written.
        counts_unparsed: Extract the fields of every entry, which is several times slower.
        is_scheduled: The import has a state, and its records are live data.
    """

    query: MultiDict[str]
    format: str = "auto"
    allows_undated: bool = False
    is_finished: bool = False
    counts_unparsed: bool = False
    is_scheduled: bool = False


class NoEvents(Exception):
    """A file is known not to contain events, so leaving it out is not an error."""


class ContentHash:
    """A hash of consecutive entries."""

    def __init__(self) -> None:
        self._hash = sha256()

    def add(self, payload: bytes) -> None:
        self._hash.update(len(payload).to_bytes(8))
        self._hash.update(payload)

    def digest(self) -> bytes:
        return self._hash.digest()


@dataclass(slots=True)
class Survey:
    """What importing a file will store.

    Attributes:
        query: The gateway's parameters.
        format: The name of the recognized wrapper or table format, or "".
        first_line: For a table, as it would be imported with --format lines.
        flaws: The number of entries that will be stored without being recognized as events.
        has_held_back: The last entry is left out, because it may be unfinished.
        years: How its lines without a year are dated, once that has been decided for all files.
        size_bytes: Of the uncompressed content.
        content_hash: Of all entries. Only scheduled imports compute it.
        skipped: The numbers of the entries that are not posted, from 1.
        withheld: How many of those are not known to have been imported.
    """

    file: LogFile
    query: MultiDict[str]
    times: Times
    may_grow: bool
    format: str = ""
    first_line: bytes = b""
    entries: int = 0
    flaws: Counter[Flaw] = field(default_factory=Counter)
    fingerprint: Fingerprint = field(default_factory=Fingerprint)
    has_held_back: bool = False
    years: Years | None = None
    size_bytes: int = 0
    content_hash: ContentHash = field(default_factory=ContentHash)
    skipped: list[range] = field(default_factory=list)
    withheld: int = 0
    _default_id: str = ""  # the pointer that is used without --id
    _last_dated: Entry | None = None
    _encoding: str = ""
    _table: Table | None = None
    _finished_bytes: int | None = None  # of the content in UTF-8 before the entry that is held back

    def last_ms(self) -> float:
        """Return the time of the last dated entry, or infinity if there is none. Only for scheduled imports."""
        entry = self._last_dated
        if entry is None:
            return math.inf
        # `year` is that of the first line, whereas the file's date determines that of the last.
        defaults = log_import(MultiDict(without(self.query, "year")), today=datetime.now(UTC).date()).defaults
        headers = {**entry.headers, **defaults.next_headers(entry.payload)}
        return formats.event_of(entry.payload, headers).time_ms(EVENT_TIME)

    def body(self, on_bytes: OnBytes) -> Iterator[bytes]:
        """Yield the body of the upload. Raises BadFile."""
        if self._table is None and self._finished_bytes is None:
            return self.file.parts(on_bytes)
        return self._converted(self.file.content(on_bytes))

    def reread(self) -> Iterator[Entry]:
        """Yield the entries again. Raises BadFile."""
        with as_bad_file():
            yield from self._parse(self._converted(self.file.content(lambda _: None)))

    def first_entries(self, count: int) -> list[Entry]:
        """Read the first entries again. Raises BadFile."""
        return list(islice(self.reread(), count))

    def first_entry_upload(self) -> tuple[MultiDict[str], bytes]:
        """Return the parameters and body of an upload of only the first entry. Raises BadFile."""
        return MultiDict(without(self.query, "each", "unwrap")), next(self.reread()).payload

    def plainer_imports(self) -> Iterator[tuple[str, MultiDict[str], bytes]]:
        """Yield each option that changes the IDs, with the parameters and body to look up the first entry without it.

        Raises BadFile.
        """
        has_other_id = self.query.getall("id", [self._default_id]) != [self._default_id]
        if "id" not in self.query or not (has_other_id or "header" in self.query):
            return
        for entry in self.first_entries(1):
            if entry.flaw:  # it has no ID of its own either way
                return
            query = MultiDict(without(self.query, "header", "each", "unwrap", "file"))
            if entry.headers:
                yield "--header", query, entry.payload
            if has_other_id:
                default_id = [("id", self._default_id)] if self._default_id else []
                yield "--id", MultiDict(without(query, "id") + default_id), entry.payload

    def _converted(self, content: Iterator[bytes]) -> Iterator[bytes]:
        if self._table:
            reader = TableReader(self._table, may_grow=self.may_grow)
            yield from reader.parts(_texts(content, self._encoding))
            self.has_held_back = reader.has_held_back
        elif self._finished_bytes is None:
            yield from content
        else:
            left_bytes = self._finished_bytes
            for part in _in_utf8(content, self._encoding):
                if left_bytes > 0:
                    yield part[:left_bytes]
                left_bytes -= len(part)

    def _parse(self, content: Iterator[bytes]) -> Iterator[Entry]:
        stream = Stream(is_complete=False)
        query = self.query.copy()
        query.setdefault("log", "unnamed")
        for entry in batch_parser(query, is_strict=True)(stream):
            if entry is not None:
                yield entry
            elif stream.is_waiting:
                stream.add(next(content, b""))

    def read(self, choices: Choices, on_bytes: OnBytes, *, only_start: bool = False) -> None:
        """Parse the entire file, because corruption may show only at the end. Raises BadFile or NoEvents.

        With ``only_start``, only the fingerprint is computed.
        """
        with as_bad_file():
            content = self.file.content(on_bytes)
            first_parts = _first_parts(content)
            if _ARCHIVE.match(b"".join(first_parts)):
                raise BadFile("it is a tar or zip archive; extract it first")
            self.may_grow &= not self.file.is_compressed
            self._encoding = wide_encoding(b"".join(first_parts))
            start = b"".join(_in_utf8(iter(first_parts), self._encoding))
            self._recognize(start, choices)
            ending = _Ending()
            entries = self._parse(self._converted(ending.watch(chain(first_parts, content))))
            entries = self._finished(entries, ending)
            if only_start:
                while not self.fingerprint.second and (entry := next(entries, None)):
                    self.fingerprint.add(entry.payload)
            else:
                self._count(entries, start.removeprefix(codecs.BOM_UTF8), choices)
            self.size_bytes = ending.size_bytes

    def _recognize(self, text: bytes, choices: Choices) -> None:
        """Set the format, and the parameters that it needs."""
        if choices.format == "lines":
            return
        start = text.removeprefix(codecs.BOM_UTF8)
        if formats.is_digest(start):
            raise NoEvents
        wrapper = formats.known_wrapper(start) if choices.format == "auto" else None
        if wrapper and self.query.get("each", f"/{wrapper.array}") == f"/{wrapper.array}":
            self.format = wrapper.name
            self.query["each"] = f"/{wrapper.array}"
            if wrapper.event_id:
                self._default_id = f"/{wrapper.event_id}"
                self.query.setdefault("id", self._default_id)
        elif "each" not in self.query:
            self._table = find_table(self.file.path.name, text, is_certain=choices.format == "csv")
            if self._table:
                self.format = "TSV" if self._table.delimiter == "\t" else "CSV"
                self.first_line = text.partition(b"\n")[0] + b"\n"

    def _finished(self, entries: Iterator[Entry], ending: _Ending) -> Iterator[Entry]:
        """Yield the entries, except for a last one that may be unfinished."""
        last = next(entries, None)
        if last is None:
            return
        # Login records such as wtmp contain too few control characters for the gateway to reject them.
        if b"\0" in last.payload:
            raise BadFile("it starts with binary data; convert it to text, or omit it")
        for entry in entries:
            yield last
            last = entry
        if "each" in self.query and last.payload.startswith(b"]"):
            raise BadFile("its last document is truncated or malformed after the array of events")
        has_line_break = ending.has_line_break(self._encoding)
        if self.may_grow and not self._table and _may_be_unfinished(last, has_line_break=has_line_break):
            self.has_held_back = True
            self._finished_bytes = last.position
        else:
            yield last

    def _count(self, entries: Iterator[Entry], start: bytes, choices: Choices) -> None:
        may_be_wrapped = choices.format == "auto" and not self._table and "each" not in self.query
        if may_be_wrapped and len(start) >= START_BYTES // 4 and (pointer := formats.large_array(start)):
            entries = _with_remedy_for_size(entries, pointer)
        first_entries = list(islice(entries, 2))
        if not first_entries:
            return
        first = first_entries[0]
        array = formats.event_array(first.payload) if may_be_wrapped and "unwrap" not in self.query else None
        fingerprint = self.fingerprint
        for entry in chain(first_entries, entries):
            self.entries += 1
            undated = self.times.undated
            self.times.add(entry)
            if entry.flaw:
                self.flaws[entry.flaw] += 1
            if not fingerprint.second:
                fingerprint.add(entry.payload)
            if choices.is_scheduled:
                self.content_hash.add(entry.payload)
                if self.times.undated == undated:
                    self._last_dated = entry
            if self.entries == 1 and array and array.is_dated:
                # An event can list other things that have times, but it is rarely alone in its file.
                is_export = len(first_entries) == 1 and array.length > 1
                if self.times.undated or is_export:
                    raise BadFile(f"{_splitting_remedy(array.pointer, start)}, or {_AS_IT_IS}")
            if self.entries % START_ENTRIES == 0:
                self._check_dated(first_entries, array, start, choices)
                self.file.check_content(entries=self.entries)
        self._check_dated(first_entries, array, start, choices)

    def _check_dated(
        self, first_entries: list[Entry], array: formats.EventArray | None, start: bytes, choices: Choices
    ) -> None:
        if self.times.undated < self.entries or choices.allows_undated:
            return
        remedy = next(filter(None, (formats.time_remedy(entry.payload) for entry in first_entries)), "")
        if array and (not remedy or (len(first_entries) == 1 and array.length > 1)):
            remedy = _splitting_remedy(array.pointer, start)
        where = f"its first {START_ENTRIES:,} entries" if self.entries == START_ENTRIES else "it"
        remedies = [remedy, "use --allow-undated to store it with the time of the import"]
        raise BadFile(f"no event time was found in {where}; {', or '.join(filter(None, remedies))}")


def survey(file: LogFile, choices: Choices, on_bytes: OnBytes, *, now_s: float) -> Survey:
    """Check a file. Raises BadFile or NoEvents."""
    result = _new_survey(file, choices, now_s)
    result.read(choices, on_bytes)
    return result


def fingerprint_of(file: LogFile, choices: Choices, *, now_s: float) -> Fingerprint:
    """Read only the start of a file. Raises BadFile or NoEvents."""
    result = _new_survey(file, choices, now_s)
    result.read(choices, lambda _: None, only_start=True)
    return result.fingerprint


def _new_survey(file: LogFile, choices: Choices, now_s: float) -> Survey:
    may_grow = file.may_grow and not choices.is_finished and now_s - file.modified_s < GROWING_S
    times = Times(choices.query, counts_unparsed=choices.counts_unparsed)
    return Survey(file, choices.query.copy(), times, may_grow)


def _splitting_remedy(pointer: str, start: bytes = b"") -> str:
    """Return advice on how to import the events in an array."""
    each = f"--each {shlex.quote(pointer)}"
    is_in_array = start.lstrip().startswith(b"[")  # --each can select only one of its elements
    steps = f"import the output of `jq -c '.[]'` with {each}" if is_in_array else f"import this file with {each}"
    return f"if {pointer} contains the events, {steps}"


def _with_remedy_for_size(entries: Iterator[Entry], pointer: str) -> Iterator[Entry]:
    """Name the array to select if the parser rejects the first entry, which happens if it is too large."""
    try:
        yield from islice(entries, 1)
    except ValueError as exc:
        raise BadFile(f"its first document is too large or incomplete; {_splitting_remedy(pointer)}") from exc
    yield from entries


def _may_be_unfinished(last: Entry, *, has_line_break: bool) -> bool:
    if last.is_json:
        return False
    is_open_object = last.flaw is Flaw.NOT_JSON and last.payload.partition(b"\n")[0].strip() == b"{"  # pretty-printed
    is_array = last.payload.startswith(b"[") and is_small(last.payload) and decoded(last.payload) is not None
    return is_open_object or not (has_line_break or is_array)


class _Ending:
    """Remembers the size and the last bytes of a file."""

    def __init__(self) -> None:
        self._bytes = b""
        self.size_bytes = 0

    def watch(self, parts: Iterator[bytes]) -> Iterator[bytes]:
        for part in parts:
            self._bytes = (self._bytes + part[-8:])[-8:]
            self.size_bytes += len(part)
            yield part

    def has_line_break(self, encoding: str) -> bool:
        return self._bytes.endswith("\n".encode(encoding or "utf-8"))


def _first_parts(content: Iterator[bytes]) -> list[bytes]:
    parts: list[bytes] = []
    while sum(map(len, parts)) < START_BYTES and (part := next(content, b"")):
        parts.append(part)
    return parts


def _texts(content: Iterator[bytes], encoding: str) -> Iterator[str]:
    """Decode a file as the gateway would. Bytes that are invalid in UTF-8 are preserved."""
    return codecs.iterdecode(content, encoding or "utf-8", "backslashreplace" if encoding else "surrogateescape")


def _in_utf8(content: Iterator[bytes], encoding: str) -> Iterator[bytes]:
    return (text.encode() for text in _texts(content, encoding)) if encoding else content
