"""Position records, which store consumer state in the log itself (docs/internals/formats.md).

The ID of a position record contains a per-consumer sequence number. Because IDs are unique, posting a record with the
next number acts as a compare-and-set: if two processes read state 7 and both post state 8, only the first succeeds.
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
DEFAULT_ARCHIVER = "archive"  # the consumer that replicad-archive uses by default
NOTE_CHARS = 512  # maximum length of the `note` and `fault` fields

# Actions that produce a new state.
ADD = "add"
COMMIT = "commit"  # the consumer has processed records
RESET = "reset"  # the consumer was moved to a different position
CHANGE = "change"  # something other than the position changed
REMOVE = "remove"

#: Payload fields and their types.
_REQUIRED = {"action": str, "origin": str, "position": int, "owner": str, "warn_after_ms": int, "note": str}
_OPTIONAL = {
    "released": int,
    "released_ms": int,
    "fault": str,
    "plain": bool,
    "given_up": int,
    "limited": bool,
    "erasures_finished": int,
    "archiver": bool,
}


class Position(NamedTuple):
    """A consumer's complete state. See Consumer in proto/replicad/v1/log.proto for field descriptions."""

    name: str
    number: int  # sequence number, starting at 1
    action: str
    origin: str  # the log's origin when the position was set; changes on restore
    position: int  # the offset of the next record to process
    owner: str  # the principal that may commit
    warn_after_ms: int  # lag threshold for warnings
    note: str = ""
    released: int | None = None  # deletion is approved below this offset; None until an archiver has reported
    released_ms: int = 0  # time of the approval, by the master's clock
    fault: str = ""  # an archive fault that the archiver cannot repair
    plain: bool = False  # not an archiver, so retention follows `position` without deletion approval
    given_up: int = 0  # retention may delete records below this offset without waiting for the consumer
    limited: bool = False  # a stream-limited token advanced `position` past records that it cannot read
    erasures_finished: int = 0  # the number of erasure orders that the archiver has applied
    archiver: bool = False  # an admin has declared that the consumer is an archiver's; see `is_archiver`

    @property
    def is_archiver(self) -> bool:
        """Whether an archiver uses this consumer, or an admin has added it for one."""
        return self.released is not None or self.archiver or (self.name == DEFAULT_ARCHIVER and not self.plain)

    def moved(self, action: str, position: int, *, origin: str, note: str = "") -> Position:
        """Return a copy of the consumer's state with a new position.

        The deletion approval (``released``) is capped at the new position. If the origin changes, ``released`` is reset
        to 0, because the approval applied to a different log.
        """
        released = self.released
        if released is not None:
            released = min(released, position) if origin == self.origin else 0
        return self._replace(action=action, origin=origin, position=position, note=note, released=released)

    def message(self) -> Messages:
        """Return the message that the master posts to store this state."""
        fields = {key: getattr(self, key) for key in _REQUIRED}
        for key in _OPTIONAL:
            if getattr(self, key) != self._field_defaults[key]:
                fields[key] = getattr(self, key)
        payload = json.dumps(fields, separators=(",", ":")).encode()
        headers = encode_headers({TYPE_HEADER: "consumer", CONSUMER_HEADER: self.name})
        return Messages([position_id(self.name, self.number)], [payload], [headers], len(payload) + len(headers))


def position_id(name: str, number: int) -> str:
    """Return a position record's ID. Each consumer's IDs sort by sequence number."""
    return f"{POSITION_PREFIX}{name}:{number:020}"


def parse_position(record_id: str, payload: bytes) -> Position:
    """Parse a position record, ignoring fields added by later releases. Raises ValueError."""
    name, _, number = record_id.removeprefix(POSITION_PREFIX).partition(":")
    try:
        fields = json.loads(payload)
        known = {key: fields[key] for key in _REQUIRED}
        known |= {key: fields[key] for key in _OPTIONAL if key in fields}
        state = Position(name, int(number), **known)
    except (TypeError, KeyError, RecursionError) as exc:
        raise ValueError(f"{record_id} is not a position record") from exc
    has_types = all(type(known[key]) is kind for key, kind in (_REQUIRED | _OPTIONAL).items() if key in known)
    is_in_range = all(0 <= value <= MAX_INT64 for value in state if isinstance(value, int))
    if not (has_types and is_in_range):
        raise ValueError(f"position record {record_id} has an invalid field")
    return state
