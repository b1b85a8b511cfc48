"""The JSON encoding of payloads.

Equal values must produce identical bytes in every process, because a retried post would otherwise conflict with the
stored record. Keys are therefore sorted, and nothing depends on the time zone or the decimal context.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import UTC, datetime
from decimal import Context, Decimal
from uuid import UUID

from replicad.errors import BadRequest

_DECIMAL_CONTEXT = Context(capitals=1)


def _as_string(value: object) -> str:
    """Convert a value for which JSON has no type. Raises TypeError, ValueError or OverflowError."""
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise ValueError(f"{value} has no time zone; use datetime.now(UTC), or add one with replace(tzinfo=...)")
        return value.astimezone(UTC).isoformat()
    if isinstance(value, Decimal):
        if not value.is_finite():
            raise ValueError(f"{value} is not a finite number; use None or a str")
        return _DECIMAL_CONTEXT.to_sci_string(value)  # most readers would round a JSON number
    if isinstance(value, UUID):
        return str(value)
    raise TypeError(f"the type {type(value).__name__} is not supported; convert the value to a JSON type, such as str")


_encode = json.JSONEncoder(
    sort_keys=True, separators=(",", ":"), ensure_ascii=False, allow_nan=False, default=_as_string
).encode
_ENCODING_ERRORS = (TypeError, ValueError, OverflowError, RecursionError)


def json_bytes(fields: Mapping[str, object], *, argument: str) -> bytes:
    """Encode a mapping as a JSON object. Raises BadRequest, which names the ``argument`` and the invalid key."""
    try:
        return _encode(dict(fields)).encode()
    except _ENCODING_ERRORS as exc:
        # The encoder does not report where it failed.
        for key, value in fields.items():
            try:
                _encode(value).encode()
            except _ENCODING_ERRORS as value_exc:
                raise BadRequest(f"{argument}[{key!r:.100}] can't be encoded as JSON: {value_exc}") from value_exc
        raise BadRequest(f"{argument} can't be encoded as JSON: {exc}; use Unicode strings as keys") from exc
