"""Convert CSV and TSV files with a header row to JSON lines (RFC 4180).

The output is stored and its hash is part of the record IDs, so it must not change between releases.
"""

from __future__ import annotations

import csv
import io
import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from replicad.cli.importing.files import BadFile
from replicad.cli.importing.rotation import ANY_TIME
from replicad.ingest import FILE
from replicad.ingest.stream import PART_BYTES

AUDIT_DATA = "AuditData"  # the column in which Microsoft 365 exports each event as JSON
DELIMITERS = ",\t;|"

_AS_LINES = "import this file with --format lines to store each line as text"
_TABLE_NAME = re.compile(r"\.[ct]sv(?![a-z])", re.IGNORECASE)
#: The lines that PowerShell and Excel put before the header row, and blank ones.
_PREAMBLE = re.compile(r'\ufeff*(?:(?:"?#TYPE .*|"?sep=.*|[,;\t ]*)\r?\n)*')
_VALUE = re.compile(r"[-+]?[\d.,:/ -]+")  # a number, date or address rather than a name
_PLAIN_NAME = re.compile(r"(?:[^\W\d]|@)[\w .@()/#-]{0,63}")
_ENCODE = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


class Table(NamedTuple):
    """The layout of a file: its delimiter, and the number of characters before its header row."""

    delimiter: str
    preamble_chars: int


def find_table(name: str, start: bytes, *, is_certain: bool) -> Table | None:
    """Return the layout of a file that starts with a header row, or None.

    Args:
        name: The file's name.
        start: The beginning of its content, in UTF-8.
        is_certain: The user has stated that the first row is a header.

    Raises:
        BadFile: The file is named like a table, but has no header row.
    """
    text = start.decode(errors="surrogateescape")
    preamble = _PREAMBLE.match(text)
    preamble_chars = preamble.end() if preamble else 0
    text = text[preamble_chars:]
    if not text.strip() or (text.lstrip().startswith(("{", "[")) and not is_certain):
        return None
    layouts = {delimiter: _first_rows(text, delimiter) for delimiter in DELIMITERS}
    delimiter = max(layouts, key=lambda delimiter: len(layouts[delimiter][0]))
    header, row = layouts[delimiter]
    table = Table(delimiter, preamble_chars)
    if is_certain:
        return table
    has_values = any(_VALUE.fullmatch(cell) or _has_time(cell) for cell in header)
    if _TABLE_NAME.search(name):
        is_title = 2 * header.count("") > len(header) or len(row) > len(header) + 1
        has_wider_row = len(header) == 1 and any(len(rows[1]) > 1 for rows in layouts.values())
        if has_values or is_title or has_wider_row:
            raise BadFile(f"its first row is not a header; add one or delete the rows above it, or {_AS_LINES}")
        return table
    has_names = len(set(header)) == len(header) > 1 and all(map(_PLAIN_NAME.fullmatch, header)) and not has_values
    return table if has_names and len(row) == len(header) and any(map(_has_time, row)) else None


def _has_time(cell: str) -> bool:
    return bool(ANY_TIME.search(cell.encode(errors="surrogateescape")))


def _first_rows(text: str, delimiter: str) -> tuple[list[str], list[str]]:
    csv.field_size_limit(FILE.max_bytes)
    rows: list[list[str]] = []
    with suppress(csv.Error):
        rows += islice(filter(None, csv.reader(io.StringIO(text, newline=""), delimiter=delimiter)), 2)
    rows += [[], []]
    return rows[0], rows[1]


