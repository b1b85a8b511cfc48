"""Inspect, damage and edit the records in a log's file. They are compressed, so a search of its bytes finds nothing."""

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
    """Run one statement, also while a node runs, and return its rows. A change must concern at least one row."""
    with closing(sqlite3.connect(file, timeout=PATIENCE_S)) as database, database:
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
    """Return the data of a row in which any bytes follow a valid checksum."""
    return zlib.crc32(first_offset.to_bytes(8) + rest).to_bytes(4) + rest


def damage_block(file: Path, offset: int) -> int:
    """Flip a bit in the block with this offset, as a disk would, and return its first offset. Twice undoes it."""
    first_offset, data = stored_row(file, offset)
    flipped = bytearray(data)
    flipped[len(data) // 2] ^= 0x10
    execute(file, "UPDATE blocks SET data = ? WHERE first_offset = ?", flipped, first_offset)
    return first_offset


def edit_record(file: Path, offset: int, **values: Any) -> None:
    """Change a record and correct the checksum, as a forger would. The names are Block's lists: ``payloads=b"x"``."""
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
