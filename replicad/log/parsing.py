"""Parse untrusted protobuf messages.

To bound parsing cost, we first count the fields in a large request by walking its wire encoding, in which each field is
a tag (field number and wire type) followed by a value. See https://protobuf.dev/programming-guides/encoding/.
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
_FIXED_BYTES = {_FIXED_64: 8, _START_GROUP: 0, _END_GROUP: 0, _FIXED_32: 4}  # value size by wire type
_FIELD_NUMBER_MASK = (1 << 29) - 1  # some parsers ignore the higher bits of a tag

REQUEST_FIELDS = 256  # field limit for requests other than frames; each of up to 64 headers counts as three
SMALL_BYTES = 2048  # requests up to this size are cheap to parse regardless of content


class ParseError(ValueError):
    """The bytes are not a valid encoding of the expected message."""


def parse(kind: type[M], data: bytes) -> M:
    """Parse ``data`` as a message of type ``kind``. Raises ParseError."""
    try:
        return kind.FromString(data)
    except (DecodeError, ValueError) as exc:  # the pure Python runtime raises ValueError for invalid UTF-8
        raise ParseError(f"the data ({len(data)} bytes) is not a valid {kind.DESCRIPTOR.name} message") from exc


def parse_peer(kind: type[M], data: bytes) -> M:
    """Parse a message from a peer. Raises PeerError("malformed")."""
    try:
        return parse(kind, data)
    except ParseError as exc:
        raise malformed(str(exc)) from exc


def parse_request(kind: type[M], data: bytes, *, fields: int = REQUEST_FIELDS, small_bytes: int = SMALL_BYTES) -> M:
    """Parse a client request.

    A request can contain millions of protobuf fields, which would be expensive to parse. If it is larger than
    ``small_bytes``, its fields are therefore counted first.

    Raises:
        TooLarge: The field count, including nested fields, exceeds the ``fields`` limit.
        BadRequest: The request is malformed.
    """
    try:
        if len(data) > small_bytes and _fields_left(kind.DESCRIPTOR, memoryview(data), fields) < 0:
            raise TooLarge(f"the {kind.DESCRIPTOR.name} has more than {fields} fields; send fewer messages or headers")
        return parse(kind, data)
    except ParseError as exc:
        raise BadRequest(f"{exc}; see {kind.DESCRIPTOR.file.name}") from exc


def _fields_left(kind: Any, data: memoryview, left: int) -> int:
    """Subtract the number of fields in a message, including nested ones, from ``left`` and return the result.

    ``kind`` is the message descriptor. Counting stops as soon as the result is negative. Raises ParseError.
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
    """Yield (field number, content) for each field. The content is None unless the field is length-delimited.

    Raises ParseError, using ``name`` as the message type in the error text.
    """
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
    except LookupError as exc:  # truncated field or unknown wire type
        raise ParseError(f"the data ({len(data)} bytes) is not a valid {name} message") from exc


def varint_at(data: bytes | memoryview, at: int) -> tuple[int, int]:
    """Decode the varint at index ``at`` and return its value and the next index. Raises IndexError."""
    value = 0
    shift = 0
    while (byte := data[at]) & 0x80:  # 7 bits per byte, least significant first; 0x80 is the continuation bit
        value |= (byte & 0x7F) << shift
        shift += 7
        at += 1
        if shift >= 64:
            raise IndexError(at)
    return value | byte << shift, at + 1


def malformed(text: str) -> PeerError:
    """Return the error for a message that parses but has invalid content."""
    return PeerError("malformed", text)
