"""Describe the cosigners and erasures that a verification has found, as text and as JSON fields."""

from __future__ import annotations

from collections.abc import Mapping

from replicad.log.erasure import Erasure
from replicad.text.human import count_text, escape_text, second_text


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
