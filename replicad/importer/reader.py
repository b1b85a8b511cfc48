"""Decode a file and split it into entries. Every pass of an import reads through this."""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain

from multidict import MultiDict

from replicad.importer import columns, exports
from replicad.importer.files import BadFile, LogFile, OnBytes, as_bad_file
from replicad.importer.listener import quoted
from replicad.importer.options import Options
from replicad.importer.tables import Table, TableReader, find_table
from replicad.ingest.entry import UNRECOGNIZED, Entry, Flaw
from replicad.ingest.json_stream import decoded, is_small
from replicad.ingest.lookahead import wide_encoding
from replicad.ingest.options import batch_parser
from replicad.ingest.stream import Parser, Stream
from replicad.text.units import DAY_S

START_BYTES = 256 << 10  # examined to recognize a format
GROWING_S = DAY_S  # a file that has changed within this time may still be written

ENCODING_REMEDY = "if the file has another encoding, specify it, as in --encoding=cp1252"

_ARCHIVE = re.compile(rb"PK\x03\x04|.{257}ustar(?:\0|  \0)", re.DOTALL)
_POINTERS = ("each", "id", "header", "unwrap", "stream_from")


class NoEvents(Exception):
    """A file is known not to contain events, so leaving it out is not an error."""


class Reader:
    """Reads one file, as often as necessary. The attributes are known once it has yielded an entry.

    Attributes:
        format: The name of the recognized wrapper, export or table format, or "".
        export: The service that has written the events, if it is known.
        default_ids: The pointers that identify the events unless the user specifies others.
        is_plain: The entries are the file's lines or documents, as with ``--format lines``.
        is_utc: The format defines that its times are in UTC.
        may_be_wrapped: The documents may contain their events in an array that has not been recognized.
        large_array: The pointer to such an array if it extends beyond the start of the file.
        is_array: The file is a JSON array.
        has_held_back: The last entry was left out, because it may be unfinished. Known at the end.
        misfits: The number of a table's rows that are kept as text. Known at the end.
    """

    def __init__(self, file: LogFile, options: Options, *, now_s: float) -> None:
        self.file = file
        self._options = options
        self._may_grow = file.may_grow and not options.is_finished and now_s - file.modified_s < GROWING_S
        self._query = MultiDict((name, value) for name, value in options.query.items() if name in _POINTERS)
        self._parser: Parser | None = None  # set once the format is known
        self._encoding = ""  # unless it is UTF-8
        self._has_cr_endings = False
        self._keeps_wrappers = "each" in options.query
        self._tolerates_no_id = False
        self._table: Table | None = None
        self._last_byte = b""
        self.format = ""
        self.export: exports.Export | None = None
        self.default_ids: tuple[str, ...] = ()
        self.is_plain = True
        self.is_utc = False
        self.may_be_wrapped = False
        self.large_array = ""
        self.is_array = False
        self.has_held_back = False
        self.misfits = 0

    @property
    def title_lines(self) -> int:
        return self._table.title_lines if self._table else 0

    @property
    def has_line_numbers(self) -> bool:
        """Whether the ``position`` of an entry is its line."""
        return self._table is not None

    def entries(self, on_bytes: OnBytes = lambda _: None) -> Iterator[Entry]:
        """Yield the entries, including those that are not stored. Raises BadFile or NoEvents."""
        with as_bad_file():
            content = self.file.content(on_bytes)
            start = b""
            while len(start) < START_BYTES and (part := next(content, b"")):
                start += part
            if self._parser is None:
                self._recognize(start)
            entries = self._split(self._in_utf8(chain([start], content)), self._parser or self._new_parser())
            yield from map(_without_no_id, entries) if self._tolerates_no_id else entries

    def _recognize(self, raw_start: bytes) -> None:
        options = self._options
        if _ARCHIVE.match(raw_start):
            raise BadFile("it is a tar, zip or Office file; extract it, or save it as CSV")
        self._may_grow &= not self.file.is_compressed
        if not raw_start.startswith(codecs.BOM_UTF8):
            self._encoding = wide_encoding(raw_start) or options.encoding
        text = raw_start.decode(self._encoding or "utf-8", "replace").lstrip("\ufeff")
        start = text.encode()
        if options.format != "lines":
            self._recognize_layout(text, start)
        self._parser = self._new_parser()
        if options.format != "lines" and not self.default_ids:
            self._recognize_export(start)
        if self.default_ids and "id" not in self._query:
            self._query.extend(("id", pointer) for pointer in self.default_ids)
            self._tolerates_no_id = True
            self._parser = self._new_parser()

    def _recognize_layout(self, text: str, start: bytes) -> None:
        is_auto = self._options.format == "auto"
        if exports.is_digest(start):
            raise NoEvents
        wrapper = exports.known_wrapper(start) if is_auto else None
        if wrapper and self._query.setdefault("each", f"/{wrapper.array}") == f"/{wrapper.array}":
            self.format = wrapper.name
            self._keeps_wrappers = wrapper.has_origin
            self.default_ids = (f"/{wrapper.event_id}",) if wrapper.event_id else ()
        elif "each" in self._query:
            return
        elif is_auto and (declared := columns.declared_format(text)):
            self.format = declared
            self.is_utc = "#Time Format: Local" not in text  # the Windows firewall
        elif table := find_table(self.file.path.name, text, is_certain=not is_auto):
            self._table = table
            self.format = "TSV" if table.delimiter == "\t" else "CSV"
            self.is_plain = False
        else:
            # Next to line feeds, a carriage return is part of a line, so that a message cannot forge another one.
            self._has_cr_endings = "\r" in text[:-1] and "\n" not in text
            self.is_plain = not self._has_cr_endings
            self.may_be_wrapped = "unwrap" not in self._query
            self.is_array = text.lstrip().startswith("[")
            if len(start) >= START_BYTES // 4:
                self.large_array = exports.large_array(start)

    def _recognize_export(self, start: bytes) -> None:
        first = None
        with suppress(BadFile, ValueError):  # the start may end within the first entry
            if self._table:
                first = next(TableReader(self._table, may_grow=False).entries([start.decode()]), None)
            elif start.lstrip().startswith((b"{", b"[")):
                each = MultiDict((name, value) for name, value in self._query.items() if name == "each")
                first = next(filter(None, batch_parser(MultiDict(each, log="log"))(Stream(start))), None)
        self.export = exports.known_export(first.payload) if first else None
        if self.export:
            self.format = self.format or self.export.name
            self.default_ids = self.export.ids
            self.is_utc = bool(self.export.date_order)
            self.may_be_wrapped = False

    def _new_parser(self) -> Parser:
        is_wide = self._encoding.startswith(("utf-16-", "utf-32-")) and not self._table
        return batch_parser(
            MultiDict(self._query, log="log"),
            is_strict=True,
            keeps_wrappers=self._keeps_wrappers,
            converted_from=self._encoding if is_wide else "",
        )

    def _in_utf8(self, content: Iterator[bytes]) -> Iterator[bytes]:
        if self._encoding:
            content = (text.encode() for text in self._texts(content, self._encoding))
        for part in filter(None, content):
            self._last_byte = b"\n" if self._has_cr_endings and part.endswith(b"\r") else part[-1:]
            yield part.replace(b"\r", b"\n") if self._has_cr_endings else part

    def _texts(self, content: Iterator[bytes], encoding: str) -> Iterator[str]:
        """Raises BadFile."""
        decoder = codecs.getincrementaldecoder(encoding)()
        line = 1
        try:
            for part in content:
                text = decoder.decode(part)
                line += text.count("\n")
                yield text
            yield decoder.decode(b"", final=not self._may_grow)
        except UnicodeDecodeError as exc:
            line += exc.object.count(b"\n", 0, exc.start)
            around = quoted(exc.object[max(0, exc.start - 20) : exc.end + 20].replace(b"\0", b""))
            raise BadFile(f"line {line} is not {exc.encoding.upper()}: {around}; {ENCODING_REMEDY}") from exc

    def _split(self, content: Iterator[bytes], parse: Parser) -> Iterator[Entry]:
        if self._table:
            rows = self._rows(content, self._table)
        elif self.format in (columns.W3C, columns.VPC):
            lines = self._finished(_parsed(content, batch_parser(MultiDict(log="log"), converted_from="")))
            rows = columns.rows_of(lines, self.format, keeps_misfits=self._options.is_scheduled)
        else:
            return self._finished(_parsed(content, parse))
        return (_selected(row, parse) for row in rows) if self._query else rows

    def _rows(self, content: Iterator[bytes], table: Table) -> Iterator[Entry]:
        reader = TableReader(table, may_grow=self._may_grow, keeps_misfits=self._options.is_scheduled)
        yield from reader.entries(self._texts(content, "utf-8-sig"))
        self.has_held_back = reader.has_held_back
        self.misfits = reader.misfits

    def _finished(self, entries: Iterator[Entry]) -> Iterator[Entry]:
        """Yield the entries, except for a last one that may be unfinished."""
        last = next(entries, None)
        if last is None:
            return
        # Login records such as wtmp contain too few control characters for the parser to reject them.
        if b"\0" in last.payload:
            raise BadFile("it starts with binary data; convert it to text, or omit it")
        for entry in entries:
            yield last
            last = entry
        if "each" in self._query and last.payload.startswith(b"]"):
            raise BadFile("its last document is truncated or malformed after the array of events")
        self.has_held_back = self._may_grow and _may_be_unfinished(last, has_line_break=self._last_byte == b"\n")
        if not self.has_held_back:
            yield last


