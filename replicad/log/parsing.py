"""Parse untrusted protobuf messages.

To bound the cost of parsing, the fields of a large request are counted first by walking the encoding: each field is a
tag (its number and wire type) followed by a value. See https://protobuf.dev/programming-guides/encoding/.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, TypeVar

from google.protobuf.message import DecodeError, Message

from replicad.errors import BadRequest, PeerError, TooLarge

M = TypeVar("M", bound=Message)

# The wire type is in the lowest three bits of a tag.
_WIRE_TYPE_MASK = 0b111
_VARINT = 0
_FIXED_64 = 1
_LENGTH_DELIMITED = 2
_START_GROUP = 3
_END_GROUP = 4
_FIXED_32 = 5
_FIXED_BYTES = {_FIXED_64: 8, _START_GROUP: 0, _END_GROUP: 0, _FIXED_32: 4}  # the size of a value
_FIELD_NUMBER_MASK = (1 << 29) - 1  # some parsers ignore the higher bits of a tag

REQUEST_FIELDS = 256  # of a request that is not a frame; each of its 64 headers has three
SMALL_BYTES = 2048  # so few bytes are parsed quickly, whatever they are


class ParseError(ValueError):
    """The bytes are not a valid encoding of the expected message."""


def parse(kind: type[M], data: bytes) -> M:
    """Parse ``data`` as a message of type ``kind``. Raises ParseError."""
    try:
        return kind.FromString(data)
    except (DecodeError, ValueError) as exc:  # ValueError: text that is not UTF-8, in the pure Python runtime
        raise ParseError(f"{len(data)} bytes are not a valid {kind.DESCRIPTOR.name} message") from exc


def parse_peer(kind: type[M], data: bytes) -> M:
    """Parse a message from a peer. Raises PeerError("malformed")."""
    try:
        return parse(kind, data)
    except ParseError as exc:
        raise malformed(str(exc)) from exc


def parse_request(kind: type[M], data: bytes, *, fields: int = REQUEST_FIELDS, small_bytes: int = SMALL_BYTES) -> M:
    """Parse a client's request. Raises BadRequest, or TooLarge if it has more than ``fields`` fields at all depths.

    The cost of parsing depends on the number of fields, and millions fit into a request. So they are counted first,
    unless the request has at most ``small_bytes``.
    """
    try:
        if len(data) > small_bytes and _fields_left(kind.DESCRIPTOR, memoryview(data), fields) < 0:
            raise TooLarge(f"the {kind.DESCRIPTOR.name} has more than {fields} fields; send fewer messages or headers")
        return parse(kind, data)
    except ParseError as exc:
        raise BadRequest(f"{exc}; see {kind.DESCRIPTOR.file.name}") from exc


def _fields_left(kind: Any, data: memoryview, left: int) -> int:
    """Subtract the number of a message's fields, nested ones too, from ``left``, and return the rest.

    ``kind`` is the message's descriptor. The count stops once the rest is negative. Raises ParseError.
    """
    known = kind.fields_by_number
    for number, content in fields_in(data, kind.name):
        left -= 1
        if content and (field := known.get(number)) is not None and field.message_type is not None:
            left = _fields_left(field.message_type, content, left)
        if left < 0:
            break
    return left


def fields_in(data: memoryview, name: str) -> Iterator[tuple[int, memoryview | None]]:
    """Yield the number of each field of the message ``name``, and its content if it has a length. Raises ParseError."""
    at = 0
    try:
        while at < len(data):
            tag, at = varint_at(data, at)
            wire_type = tag & _WIRE_TYPE_MASK
            content = None
            if wire_type == _LENGTH_DELIMITED:
                length, at = varint_at(data, at)
                content = data[at : at + length]
                at += length
            elif wire_type == _VARINT:
                _, at = varint_at(data, at)
            else:
                at += _FIXED_BYTES[wire_type]
            if at > len(data):
                raise IndexError(at)
            yield (tag >> 3) & _FIELD_NUMBER_MASK, content
    except LookupError as exc:  # the data ends within a field, or a wire type is unknown
        raise ParseError(f"{len(data)} bytes are not a valid {name} message") from exc


def varint_at(data: bytes | memoryview, at: int) -> tuple[int, int]:
    """Return the integer that begins at index ``at``, and the index after it. Raises IndexError."""
    value = 0
    shift = 0
    while (byte := data[at]) & 0x80:  # each byte has 7 bits, the lowest first; its top bit says that more follow
        value |= (byte & 0x7F) << shift
        shift += 7
        at += 1
        if shift >= 64:
            raise IndexError(at)
    return value | byte << shift, at + 1


def malformed(text: str) -> PeerError:
    """Return the error for a message that parses but has invalid content."""
    return PeerError("malformed", text)
