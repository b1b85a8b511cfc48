"""The node's own state: the one row of the table ``state``, and the stamps and the base in the table ``meta``.

No signature covers them, and other nodes have no copy of the state. So each has a checksum.

The *promise* is the highest epoch that the node has accepted, with the master of that epoch. The *base* stands for the
records that retention has dropped (:mod:`replicad.log.base`).

The *commit size* is the number of records that a majority is known to have. The *begin* is the oldest offset that
retention has kept. A *retain record* is the record in the log that allows nodes to drop the records below an offset.
The *edge* of a Merkle tree is its rightmost hashes, which are enough to append to it.
"""

from __future__ import annotations

import base64
import json
import sqlite3
import zlib
from dataclasses import asdict
from functools import lru_cache
from typing import NamedTuple

from replicad.errors import CorruptionError, PromiseLostError
from replicad.log.base import Base, check_kept, parse_retention_record, start_offset_of
from replicad.log.limits import MAX_INT64
from replicad.log.state import NEW_MEMBER, NO_STAMPS, Membership, Stamps
from replicad.storage.sqlite.schema import BASE_KEY, NO_BASE, STAMPS_KEY, check_types

_COLUMN_TYPES = (int, str, int, int, int, int, int, str)  # of the columns between `one` and `checksum`


class StoredState(NamedTuple):
    """The row of the table ``state``. :class:`replicad.log.state.StoreState` describes the fields."""

    promised_epoch: int
    promised_to: str
    commit_size: int
    membership: Membership
    size: int  # stored here too, so that the loss of the last batches does not look like a shorter log
    greatest_id: str
    intact: bool = True  # False if it was read with a wrong checksum


#: The state in a new data directory.
NEW_STATE = StoredState(promised_epoch=0, promised_to="", commit_size=0, membership=NEW_MEMBER, size=0, greatest_id="")


def _columns(state: StoredState) -> tuple[int | str, ...]:
    """Return the columns that the checksum covers, in the order of the table."""
    membership = state.membership
    return (
        state.promised_epoch,
        state.promised_to,
        state.commit_size,
        membership.log_id,
        int(membership.partial),
        int(membership.bootstrap),
        state.size,
        state.greatest_id,
    )


def _checksum(columns: tuple[int | str, ...]) -> int:
    return zlib.crc32("\n".join(map(str, columns)).encode())


def state_checksum(state: StoredState) -> int:
    """Return the checksum of the state's row: a CRC-32 of its columns as lines of text."""
    return _checksum(_columns(state))


def write_state(connection: sqlite3.Connection, state: StoredState) -> None:
    """Replace the state, with a valid checksum."""
    values = (*_columns(state), state_checksum(state))
    connection.execute("INSERT OR REPLACE INTO state VALUES (1, ?, ?, ?, ?, ?, ?, ?, ?, ?)", values)


def stored_state(connection: sqlite3.Connection) -> StoredState:
    """Read the state, even if its checksum is wrong. Raises CorruptionError if there is none, or its types are wrong."""
    try:
        rows = connection.execute("SELECT * FROM state").fetchall()
    except sqlite3.OperationalError as exc:
        if getattr(exc, "sqlite_errorcode", None) is not None:
            raise
        # An error without a code is from Python's module: a text is not UTF-8.
        raise CorruptionError("the table state has a text that is not UTF-8: the file is damaged") from exc
    if len(rows) != 1:
        raise CorruptionError(f"the table state has {len(rows)} rows, expected one: the file is damaged")
    [row] = rows
    columns = check_types(row[1:-1], _COLUMN_TYPES, "state")
    checksum = row[-1]
    epoch, master, commit_size, log_id, partial, bootstrap, size, greatest_id = columns
    membership = Membership(log_id, partial=bool(partial), bootstrap=bool(bootstrap))
    return StoredState(epoch, master, commit_size, membership, size, greatest_id, intact=checksum == _checksum(columns))


