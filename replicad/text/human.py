"""Human-readable formatting shared by the operator tools."""

from __future__ import annotations

from replicad.text.json_text import time_text
from replicad.text.visible import is_visible, shapes_neighbours

_SHORT_ESCAPES = {"\n": "\\n", "\r": "\\r", "\t": "\\t", "\\": "\\\\"}


def count_text(count: int, what: str) -> str:
    """Format a count followed by the noun ``what``, pluralized if necessary."""
    return f"1 {what}" if count == 1 else f"{count} {what}s"


def escape_payload(payload: bytes) -> str:
    """Escape a payload as one printable line that bash's ``printf %b`` converts back to the original bytes.

    Invalid UTF-8 and invisible characters, such as terminal escape sequences, become ``\\xHH``, ``\\n``, ``\\r`` or
    ``\\t``. Backslashes are doubled.
    """
    return escape_text(payload.decode(errors="surrogateescape"))


def escape_text(text: str) -> str:
    """Escape text as :func:`escape_payload` does."""
    if is_visible(text) and "\\" not in text:
        return text
    return "".join([_escape_at(text, index) for index in range(len(text))])


def _escape_at(text: str, index: int) -> str:
    character = text[index]
    short = _SHORT_ESCAPES.get(character)
    if short is not None:
        return short
    if is_visible(character) or shapes_neighbours(text, index):
        return character
    return "".join([f"\\x{byte:02x}" for byte in character.encode(errors="surrogateescape")])


def second_text(time_s: int) -> str:
    """Format a Unix timestamp as ISO 8601 in UTC."""
    return time_text(time_s * 1000).replace(".000Z", "Z")
