"""Convert CSV and TSV files with a header row to JSON objects (RFC 4180).

The ``original`` of each row is hashed into the record IDs, so it must not change between releases. It is the object
with all cells, whereas the payload leaves out the empty ones.
"""

from __future__ import annotations

import csv
import io
import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice, zip_longest
from typing import NamedTuple

from replicad.importer.files import BadFile
from replicad.importer.listener import number_of, quoted
from replicad.importer.rotation import ANY_TIME
from replicad.importer.spelling import find_in_line
from replicad.ingest import FILE
from replicad.ingest.entry import Entry

AUDIT_DATA = "AuditData"  # the column in which Microsoft 365 exports each event as JSON
DELIMITERS = ",\t;|"
EXAMINED_ROWS = 50  # to find the header
#: Every row repeats the names, so these limits keep a small file from filling the memory or the log.
MAX_COLUMNS = 16_384  # as in Excel
MAX_NAME_CHARS = 512
MAX_ROW_DELIMITERS = 1 << 20  # including those within quotes

AS_LINES = "import this file with --format lines to store each line as text"
encode_json = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), check_circular=False).encode

_TABLE_NAME = re.compile(r"\.[ct]sv(?![a-z])", re.IGNORECASE)
_PREAMBLE = re.compile(r'"?(?:#TYPE |sep=)')  # the lines that PowerShell and Excel put before the header row
_VALUE = re.compile(r"[-+]?[\d.,:/ -]+")  # a number, date or address rather than a name
_PLAIN_NAME = re.compile(r" ?(?:[^\W\d]|@)[\w .@()\[\]/#%?€$£-]{0,63}")
#: These describe a Microsoft 365 search rather than its events, and differ between exports.
_SEARCH_COLUMNS = ("ResultIndex", "ResultCount", "RunspaceId")
#: Windows Event Viewer's header after "Level" or "Keywords". It omits the name of the last column, the message.
_EVENT_VIEWER = ["Date and Time", "Source", "Event ID", "Task Category"]


class Table(NamedTuple):
    """The layout of a file: its delimiter, the number of lines above its header row, and whether --format says CSV."""

    delimiter: str
    title_lines: int
    is_certain: bool


class _Row(NamedTuple):
    lines_before: int
    cells: list[str]  # without the empty ones at the end

    @property
    def has_time(self) -> bool:
        return any(map(_has_time, self.cells))

    @property
    def has_values(self) -> bool:
        return self.has_time or any(_VALUE.fullmatch(cell) for cell in self.cells if cell.strip())


def find_table(name: str, start: str, *, is_certain: bool) -> Table | None:
    """Return the layout of a file that has a header row, or None.

    Args:
        name: The file's name.
        start: The beginning of its content.
        is_certain: The user has stated that the file is a table.

    Raises:
        BadFile: The file is named like a table, but has no header row, or has data above it.
    """
    if not start.strip() or (start.lstrip().startswith(("{", "[")) and not is_certain):
        return None
    is_named = is_certain or bool(_TABLE_NAME.search(name))
    lines = list(islice(io.StringIO(start, newline=""), 20 * EXAMINED_ROWS if is_named else EXAMINED_ROWS))
    layouts = {delimiter: _first_rows(lines, delimiter) for delimiter in DELIMITERS}
    if not any(layouts.values()):
        return None
    headers = {delimiter: header for delimiter, rows in layouts.items() if (header := _header_in(rows))}
    is_single_column = all(len(row.cells) == 1 for rows in layouts.values() for row in rows[1:])
    delimiter = max(headers, key=lambda delimiter: len(headers[delimiter].cells), default="")
    if delimiter and (len(headers[delimiter].cells) > 1 or is_single_column):
        header = headers[delimiter]
        if is_named or _is_evident(header, layouts[delimiter]):
            _check_titles(layouts[delimiter][: layouts[delimiter].index(header)])
            return Table(delimiter, header.lines_before, is_certain)
    if is_certain:
        first_rows = {delimiter: rows[0] for delimiter, rows in layouts.items() if rows}
        delimiter = max(first_rows, key=lambda delimiter: len(first_rows[delimiter].cells))
        return Table(delimiter, first_rows[delimiter].lines_before, is_certain)
    if is_named:
        raise BadFile(
            f"its first row, {quoted(lines[0].strip())}, is not a header; add one, or use --format csv if it is, or"
            f" {AS_LINES}"
        )
    return None


