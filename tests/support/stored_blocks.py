"""Inspect, corrupt and edit the records in a log database.

Records are stored in compressed blocks, so tests cannot find them by searching the file's raw bytes.
"""

from __future__ import annotations

import sqlite3
import zlib
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

from replicad.log.block import Block
from replicad.storage.sqlite.blocks import decode_row, encode_row
from tests.support.waiting import PATIENCE_S


def execute(file: Path, statement: str, *values: object) -> list[Any]:
    """Run an SQL statement and return its rows, even while the node is running. Writes must affect at least one row."""
    with closing(sqlite3.connect(file, timeout=PATIENCE_S)) as database, database:
        database.execute("PRAGMA secure_delete = ON")  # or the old row would remain, and look like a failed erasure
        cursor = database.execute(statement, values)
        rows = cursor.fetchall()
        assert cursor.rowcount != 0, statement
    return rows


def stored_row(file: Path, offset: int) -> tuple[int, bytes]:
    """Return the first offset and the data of the block that contains this offset."""
    query = "SELECT first_offset, data FROM blocks WHERE first_offset <= ? ORDER BY first_offset DESC LIMIT 1"
    [(first_offset, data)] = execute(file, query, offset)
    return first_offset, data


def stored_block(file: Path, offset: int) -> Block:
    """Return the intact block that contains this offset."""
    return decode_row(*stored_row(file, offset)).decode()


def write_block(file: Path, block: Block) -> None:
    """Add or replace a block, with a valid checksum."""
    execute(file, "INSERT OR REPLACE INTO blocks VALUES (?, ?)", block.first_offset, encode_row(block))


def with_checksum(first_offset: int, rest: bytes) -> bytes:
    """Return row data consisting of a valid checksum followed by the arbitrary bytes ``rest``."""
    return zlib.crc32(first_offset.to_bytes(8) + rest).to_bytes(4) + rest


def corrupt_block(file: Path, offset: int) -> int:
    """Flip a bit in the block that contains ``offset`` and return its first offset. A second call restores the bit."""
    first_offset, data = stored_row(file, offset)
    flipped = bytearray(data)
    flipped[len(data) // 2] ^= 0x10
    execute(file, "UPDATE blocks SET data = ? WHERE first_offset = ?", flipped, first_offset)
    return first_offset


def edit_record(file: Path, offset: int, **values: Any) -> None:
    """Forge a record and fix up the checksum. Keywords name the columns of Block, as in ``payloads=b"x"``."""
    block = stored_block(file, offset)
    columns: dict[str, Any] = {name: list(getattr(block, name)) for name in values}
    for name, value in values.items():
        columns[name][offset - block.first_offset] = value
    write_block(file, replace(block, **columns))


def stored_bytes(data_dir: Path) -> bytes:
    """Return the bytes of the log's files, followed by the decompressed blocks."""
    files = [path.read_bytes() for path in sorted(data_dir.iterdir()) if path.is_file()]
    rows = execute(data_dir / "log.db", "SELECT first_offset, data FROM blocks")
    return b"".join([*files, *(decode_row(*row).content for row in rows)])