def _parsed(content: Iterator[bytes], parse: Parser) -> Iterator[Entry]:
    stream = Stream(is_complete=False)
    for entry in parse(stream):
        if entry is not None:
            yield entry
        elif stream.is_waiting:
            stream.add(next(content, b""))


def _selected(row: Entry, parse: Parser) -> Entry:
    """Apply the JSON pointers of the options to a converted row."""
    if not row.payload:
        return row
    entry = next(filter(None, parse(Stream(row.payload))))
    is_unwrapped = entry.payload != row.payload
    return entry._replace(position=row.position, original=b"" if is_unwrapped else row.original)


def _without_no_id(entry: Entry) -> Entry:
    """Accept an entry that lacks an ID for which the user has not asked."""
    if entry.flaw in (Flaw.NO_ID, Flaw.NOT_JSON) and (entry.is_json or not entry.payload.startswith(b"{")):
        headers = {key: value for key, value in entry.headers.items() if key != UNRECOGNIZED}
        return entry._replace(flaw=None, headers=headers)
    return entry


def _may_be_unfinished(last: Entry, *, has_line_break: bool) -> bool:
    if last.is_json:
        return False
    is_open_object = last.flaw is Flaw.NOT_JSON and last.payload.partition(b"\n")[0].strip() == b"{"  # pretty-printed
    is_array = last.payload.startswith(b"[") and is_small(last.payload) and decoded(last.payload) is not None
    return is_open_object or not (has_line_break or is_array)
