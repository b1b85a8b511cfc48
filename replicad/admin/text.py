"""Values as text for people, in the same words in all of the operator's tools."""

from __future__ import annotations

import unicodedata
from collections.abc import Mapping

from replicad.wire.json_text import time_text
from replicad.wire.visible import is_visible

_JOINERS = "\u200c\u200d"
_EMOJI_SELECTOR = "\ufe0f"
_FIRST_JOINING = "\u0600"  # Arabic begins here. The scripts before it, such as Latin and Cyrillic, need no joiners
_SHORT_ESCAPES = {"\n": "\\n", "\r": "\\r", "\t": "\\t", "\\": "\\\\"}


def count_text(count: int, what: str) -> str:
    """Return a count with its noun, which is given in the singular."""
    return f"1 {what}" if count == 1 else f"{count} {what}s"


def escape_payload(payload: bytes) -> str:
    """Return the payload as one line of printable text, from which bash's ``printf %b`` restores the bytes.

    Bytes that are not UTF-8 and characters that are not visible, such as terminal escape sequences, become
    ``\\xHH``, ``\\n``, ``\\r`` or ``\\t``. A backslash is doubled.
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
    if is_visible(character) or _shapes_neighbours(text, index):
        return character
    return "".join([f"\\x{byte:02x}" for byte in character.encode(errors="surrogateescape")])


def _shapes_neighbours(text: str, index: int) -> bool:
    """Return whether this invisible character is in a place where a script or an emoji may need it."""
    if index == 0 or text[index - 1] < _FIRST_JOINING:
        return False
    if text[index] == _EMOJI_SELECTOR:
        return unicodedata.category(text[index - 1]).startswith("S")  # a symbol
    following = text[index + 1 : index + 2]
    return text[index] in _JOINERS and following >= _FIRST_JOINING


def second_text(time_s: int) -> str:
    """Return seconds since 1970 as ISO 8601 in UTC."""
    return time_text(time_s * 1000).replace(".000Z", "Z")


def cosigners_text(cosigners: Mapping[str, int], nodes: int) -> str:
    """Return who has cosigned a checkpoint: "2 of 3 nodes (node-1, node-2)".

    Args:
        cosigners: The time of each cosignature, by the name of its node.
        nodes: The number of nodes in the policy.
    """
    if not cosigners:
        return "no node; the policy requires only the log's signature"
    names = escape_text(", ".join(cosigners))
    return f"{len(cosigners)} of {count_text(nodes, 'node')} ({names})"


def cosigners_fields(cosigners: Mapping[str, int]) -> dict[str, str]:
    """Return the time of each node's cosignature as text, for JSON. The argument has seconds since 1970."""
    return {node: second_text(time_s) for node, time_s in cosigners.items()}