def intact_state(connection: sqlite3.Connection) -> StoredState:
    """Read the state. Raises PromiseLostError if it is damaged."""
    try:
        state = stored_state(connection)
    except CorruptionError as exc:
        raise PromiseLostError(str(exc)) from exc
    if not state.intact:
        raise PromiseLostError("the stored promise of this node is damaged: its checksum is wrong")
    return state


def write_stamps(connection: sqlite3.Connection, stamps: Stamps) -> None:
    """Store the stamps as one line: a CRC-32, then JSON."""
    text = json.dumps(asdict(stamps), separators=(",", ":"))
    line = f"{zlib.crc32(text.encode()):08x} {text}"
    connection.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (STAMPS_KEY, line))


def stored_stamps(connection: sqlite3.Connection) -> Stamps:
    """Read the stamps. Damaged ones count as missing: the node writes new ones within seconds."""
    row = connection.execute("SELECT CAST(value AS BLOB) FROM meta WHERE key = ?", (STAMPS_KEY,)).fetchone()
    if row is None:
        return NO_STAMPS
    checksum, _, text = (row[0] or b"").partition(b" ")
    if checksum != b"%08x" % zlib.crc32(text):
        return NO_STAMPS
    try:
        stamps = Stamps(**json.loads(text))
    except (ValueError, TypeError, RecursionError):
        return NO_STAMPS
    return stamps if _are_valid(stamps) else NO_STAMPS


def _are_valid(stamps: Stamps) -> bool:
    """Return whether stamps from JSON have the right types, and fit into a ping and a status."""
    if (type(stamps.heard), type(stamps.excused), type(stamps.rollback)) != (dict, dict, str):
        return False
    numbers = [stamps.own, stamps.log_id, *stamps.heard.values(), *stamps.excused.values()]
    return stamps.rollback.isprintable() and all(type(number) is int and 0 <= number <= MAX_INT64 for number in numbers)


def write_base(connection: sqlite3.Connection, base: Base) -> None:
    """Store the base as one line: a CRC-32, then the retain record's payload and each level of the edge in base64."""
    text = b" ".join(base64.b64encode(part) for part in (base.retain.encode(), *base.edge))
    connection.execute(
        "INSERT OR REPLACE INTO meta VALUES (?, ?)", (BASE_KEY, f"{zlib.crc32(text):08x} {text.decode()}")
    )


@lru_cache(2)  # every read of the log needs the base, which seldom changes
def parse_base(stored: bytes) -> Base:
    """Parse what :func:`write_base` has stored. Raises CorruptionError."""
    checksum, _, text = stored.partition(b" ")
    try:
        if checksum != b"%08x" % zlib.crc32(text):
            raise ValueError("its checksum is wrong")
        retain, *edge = map(base64.b64decode, text.split(b" "))
        base = Base(parse_retention_record(retain), tuple(edge))
        base.tree()  # checks the lengths of the edge
    except ValueError as exc:
        raise CorruptionError(f"the base, which says where the log begins, is damaged: {exc}") from exc
    return base


def stored_base(connection: sqlite3.Connection) -> Base | None:
    """Read the base, if there is one. Raises CorruptionError."""
    # As a blob, because a damaged text may not be UTF-8.
    row = connection.execute("SELECT CAST(value AS BLOB) FROM meta WHERE key = ?", (BASE_KEY,)).fetchone()
    if row is None:
        raise CorruptionError("the base, which says where the log begins, is missing")
    if row[0] == NO_BASE.encode():
        return None
    return parse_base(row[0] or b"")


def stored_start_offset(connection: sqlite3.Connection) -> int:
    """Return the oldest offset that is kept. Raises CorruptionError."""
    return start_offset_of(stored_base(connection))


def base_unless_expired(connection: sqlite3.Connection, *, needed_offset: int) -> Base | None:
    """Like :func:`stored_base`, but raise OffsetExpired if the record at ``needed_offset`` was dropped."""
    base = stored_base(connection)
    check_kept(needed_offset, start_offset_of(base))
    return base
