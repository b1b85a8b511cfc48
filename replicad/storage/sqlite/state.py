"""Node-local state: the single row in the ``state`` table, plus the rollback counters and log base in ``meta``.

These values are not signed, and the state row is not replicated, so each is protected by a checksum.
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

_COLUMN_TYPES = (int, str, int, int, int, int, int, str)  # the columns between `one` and `checksum`


class StoredState(NamedTuple):
    """The row in the ``state`` table. See :class:`replicad.log.state.StoreState` for field descriptions."""

    promised_epoch: int
    promised_to: str
    commit_size: int
    membership: Membership
    size: int  # stored redundantly so that losing the last batches is detectable
    greatest_id: str
    intact: bool = True  # False on checksum mismatch


#: The state in a new data directory.
NEW_STATE = StoredState(promised_epoch=0, promised_to="", commit_size=0, membership=NEW_MEMBER, size=0, greatest_id="")


def _columns(state: StoredState) -> tuple[int | str, ...]:
    """Return the checksummed columns in table order."""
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
    """Return the state row's checksum, a CRC-32 of its columns joined with newlines."""
    return _checksum(_columns(state))


def write_state(connection: sqlite3.Connection, state: StoredState) -> None:
    """Replace the state row and update its checksum."""
    values = (*_columns(state), state_checksum(state))
    connection.execute("INSERT OR REPLACE INTO state VALUES (1, ?, ?, ?, ?, ?, ?, ?, ?, ?)", values)


def stored_state(connection: sqlite3.Connection) -> StoredState:
    """Read the state, tolerating a checksum mismatch. Raises CorruptionError if the row is missing or malformed."""
    try:
        rows = connection.execute("SELECT * FROM state").fetchall()
    except sqlite3.OperationalError as exc:
        if getattr(exc, "sqlite_errorcode", None) is not None:
            raise
        # An error without a code comes from the sqlite3 module and indicates invalid UTF-8.
        raise CorruptionError("table `state` contains text that is not UTF-8: the file is corrupt") from exc
    if len(rows) != 1:
        raise CorruptionError(f"table `state` has {len(rows)} rows, expected one: the file is corrupt")
    [row] = rows
    columns = check_types(row[1:-1], _COLUMN_TYPES, "state")
    checksum = row[-1]
    epoch, master, commit_size, log_id, partial, bootstrap, size, greatest_id = columns
    membership = Membership(log_id, partial=bool(partial), bootstrap=bool(bootstrap))
    return StoredState(epoch, master, commit_size, membership, size, greatest_id, intact=checksum == _checksum(columns))


def intact_state(connection: sqlite3.Connection) -> StoredState:
    """Read the state. Raises PromiseLostError if it is corrupt."""
    try:
        state = stored_state(connection)
    except CorruptionError as exc:
        raise PromiseLostError(str(exc)) from exc
    if not state.intact:
        raise PromiseLostError("this node's stored promise is corrupt: checksum mismatch")
    return state


def write_stamps(connection: sqlite3.Connection, stamps: Stamps) -> None:
    """Store the rollback counters as a CRC-32 followed by JSON, on one line."""
    text = json.dumps(asdict(stamps), separators=(",", ":"))
    line = f"{zlib.crc32(text.encode()):08x} {text}"
    connection.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (STAMPS_KEY, line))


def stored_stamps(connection: sqlite3.Connection) -> Stamps:
    """Read the rollback counters. If they are corrupt, treat them as missing; they will be rewritten within seconds."""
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
    """Return whether decoded rollback counters have the right types and can be sent in ping and status messages."""
    if (type(stamps.heard), type(stamps.excused), type(stamps.rollback)) != (dict, dict, str):
        return False
    numbers = [stamps.own, stamps.log_id, *stamps.heard.values(), *stamps.excused.values()]
    return stamps.rollback.isprintable() and all(type(number) is int and 0 <= number <= MAX_INT64 for number in numbers)


def write_base(connection: sqlite3.Connection, base: Base) -> None:
    """Store the log base on one line: a CRC-32, then the retention record payload and edge tiles in base64."""
    text = b" ".join(base64.b64encode(part) for part in (base.retain.encode(), *base.edge))
    connection.execute(
        "INSERT OR REPLACE INTO meta VALUES (?, ?)", (BASE_KEY, f"{zlib.crc32(text):08x} {text.decode()}")
    )


@lru_cache(2)  # every read needs the log base, which rarely changes
def parse_base(stored: bytes) -> Base:
    """Parse the format written by :func:`write_base`. Raises CorruptionError."""
    checksum, _, text = stored.partition(b" ")
    try:
        if checksum != b"%08x" % zlib.crc32(text):
            raise ValueError("checksum mismatch")
        retain, *edge = map(base64.b64decode, text.split(b" "))
        base = Base(parse_retention_record(retain), tuple(edge))
        base.tree()  # validates the edge
    except ValueError as exc:
        raise CorruptionError(f"the log base, which stores the start offset, is corrupt: {exc}") from exc
    return base


def stored_base(connection: sqlite3.Connection) -> Base | None:
    """Read the log base, if any. Raises CorruptionError."""
    # Read as a blob because corrupt text may not be valid UTF-8.
    row = connection.execute("SELECT CAST(value AS BLOB) FROM meta WHERE key = ?", (BASE_KEY,)).fetchone()
    if row is None:
        raise CorruptionError("the log base, which stores the start offset, is missing")
    if row[0] == NO_BASE.encode():
        return None
    return parse_base(row[0] or b"")


def stored_start_offset(connection: sqlite3.Connection) -> int:
    """Read the start offset. Raises CorruptionError."""
    return start_offset_of(stored_base(connection))


def base_unless_expired(connection: sqlite3.Connection, *, needed_offset: int) -> Base | None:
    """Like :func:`stored_base`, but raise OffsetExpired if ``needed_offset`` is below the start offset."""
    base = stored_base(connection)
    check_kept(needed_offset, start_offset_of(base))
    return base
