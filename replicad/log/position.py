"""Position records: the state of named consumers, in the log itself (docs/understand/formats.md).

The records of a name are numbered, and the number is part of the id. The log has each id only once, so a post of the
next number is a compare-and-set.
"""

from __future__ import annotations

import json
import re
from typing import NamedTuple

from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_HEADER_PREFIX, RESERVED_ID_PREFIX, TYPE_HEADER, Messages, encode_headers

POSITION_PREFIX = f"{RESERVED_ID_PREFIX}consumer:"
CONSUMER_HEADER = f"{RESERVED_HEADER_PREFIX}consumer"
NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,63}")

ADD, COMMIT, RESET, CHANGE, REMOVE = "add", "commit", "reset", "change", "remove"


class Position(NamedTuple):
    """The whole state of a consumer. Consumer in proto/replicad/v1/log.proto describes the fields."""

    name: str
    number: int  # from 1
    action: str
    origin: str
    position: int
    owner: str
    warn_after_ms: int
    note: str = ""

    def message(self) -> Messages:
        """Return the message of its record."""
        payload = json.dumps(dict(zip(self._fields[2:], self[2:], strict=True)), separators=(",", ":")).encode()
        headers = encode_headers({TYPE_HEADER: "consumer", CONSUMER_HEADER: self.name})
        return Messages([position_id(self.name, self.number)], [payload], [headers], len(payload) + len(headers))


def position_id(name: str, number: int) -> str:
    """Return the id of a position record. The ids of one name sort by their numbers."""
    return f"{POSITION_PREFIX}{name}:{number:020}"


def parse_position(record_id: str, payload: bytes) -> Position:
    """Parse a position record. Fields of later releases are ignored. Raises ValueError."""
    name, _, number = record_id.removeprefix(POSITION_PREFIX).partition(":")
    try:
        fields = json.loads(payload)
        found = Position(name, int(number), *(fields[key] for key in Position._fields[2:]))
    except (TypeError, KeyError, RecursionError) as exc:
        raise ValueError(f"{record_id} is not a position record") from exc
    has_types = tuple(map(type, found)) == (str, int, str, str, int, str, int, str)
    if not has_types or not all(0 <= each <= MAX_INT64 for each in found if isinstance(each, int)):
        raise ValueError(f"{record_id} has an invalid field")
    return found
