"""Format values as JSON for ``replicad-cli`` and the gateway."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache

#: The encoder for results and errors. Its output is pure ASCII, so it displays in any locale and terminal.
to_json = json.JSONEncoder(separators=(",", ":")).encode

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@lru_cache(maxsize=16)  # all records in a batch share a timestamp
def time_text(time_ms: int, zone: tzinfo | None = None) -> str:
    """Format Unix milliseconds in ISO 8601 with millisecond precision, in UTC or with the zone's offset."""
    try:
        moment = _EPOCH + timedelta(milliseconds=time_ms)
        if zone:
            return moment.astimezone(zone).isoformat(timespec="milliseconds")
    except OverflowError:  # after the year 9999: the clock was wrong, but the record can still be shown
        return f"{time_ms}ms"
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{time_ms % 1000:03}Z"
