"""The tables of one file of the search index, and the statements for its blocks and groups."""

from __future__ import annotations

import sqlite3
import time
import zlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from replicad.log.limits import MAX_INT64
from replicad.services.search.blocks import IndexBlock
from replicad.services.search.columns import ALL_RECORDS, Group, Section, StoredGroup

ALL_TIMES = range(MAX_INT64)
CACHE_KIB = 1000
CHECK_INSTRUCTIONS = 1000  # of SQLite, between two looks at the time of a statement

SCHEMA = f"""
PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -{CACHE_KIB}; PRAGMA temp_store = MEMORY;
CREATE TABLE IF NOT EXISTS about (format TEXT, size INTEGER, root BLOB, begun_s REAL, is_final INTEGER);
-- A block has consecutive rows in the table terms.
CREATE TABLE IF NOT EXISTS blocks (
    last_row INTEGER PRIMARY KEY, first_row INT, start INT, stop INT UNIQUE, oldest_ms INT, newest_ms INT
);
CREATE TABLE IF NOT EXISTS groups (start INTEGER PRIMARY KEY, stop INT);
CREATE TABLE IF NOT EXISTS sections (
    start INT, pattern TEXT, checksum INT, description BLOB, PRIMARY KEY (start, pattern)
);
CREATE TABLE IF NOT EXISTS columns (start INT, number INT, content BLOB, PRIMARY KEY (start, number));
CREATE VIRTUAL TABLE IF NOT EXISTS terms USING fts5(x, content='', detail=none, columnsize=0, tokenize='ascii');
-- Each commit adds a part to the table. Merging 16 at a time, not 4, saves a fifth of FTS5's work.
INSERT INTO terms (terms, rank) VALUES ('automerge', 16), ('crisismerge', 32);
"""  # noqa: S608 - constants

_IN_RANGE = """BETWEEN (SELECT first_row FROM blocks WHERE stop > :start ORDER BY stop LIMIT 1)
AND (SELECT last_row FROM blocks WHERE stop >= :stop ORDER BY stop LIMIT 1)
AND newest_ms >= :since AND oldest_ms < :until"""
# In both queries, ASC or DESC replaces the empty braces.
_BY_TIME = f"SELECT start, stop FROM blocks WHERE last_row {_IN_RANGE} ORDER BY last_row {{}} LIMIT :limit"  # noqa: S608 - constants
# CROSS JOIN makes SQLite begin with the terms, instead of trying them for each block.
_BY_TERMS = f"""SELECT DISTINCT start, stop FROM terms CROSS JOIN blocks
ON last_row = (SELECT min(last_row) FROM blocks WHERE last_row >= terms.rowid)
WHERE terms MATCH :terms AND terms.rowid {_IN_RANGE} ORDER BY terms.rowid {{}} LIMIT :limit"""  # noqa: S608 - constants
# Damage can change the type of a value, too.
_GROUP = "SELECT start, CAST(ifnull(stop, 0) AS INT) FROM groups WHERE start <= :offset ORDER BY start DESC LIMIT 1"
_SECTION = "SELECT CAST(description AS BLOB), checksum FROM sections WHERE start = :start AND pattern = :pattern"
_COLUMN = "SELECT CAST(content AS BLOB) FROM columns WHERE start = :start AND number = :number"

#: Runs a statement with these values, and returns all its rows.
FetchRows = Callable[[str, Mapping[str, object]], list[Any]]


class TooSlow(Exception):
    """A statement was interrupted. The file is intact."""


def fetch_rows(
    connection: sqlite3.Connection, statement: str, values: Mapping[str, object], *, max_s: float
) -> list[Any]:
    """Return all rows of a statement. Raises sqlite3.Error, or TooSlow after ``max_s`` of processor time."""
    deadline_s = time.thread_time() + max_s

    def is_late() -> bool:
        return time.thread_time() >= deadline_s

    connection.set_progress_handler(is_late, CHECK_INSTRUCTIONS)
    try:
        return connection.execute(statement, values).fetchall()
    except sqlite3.Error as exc:
        if is_late():
            raise TooSlow from exc
        raise
    finally:
        connection.set_progress_handler(None, 0)