def _check_titles(rows: list[_Row]) -> None:
    """Raise BadFile if a row above the header looks like an event, which would be lost."""
    for row in rows:
        if _is_time(row.cells[0]):
            raise BadFile(
                f"line {row.lines_before + 1} is above the header, but starts with the time {quoted(row.cells[0])};"
                " move it below the header, or start it with # if it is a title"
            )


def _first_rows(lines: list[str], delimiter: str) -> list[_Row]:
    csv.field_size_limit(FILE.max_bytes)
    reader = csv.reader(lines, delimiter=delimiter)
    rows: list[_Row] = []
    lines_before = 0
    with suppress(csv.Error):
        for cells in islice(reader, EXAMINED_ROWS):
            if (trimmed := _trimmed(cells)) and not _PREAMBLE.match(lines[lines_before]):
                rows.append(_Row(lines_before, trimmed))
            lines_before = reader.line_num
    return rows


def _trimmed(cells: list[str]) -> list[str]:
    end = len(cells)
    while end and not cells[end - 1].strip():
        end -= 1
    return cells[:end]


def _header_in(rows: list[_Row]) -> _Row | None:
    """Return the first row that names as many columns as the data has. Titles and comments are narrower."""
    widths = Counter(len(row.cells) for row in [row for row in rows if row.has_time] or rows)
    width = max(widths, key=lambda width: (widths[width], width), default=0)
    for row, following in zip_longest(rows, rows[1:]):
        is_comment = row.cells[0].startswith("#") and following and not following.has_values
        if len(row.cells) >= width and 2 * row.cells.count("") <= len(row.cells) and not is_comment:
            if not row.has_values:
                return row
            break
    # Most rows may be too wide, which the reader reports with a line number.
    return rows[0] if len(rows) > 1 and len(rows[0].cells) > 1 and not rows[0].has_values else None


def _is_evident(header: _Row, rows: list[_Row]) -> bool:
    """Return whether a file is a table although its name does not say so."""
    index = rows.index(header)
    names = header.cells
    has_names = len(set(names)) == len(names) > 1 and all(map(_PLAIN_NAME.fullmatch, names))
    has_data = any(row.has_time and 1 < len(row.cells) <= len(names) for row in rows[index + 1 : index + 2])
    return has_names and has_data and not any(_is_time(row.cells[0]) for row in rows[:index])


def _has_time(cell: str) -> bool:
    return bool(ANY_TIME.search(cell.encode()))


def _is_time(cell: str) -> bool:
    """Return whether a cell starts with a timestamp, rather than mentions one."""
    text = cell.lstrip(' "').encode()
    match = ANY_TIME.match(text) or find_in_line(text)
    return match is not None and match.start() == 0


def column_names(header: list[str]) -> list[str]:
    """Name each column. One without a name, or with that of an earlier one, gets its number as well. Raises BadFile."""
    if len(header) > MAX_COLUMNS or max(map(len, header), default=0) > MAX_NAME_CHARS:
        limits = f"{MAX_COLUMNS:,} columns, or a name of more than {MAX_NAME_CHARS} characters"
        raise BadFile(f"its header has more than {limits}; shorten it, or {AS_LINES}")
    names: dict[str, None] = {}
    for number, cell in enumerate(header, start=1):
        name = cell.strip()
        while not name or name in names:
            name = f"{name or 'column'}_{number}"
        names[name] = None
    return list(names)


def misfit(line: int, row: list[str], *, columns: int) -> BadFile:
    """Return the error for a row that does not fit its header."""
    cells = number_of(len(row), "cell", "cells")
    remedy = "complete or remove the row"
    if len(row) > columns:
        remedy = "quote any value that contains the delimiter, or add a name to the header if it lacks one"
    return BadFile(
        f"line {line} has {cells}, but the header has {columns} columns: {quoted(' | '.join(row[:20]))}; {remedy}"
    )


