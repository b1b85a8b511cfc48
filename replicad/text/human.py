"""Human-readable formatting shared by the operator tools."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from replicad.text.json_text import time_text
from replicad.text.visible import is_visible, shapes_neighbours

if TYPE_CHECKING:
    from replicad.log.erasure import Erasure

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


def cosigners_text(cosigners: Mapping[str, int], nodes: int) -> str:
    """Describe a checkpoint's cosigners, for example "2 of 3 nodes (node-1, node-2)".

    Args:
        cosigners: Cosignature timestamps, keyed by node name.
        nodes: The number of nodes in the policy.
    """
    if not cosigners:
        return "no node; the policy requires only the log's signature"
    names = escape_text(", ".join(cosigners))
    return f"{len(cosigners)} of {count_text(nodes, 'node')} ({names})"


def cosigners_fields(cosigners: Mapping[str, int]) -> dict[str, str]:
    """Convert each node's cosignature time from a Unix timestamp to a string for JSON output."""
    return {node: second_text(time_s) for node, time_s in cosigners.items()}


def erasure_text(erasure: Erasure) -> str:
    """Describe an erasure record in one line."""
    order = erasure.order
    return (
        f"erasure {erasure.number} at offset {erasure.offset}, {second_text(erasure.time_ms // 1000)}: "
        f"{count_text(len(order.offsets), 'record')}, requested by {escape_text(order.by)}: {escape_text(order.reason)}"
    )


def erasure_fields(erasure: Erasure) -> dict[str, object]:
    """Return the JSON equivalent of :func:`erasure_text`."""
    order = erasure.order
    place = {"number": erasure.number, "offset": erasure.offset, "time": second_text(erasure.time_ms // 1000)}
    return place | {"records": len(order.offsets), "by": order.by, "reason": order.reason}
