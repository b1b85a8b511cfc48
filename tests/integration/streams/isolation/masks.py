"""Hide what differs between any two clusters: times, hashes, keys and signatures. All else is compared."""

from __future__ import annotations

import re
from typing import Any

from replicad.log.receipt import FIRST_LINE, parse_receipt
from replicad.log.record import parse_leaf

#: Fields of messages and of JSON, and HTTP headers. Only their values are hidden.
_FIELDS = frozenset({"time", "Date", "root", "key_id", "public_keys", "consistency_proof"})
#: These are left out, because a message has no field whose value happens to be 0.
_MEASUREMENTS = frozenset({"lag_ms", "uptime_ms", "heard_ms", "scrubbed_ms", "rss_bytes", "Content-Length"})
#: Parts of the formats that are text.
_PARTS = {
    "hash": re.compile(r"^[\w+/]{43}=$", re.M),
    "signature": re.compile(r"(?<= )[\w+/]{90,}=*$", re.M),
    "key": re.compile(r"\+[0-9a-f]{8}\+[\w+/]{44}$", re.M),
    "time in CSV": re.compile(r'(?<=\d,)"?[-\d]{10}T[:.\d]{12}Z'),
}


def masked(value: Any) -> Any:
    """Return a decoded answer without what must differ."""
    if isinstance(value, list):
        return list(map(masked, value))
    if isinstance(value, str):
        return _masked_text(value)
    if not isinstance(value, dict):
        return value
    fields = {}
    for name, field in value.items():
        is_clock = name == "time_ms" and "node" in value  # in a count, it is the start of a bucket
        if name in _FIELDS or is_clock:
            fields[name] = f"<{name}>"
        elif name not in _MEASUREMENTS:
            fields[name] = masked(field)
    return fields


def _masked_text(text: str) -> str:
    if "\n" not in text:
        return text
    if text.startswith(FIRST_LINE):  # the rest of a receipt's leaf is its time, and salted hashes
        leaf = parse_leaf(parse_receipt(text).leaf)
        text = re.sub("^extra .*", f"extra {leaf.id} {leaf.author}", text, flags=re.M)
    for name, pattern in _PARTS.items():
        text = pattern.sub(f"<{name}>", text)
    return text