class TableReader:
    """Converts one file. Each row becomes an object with a string for each column.

    Args:
        table: The file's layout.
        may_grow: Leave out a last row that may be unfinished, and set ``has_held_back``.
    """

    def __init__(self, table: Table, *, may_grow: bool) -> None:
        self._table = table
        self._may_grow = may_grow
        self._is_terminated = True  # the last line that was read ends with a line break
        self._is_at_end = False
        self._row_lines: list[str] = []  # those that were read since the previous row
        self.has_held_back = False

    def parts(self, texts: Iterable[str]) -> Iterator[bytes]:
        """Yield the JSON lines for a file's text, in parts. Raises BadFile."""
        part = bytearray()
        for event in self._events(texts):
            part += event.encode(errors="surrogateescape") + b"\n"
            if len(part) >= PART_BYTES:
                yield bytes(part)
                part.clear()
        if part:
            yield bytes(part)

    def _events(self, texts: Iterable[str]) -> Iterator[str]:
        reader = csv.reader(self._lines(texts), delimiter=self._table.delimiter, strict=True)
        rows = filter(any, self._rows(reader))
        header: list[str] = []
        try:
            header = next(rows, [])
            names = _unique_names(header)
            for row in rows:
                # Many TSV writers do not escape quotes, so a value that starts with one could hide the next rows.
                if self._table.delimiter == "\t" and self._spans_rows(header):
                    raise csv.Error("a quoted value spans lines that look like rows")
                if [row[0].lstrip('\ufeff"').rstrip('"'), *row[1:]] == header:  # exports are often concatenated
                    continue
                if len(row) > len(names):
                    names = _unique_names(names + [""] * (len(row) - len(names)))
                cells = dict(zip(names, row, strict=False))
                audit_event = _audit_event(cells)
                is_complete = self._is_terminated or (audit_event and names[-1] == AUDIT_DATA)
                if self._may_grow and not is_complete:
                    self.has_held_back = True
                    return
                yield audit_event or _ENCODE(cells)
        except csv.Error as exc:
            if not (self._may_grow and self._is_at_end) or self._spans_rows(header):
                number = reader.line_num - len(self._row_lines) + 1
                raise BadFile(f"the row in line {number} is invalid: {exc}; fix its quotes, or {_AS_LINES}") from exc
            self.has_held_back = True

    def _rows(self, reader: Iterator[list[str]]) -> Iterator[list[str]]:
        for row in reader:
            yield row
            self._row_lines.clear()

    def _spans_rows(self, header: list[str]) -> bool:
        """Return whether a line within the current row could be a row of its own."""
        delimiters = len(header) - 1
        return any(line.count(self._table.delimiter) >= delimiters and _has_time(line) for line in self._row_lines[1:])

    def _lines(self, texts: Iterable[str]) -> Iterator[str]:
        """Yield the lines after the preamble, with their line breaks."""
        skipped_chars = self._table.preamble_chars
        rest = ""
        for text in texts:
            *lines, rest = [*io.StringIO(rest + text[skipped_chars:], newline="")] or [""]
            skipped_chars = max(0, skipped_chars - len(text))
            for line in lines:
                self._row_lines.append(line)
                yield line
            if len(rest) > FILE.max_bytes:
                raise BadFile(f"it has a line of more than {FILE.max_bytes} characters; {_AS_LINES}")
        self._is_terminated = rest.endswith(("\n", "\r"))
        self._row_lines.append(rest)
        yield rest
        self._is_at_end = True


def _unique_names(header: list[str]) -> list[str]:
    """Name each column. One without a name, or with that of an earlier one, gets its number as well."""
    names: dict[str, None] = {}
    for number, cell in enumerate(header, start=1):
        name = cell.strip()
        while not name or name in names:
            name = f"{name or 'column'}_{number}"
        names[name] = None
    return list(names)


def _audit_event(cells: dict[str, str]) -> str:
    """Return a Microsoft 365 event as in a JSON export, plus the columns that it lacks, or "" for any other row."""
    text = cells.get(AUDIT_DATA, "").strip()
    try:
        event = json.loads(text, parse_int=str) if text.startswith("{") else None
    except (ValueError, RecursionError):  # Microsoft truncates long events
        return ""
    if not event:
        return ""
    text = text.replace("\r", " ").replace("\n", " ")  # in valid JSON, these can only be whitespace
    others = {name: cell for name, cell in cells.items() if name != AUDIT_DATA and name not in event}
    return f"{text.removesuffix('}')},{_ENCODE(others).removeprefix('{')}" if others else text
