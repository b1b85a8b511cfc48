"""Mask values that always differ between clusters (times, hashes, keys, signatures), so the rest can be compared."""

from __future__ import annotations

import json
import re
from typing import Any

from replicad.log.receipt import FIRST_LINE, parse_receipt
from replicad.log.record import parse_leaf
from replicad.wire.evidence import is_evidence

#: Protobuf fields, JSON fields and HTTP headers whose values are masked. Their presence is still compared.
_FIELDS = frozenset({"time", "Date", "root", "key_id", "public_keys", "consistency_proof"})
#: These fields are removed entirely, because protobuf omits a field whose value happens to be 0.
_MEASUREMENTS = frozenset(
    {"lag_ms", "uptime_ms", "heard_ms", "scrubbed_ms", "rss_bytes", "author_cpu_seconds", "Content-Length"}
)
_YEAR_2025_MS = 1_735_689_600_000
#: Patterns to mask within text formats.
_PARTS = {
    "hash": re.compile(r"^[\w+/]{43}=$", re.M),
    "signature": re.compile(r"(?<= )[\w+/]{90,}=*$", re.M),
    "key": re.compile(r"\+[0-9a-f]{8}\+[\w+/]{44}$", re.M),
    "time in CSV": re.compile(r'(?<=\d,)"?[-\d]{10}T[:.\d]{12}Z'),
}


def masked(value: Any) -> Any:
    """Return a copy of a decoded response with cluster-specific values masked."""
    if isinstance(value, list):
        return list(map(masked, value))
    if isinstance(value, str):
        return _masked_text(value)
    if not isinstance(value, dict):
        return value
    fields: dict[str, Any] = {}
    for name, field in value.items():
        is_clock = name == "time_ms" and "node" in value  # in a count response, time_ms is a bucket's start
        if name in _FIELDS or is_clock:
            fields[name] = f"<{name}>"
        elif name == "key_times_ms":  # undated records are sorted by their arrival time
            fields[name] = [time_ms if int(time_ms) < _YEAR_2025_MS else "<time>" for time_ms in field]
        elif name in ("first_seen_ms", "last_seen_ms"):
            fields[name] = field if int(field) < _YEAR_2025_MS else "<time>"
        elif name in ("next_cursor", "Replicad-Next-Cursor") and isinstance(field, str):
            fields[name] = field.split("-")[1:-1]  # without such a time and the checksum
        elif name not in _MEASUREMENTS:
            fields[name] = masked(field)
    return fields


def _masked_text(text: str) -> str:
    if "\n" not in text:
        return text
    if is_evidence(text.encode()):
        return "\n".join(json.dumps(masked(json.loads(line))) for line in text.splitlines())
    if text.startswith(FIRST_LINE):  # keep only the leaf's ID and author; its timestamp and salted hashes differ
        leaf = parse_leaf(parse_receipt(text).leaf)
        text = re.sub("^extra .*", f"extra {leaf.id} {leaf.author}", text, flags=re.M)
    for name, pattern in _PARTS.items():
        text = pattern.sub(f"<{name}>", text)
    return text
