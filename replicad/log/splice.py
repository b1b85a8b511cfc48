"""Protobuf encoding by hand, for the few messages that contain a batch's body.

A protobuf runtime copies every bytes field into its own memory and out again; one current version takes more than 1 ms
for a message of 1 MiB. Here the parts are joined once. Format: https://protobuf.dev/programming-guides/encoding/
"""

from __future__ import annotations

from collections.abc import Iterable

# Wire types. A field begins with its tag: its number, and the wire type in the lowest three bits.
_VARINT = 0
_LENGTH_DELIMITED = 2


def varint(value: int) -> bytes:
    """Encode an unsigned integer: 7 bits a byte, lowest first."""
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def field_bytes(length: int) -> int:
    """Return the encoded size of a field of ``length`` bytes, with tag and length, if its number is below 16."""
    varint_bytes = max(1, (length.bit_length() + 6) // 7)
    return 1 + varint_bytes + length


def integer_field(number: int, value: int) -> list[bytes]:
    """Encode a uint32 or uint64 field, as parts to join."""
    return [varint(number << 3 | _VARINT), varint(value)]


def bytes_field(number: int, parts: Iterable[bytes]) -> list[bytes]:
    """Encode a bytes, string or message field that contains ``parts``, as parts to join."""
    content = list(parts)
    return [varint(number << 3 | _LENGTH_DELIMITED), varint(sum(map(len, content))), *content]
