"""Map the structures in an SQLite file so that tests can corrupt each kind.

The offsets and formulas come from https://www.sqlite.org/fileformat.html.
"""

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
    """A map of a closed database file. ``parts`` lists byte positions, keyed by table and kind of structure."""

    def __init__(self, path: Path) -> None:
        self._data = path.read_bytes()
        self._page_bytes = self._read_int(16, 2)
        self.parts: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
        self._add("file", "header", 0, FILE_HEADER_BYTES)
        trunk = self._read_int(32, 4)  # the first freelist trunk page
        while trunk:
            position = self._start_of(trunk)
            leaf_count = self._read_int(position + 4, 4)
            self._add("file", "freelist", position, 8 + 4 * leaf_count)
            trunk = self._read_int(position, 4)
        with closing(sqlite3.connect(path)) as database:
            roots = database.execute("SELECT name, rootpage FROM sqlite_schema").fetchall()
        for table, root in [("schema", 1), *roots]:
            self._add_page(table, root)
        used = {position for positions in self.parts.values() for position in positions}
        self.parts["file", "unused"] = [position for position in range(len(self._data)) if position not in used]

    def _start_of(self, page: int) -> int:
        return (page - 1) * self._page_bytes

    def _read_int(self, position: int, length: int) -> int:
        return int.from_bytes(self._data[position : position + length])

    def _read_varint(self, position: int) -> tuple[int, int]:
        """Return the value and encoded length of the varint at ``position``."""
        value = self._data[position] & 0x7F
        length = 1
        while self._data[position + length - 1] & 0x80:
            value = value << 7 | self._data[position + length] & 0x7F
            length += 1
        return value, length

    def _add(self, table: str, part: str, position: int, length: int) -> int:
        """Assign a byte range to ``part`` and return the position that follows it."""
        self.parts[table, part] += range(position, position + length)
        return position + length

    def _add_page(self, table: str, page: int) -> None:
        header = FILE_HEADER_BYTES if page == 1 else self._start_of(page)
        kind = self._data[header]
        is_interior = kind in (INDEX_INTERIOR, TABLE_INTERIOR)
        position = self._add(table, "page header", header, 8)
        if is_interior:
            position = self._add_child(table, position)
        cell_count = self._read_int(header + 3, 2)
        for _ in range(cell_count):
            cell = self._start_of(page) + self._read_int(position, 2)
            position = self._add(table, "cell pointer", position, 2)
            if is_interior:
                cell = self._add_child(table, cell)
            if kind == TABLE_INTERIOR:
                _, key_bytes = self._read_varint(cell)
                self._add(table, "interior key", cell, key_bytes)
            else:
                self._add_row(table, cell, has_rowid=kind == TABLE_LEAF)

    def _add_child(self, table: str, position: int) -> int:
        self._add_page(table, self._read_int(position, 4))
        return self._add(table, "child pointer", position, 4)

    def _add_row(self, table: str, position: int, *, has_rowid: bool) -> None:
        size, length = self._read_varint(position)
        position = self._add(table, "record header", position, length)
        if has_rowid:
            _, rowid_bytes = self._read_varint(position)
            position = self._add(table, "rowid", position, rowid_bytes)
        header_bytes, _ = self._read_varint(position)
        local_bytes = self._local_bytes(size, has_rowid=has_rowid)
        position = self._add(table, "record header", position, header_bytes)
        position = self._add(table, "value", position, local_bytes - header_bytes)
        overflow_capacity = self._page_bytes - 4  # each overflow page starts with a pointer to the next
        for remaining in range(size - local_bytes, 0, -overflow_capacity):
            self._add(table, "overflow pointer", position, 4)
            position = self._start_of(self._read_int(position, 4))
            self._add(table, "value", position + 4, min(remaining, overflow_capacity))

    def _local_bytes(self, size: int, *, has_rowid: bool) -> int:
        """Return how many bytes of a record are stored on the b-tree page itself (file format, section 1.6)."""
        max_local = self._page_bytes - 35 if has_rowid else (self._page_bytes - 12) * 64 // 255 - 23
        if size <= max_local:
            return size
        min_local = (self._page_bytes - 12) * 32 // 255 - 23
        local_bytes = min_local + (size - min_local) % (self._page_bytes - 4)
        return local_bytes if local_bytes <= max_local else min_local
