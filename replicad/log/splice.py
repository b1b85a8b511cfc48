"""Hand-written protobuf encoding for the few messages that contain a batch body.

Protobuf runtimes copy every bytes field in and out of their own buffers. In one current runtime version, this takes
over 1 ms for a 1 MiB message. To avoid the copies, these functions return lists of byte strings that the caller joins
once. See https://protobuf.dev/programming-guides/encoding/ for the format.
"""

from __future__ import annotations

from collections.abc import Iterable

# Wire types, stored in the lowest three bits of a tag, below the field number.
_VARINT = 0
_LENGTH_DELIMITED = 2


def varint(value: int) -> bytes:
    """Encode an unsigned integer with 7 bits per byte, least significant first."""
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def field_bytes(length: int) -> int:
    """Return a bytes field's encoded size, including tag and length prefix, for field numbers below 16."""
    varint_bytes = max(1, (length.bit_length() + 6) // 7)
    return 1 + varint_bytes + length


def integer_field(number: int, value: int) -> list[bytes]:
    """Encode a uint32 or uint64 field as a list of byte strings."""
    return [varint(number << 3 | _VARINT), varint(value)]


def bytes_field(number: int, parts: Iterable[bytes]) -> list[bytes]:
    """Encode a bytes, string or message field containing ``parts`` as a list of byte strings."""
    content = list(parts)
    return [varint(number << 3 | _LENGTH_DELIMITED), varint(sum(map(len, content))), *content]