class TableReader:
    """Converts one file. Each row becomes an object with a string for each cell that is not empty.

    Args:
        table: The file's layout.
        may_grow: Leave out a last row that may be unfinished, and set ``has_held_back``.
        keeps_misfits: Keep a row with doubtful quotes or a wrong number of cells as text, because it must not hold up a
            live log, and count it in ``misfits``.
    """

    def __init__(self, table: Table, *, may_grow: bool, keeps_misfits: bool = False) -> None:
        self._table = table
        self._may_grow = may_grow
        self._keeps_misfits = keeps_misfits
        self._is_terminated = True  # the last line that was read ends with a line break
        self._is_at_end = False
        self._line = table.title_lines + 1  # in which the current row starts
        self._row_lines: list[str] = []  # those that were read since the previous row
        self._row_chars = 0
        self._row_delimiters = 0
        self._header: list[str] = []  # the first one
        self._first_names: list[str] = []
        self._names: list[str] = []  # of the latest header
        self._has_spaces = False  # after each delimiter
        self.has_held_back = False
        self.misfits = 0

    def entries(self, texts: Iterable[str]) -> Iterator[Entry]:
        """Yield the rows in a file's text. Each one's ``position`` is its line. Raises BadFile."""
        rows = csv.reader(self._lines(texts), delimiter=self._table.delimiter, strict=True)
        while not self._is_at_end:
            try:
                row = next(rows, [])
                # Many TSV writers do not escape quotes, so a value that starts with one could hide the next rows.
                if self._table.delimiter == "\t" and self._spans_rows():
                    raise csv.Error("a quoted value spans lines that look like rows")
                entry = self._entry(row) if any(row) else None
            except csv.Error as exc:
                entry = self._invalid_row(exc)
            if entry:
                yield entry
            self._line += len(self._row_lines)
            self._row_lines.clear()
            self._row_chars = 0
            self._row_delimiters = 0

    def _invalid_row(self, error: csv.Error) -> Entry | None:
        """Raises BadFile."""
        # Until a quote is closed, its row has no end, so it cannot be stored even as text.
        is_misfit = self._keeps_misfits and self._header and not self._is_at_end
        is_unfinished = (self._is_at_end and not self._spans_rows()) or (is_misfit and not self._is_terminated)
        if self._may_grow and is_unfinished:
            self.has_held_back = True
            return None
        if is_misfit:
            return self._as_text(original=b"")
        raise BadFile(f"the row in line {self._line} is invalid: {error}; fix its quotes, or {AS_LINES}") from error

    def _as_text(self, *, original: bytes) -> Entry:
        self.misfits += 1
        return Entry(None, "".join(self._row_lines).rstrip("\r\n").encode(), {}, position=self._line, original=original)

    def _check_quotes(self, row: list[str]) -> None:
        """Raise BadFile if a quoted value contains a line with the header's width and a time in the row's column."""
        for line in self._row_lines[1:]:
            cells = line.split(self._table.delimiter)
            pairs = zip(row, cells, strict=False)
            if len(cells) == len(self._header) and any(all(map(_is_time, pair)) for pair in pairs):
                raise BadFile(
                    f"a quoted value in line {self._line} contains what looks like another row: {quoted(line.strip())};"
                    " fix its quotes, or use --format csv if they are correct"
                )

    def _entry(self, row: list[str]) -> Entry | None:
        lacks_name = row[-1] == _EVENT_VIEWER[-1] and row[1:] == _EVENT_VIEWER
        if lacks_name:
            row = [*row, ""]
        if not self._header:
            self._header = row
            self._names = self._first_names = column_names([*row[:-1], "Message"] if lacks_name else row)
            self._has_spaces = len(row) > 1 and all(cell.startswith(" ") for cell in row[1:])
            return None
        first_cell = row[0].lstrip('\ufeff"').rstrip('"')
        if first_cell == self._header[0] and row[1:] == self._header[1:]:  # exports are often concatenated
            self._names = self._first_names
            return None
        if self._may_grow and not self._is_terminated:
            ends_with_event = self._names[-1] == AUDIT_DATA and _audit_event({AUDIT_DATA: row[-1]})
            if not ends_with_event:
                self.has_held_back = True
                return None
        if len(row) > MAX_COLUMNS:
            raise misfit(self._line, row, columns=len(self._names))
        if len(row) > len(self._first_names):
            self._first_names = column_names(self._first_names + [""] * (len(row) - len(self._first_names)))
        cells = dict(zip(self._first_names, row, strict=False))
        original = _encoded(cells)
        if len(original) > FILE.max_bytes:
            raise self._too_large()
        if first_cell in self._header and sorted([first_cell, *row[1:]]) == sorted(self._header):
            self._names = column_names([first_cell, *row[1:]])
            payload = b""
        else:
            try:
                values = self._values(row)
            except BadFile:
                if not self._keeps_misfits:
                    raise
                return self._as_text(original=original)
            payload = original if values == cells else _encoded(values) if values else b""
        return Entry(None, payload, {}, position=self._line, is_json=True, original=original)

    def _values(self, row: list[str]) -> dict[str, str]:
        """Return the cells that have a value, or none if the row is a comment. Raises BadFile."""
        if len(self._row_lines) > 1 and not self._table.is_certain:
            self._check_quotes(row)
        columns = len(self._header)
        if len(row) != columns:
            filled = _trimmed(row)
            if not filled or (row[0].startswith("#") and len(row) < columns and not any(map(_has_time, row[1:]))):
                return {}
            if len(filled) > columns or len(row) < len(_trimmed(self._header)):
                raise misfit(self._line, row, columns=columns)
        if self._has_spaces:
            row = [cell.removeprefix(" ") for cell in row]
        values = {name: cell for name, cell in zip(self._names, row, strict=False) if cell.strip()}
        if AUDIT_DATA in values:
            return {name: cell for name, cell in values.items() if name not in _SEARCH_COLUMNS}
        return values

    def _spans_rows(self) -> bool:
        """Return whether a line within the current row could be a row of its own."""
        delimiters = len(self._header) - 1
        return any(line.count(self._table.delimiter) >= delimiters and _has_time(line) for line in self._row_lines[1:])

    def _lines(self, texts: Iterable[str]) -> Iterator[str]:
        """Yield the lines from the header on, with their line breaks. Raises BadFile."""
        for line in islice(self._all_lines(texts), self._table.title_lines, None):
            self._row_lines.append(line)
            self._row_chars += len(line)
            self._row_delimiters += line.count(self._table.delimiter)
            if self._row_chars > FILE.max_bytes or self._row_delimiters > MAX_ROW_DELIMITERS:
                raise self._too_large()
            yield line
        self._is_at_end = True

    def _all_lines(self, texts: Iterable[str]) -> Iterator[str]:
        rest = ""
        for text in texts:
            *lines, rest = [*io.StringIO(rest + text, newline="")] or [""]
            yield from lines
            if len(rest) > FILE.max_bytes or rest.count(self._table.delimiter) > MAX_ROW_DELIMITERS:
                raise self._too_large()
        self._is_terminated = rest.endswith(("\n", "\r"))
        yield rest

    def _too_large(self) -> BadFile:
        limits = f"{FILE.max_bytes >> 20} MiB or {MAX_COLUMNS:,} columns"
        return BadFile(f"the row in line {self._line} has more than {limits}; check its quotes, or {AS_LINES}")


def _encoded(cells: dict[str, str]) -> bytes:
    return ((AUDIT_DATA in cells and _audit_event(cells)) or encode_json(cells)).encode()


def _audit_event(cells: dict[str, str]) -> str:
    """Return a Microsoft 365 event as in a JSON export, plus the columns that it lacks, or "" for any other row."""
    text = cells[AUDIT_DATA].strip()
    try:
        event = json.loads(text, parse_int=str) if text.startswith("{") else None
    except (ValueError, RecursionError):  # Microsoft truncates long events
        return ""
    if not event:
        return ""
    text = text.replace("\r", " ").replace("\n", " ")  # in valid JSON, these can only be whitespace
    others = {name: cell for name, cell in cells.items() if name != AUDIT_DATA and name not in event}
    return f"{text.removesuffix('}')},{encode_json(others).removeprefix('{')}" if others else text
