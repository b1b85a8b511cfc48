"""Find the parts of an SQLite file, so that a test can damage each kind: https://www.sqlite.org/fileformat.html."""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from contextlib import closing
from pathlib import Path

FILE_HEADER_BYTES = 100
INDEX_INTERIOR = 2
TABLE_INTERIOR = 5
TABLE_LEAF = 13


class FileMap:
    """``parts`` has the positions of a closed database's bytes, by their table and their meaning."""

    def __init__(self, path: Path) -> None:
        self._data = path.read_bytes()
        self._page_bytes = self._number(16, 2)
        self.parts: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
        self._add("file", "header", 0, FILE_HEADER_BYTES)
        trunk = self._number(32, 4)
        while trunk:
            at = self._start_of(trunk)
            self._add("file", "freelist", at, 8 + 4 * self._number(at + 4, 4))
            trunk = self._number(at, 4)
        with closing(sqlite3.connect(path)) as database:
            roots = database.execute("SELECT name, rootpage FROM sqlite_schema").fetchall()
        for table, root in [("schema", 1), *roots]:
            self._add_page(table, root)
        used = {at for positions in self.parts.values() for at in positions}
        self.parts["file", "unused"] = [at for at in range(len(self._data)) if at not in used]

    def _start_of(self, page: int) -> int:
        return (page - 1) * self._page_bytes

    def _number(self, at: int, length: int) -> int:
        return int.from_bytes(self._data[at : at + length])

    def _varint(self, at: int) -> tuple[int, int]:
        """Return its value and its length."""
        value = self._data[at] & 0x7F
        length = 1
        while self._data[at + length - 1] & 0x80:
            value = value << 7 | self._data[at + length] & 0x7F
            length += 1
        return value, length

    def _add(self, table: str, part: str, at: int, length: int) -> int:
        """Note these bytes, and return the position after them."""
        self.parts[table, part] += range(at, at + length)
        return at + length

    def _add_page(self, table: str, page: int) -> None:
        header = self._start_of(page) or FILE_HEADER_BYTES
        kind = self._data[header]
        is_interior = kind in (INDEX_INTERIOR, TABLE_INTERIOR)
        at = self._add(table, "page header", header, 8)
        if is_interior:
            at = self._add_child(table, at)
        for _ in range(self._number(header + 3, 2)):
            cell = self._start_of(page) + self._number(at, 2)
            at = self._add(table, "cell pointer", at, 2)
            if is_interior:
                cell = self._add_child(table, cell)
            if kind == TABLE_INTERIOR:
                self._add(table, "interior key", cell, self._varint(cell)[1])
            else:
                self._add_row(table, cell, has_rowid=kind == TABLE_LEAF)

    def _add_child(self, table: str, at: int) -> int:
        self._add_page(table, self._number(at, 4))
        return self._add(table, "child pointer", at, 4)

    def _add_row(self, table: str, at: int, *, has_rowid: bool) -> None:
        size, length = self._varint(at)
        at = self._add(table, "record header", at, length)
        if has_rowid:
            at = self._add(table, "rowid", at, self._varint(at)[1])
        header_bytes, _ = self._varint(at)
        local_bytes = self._local_bytes(size, has_rowid=has_rowid)
        at = self._add(table, "record header", at, header_bytes)
        at = self._add(table, "value", at, local_bytes - header_bytes)
        for remaining in range(size - local_bytes, 0, 4 - self._page_bytes):
            self._add(table, "overflow pointer", at, 4)
            at = self._start_of(self._number(at, 4))
            self._add(table, "value", at + 4, min(remaining, self._page_bytes - 4))

    def _local_bytes(self, size: int, *, has_rowid: bool) -> int:
        """Return how much of a record is not on overflow pages, by the formulas of the format's section 1.6."""
        most = self._page_bytes - 35 if has_rowid else (self._page_bytes - 12) * 64 // 255 - 23
        if size <= most:
            return size
        least = (self._page_bytes - 12) * 32 // 255 - 23
        local_bytes = least + (size - least) % (self._page_bytes - 4)
        return local_bytes if local_bytes <= most else least