def insert_blocks(connection: sqlite3.Connection, blocks: Iterable[IndexBlock]) -> None:
    [last_row] = connection.execute("SELECT ifnull(max(last_row), 0) FROM blocks").fetchone()
    for block in blocks:
        first_row = last_row + 1
        last_row += len(block.rows)
        values = (last_row, first_row, block.start, block.stop, block.oldest_ms, block.newest_ms)
        connection.execute("INSERT INTO blocks VALUES (?, ?, ?, ?, ?, ?)", values)
        connection.executemany("INSERT INTO terms (rowid, x) VALUES (?, ?)", enumerate(block.rows, start=first_row))


def insert_group(connection: sqlite3.Connection, group: StoredGroup) -> None:
    start = group.offsets.start
    connection.execute("INSERT INTO groups VALUES (?, ?)", (start, group.offsets.stop))
    sections = [(start, pattern, zlib.crc32(text), text) for pattern, text in group.descriptions.items()]
    connection.executemany("INSERT INTO sections VALUES (?, ?, ?, ?)", sections)
    rows = [(start, number, content) for number, content in enumerate(group.columns)]
    connection.executemany("INSERT INTO columns VALUES (?, ?, ?)", rows)


@dataclass(frozen=True, slots=True)
class Tables:
    """Reads one file. The methods raise TooSlow, sqlite3.Error, or ValueError for damage that SQLite misses."""

    fetch_rows: FetchRows
    grouped_to: int  # the file's records below this offset are in groups

    def blocks(self, expression: str, offsets: range, *, times: range, limit: int) -> list[range]:
        """Return the part of ``offsets`` in each of the first blocks that have the terms and one of the times.

        The file must cover the offsets, which may descend. ``expression`` is a query of FTS5, or "" for all blocks.
        """
        ascending = offsets[:: offsets.step]
        if expression and times != ALL_TIMES:
            # With many streams, a frequent word has too many rows to test the time of each.
            ascending = self._span_of(times, ascending)
            if not ascending:
                return []
        statement = _BY_TERMS if expression else _BY_TIME
        order = "ASC" if offsets.step > 0 else "DESC"
        values = {
            "start": ascending.start,
            "stop": ascending.stop,
            "since": times.start,
            "until": times.stop,
            "terms": expression,
            "limit": limit,
        }
        rows = self.fetch_rows(statement.format(order), values)
        parts = [range(max(start, ascending.start), min(stop, ascending.stop)) for start, stop in rows]
        if not all(parts):
            raise ValueError("a block has invalid offsets")
        return [part[:: offsets.step] for part in parts]

    def _span_of(self, times: range, offsets: range) -> range:
        """Return the part of ascending offsets from the first to the last block that has one of the times."""
        first = self.blocks("", offsets, times=times, limit=1)
        last = self.blocks("", offsets[::-1], times=times, limit=1)
        return range(first[0].start, last[0].start + 1) if first and last else range(0)

    def group_at(self, offset: int, patterns: Iterable[str]) -> Group:
        """Return the group with this offset, which is below ``grouped_to``, and its sections for these patterns."""
        for start, stop in self.fetch_rows(_GROUP, {"offset": offset}):
            offsets = range(start, stop)
            if offset in offsets:
                sections = {pattern: self._section(offsets, pattern) for pattern in patterns}
                return Group(offsets, {pattern: section for pattern, section in sections.items() if section})
        raise ValueError(f"the group with offset {offset} is missing")

    def _section(self, offsets: range, pattern: str) -> Section | None:
        rows = self.fetch_rows(_SECTION, {"start": offsets.start, "pattern": pattern})
        if not rows and pattern != ALL_RECORDS:
            return None
        for description, checksum in rows:
            section = Section(description or b"", checksum, self._column)
            if section.offsets == offsets and pattern in section.patterns:
                return section
        raise ValueError(f"a section of the group at offset {offsets.start} is missing")

    def _column(self, start: int, number: int) -> bytes:
        for (content,) in self.fetch_rows(_COLUMN, {"start": start, "number": number}):
            if content:
                return bytes(content)
        raise ValueError(f"a column of the group at offset {start} is missing")
