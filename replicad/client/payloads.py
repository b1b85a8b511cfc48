"""The encoding of Python values in payloads and IDs.

Equal values must produce identical bytes in every process, because a retried post would otherwise conflict with the
stored record. Keys are therefore sorted, and nothing depends on the time zone or the decimal context. For the same
reason, a later release must not change the bytes for a value, so a Decimal in a payload keeps its trailing zeros.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping, Set
from datetime import UTC, date, datetime, time, timedelta
from decimal import MAX_PREC, Context, Decimal
from enum import Enum
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from pathlib import PurePath
from uuid import UUID

from replicad.errors import BadRequest

_DECIMAL_CONTEXT = Context(prec=MAX_PREC, capitals=1)
_MAX_ID_DIGITS = 128  # no ID is longer, and 1E+999999999 must not be written out


def _converted(value: object) -> object:
    """Convert a value for which JSON has no type. Raises TypeError, ValueError or OverflowError."""
    if isinstance(value, date | time | timedelta):
        return _iso_text(value)
    if isinstance(value, Decimal):
        if not value.is_finite():
            raise ValueError(f"{value} is not a finite number; use None or a str")
        return _DECIMAL_CONTEXT.to_sci_string(value)  # most readers would round a JSON number
    if isinstance(value, UUID | PurePath | IPv4Address | IPv6Address | IPv4Network | IPv6Network):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Set):
        return sorted(value, key=_encode)  # the order of iteration differs between processes
    if (fields := fields_of(value)) is not None:
        return fields
    raise TypeError(f"the type {type(value).__name__} is not supported; convert the value to a JSON type, such as str")


def _iso_text(value: date | time | timedelta) -> str:
    """Format a value in ISO 8601, and in UTC if it has a time zone."""
    if isinstance(value, timedelta):
        seconds, rest = divmod(abs(value), timedelta(seconds=1))
        fraction = f".{rest.microseconds:06}" if rest else ""
        sign = "-" if value.days < 0 else ""
        return f"{sign}PT{seconds}{fraction}S"
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise ValueError(f"{value} has no time zone; use datetime.now(UTC), or add one with replace(tzinfo=...)")
        value = value.astimezone(UTC)
    elif isinstance(value, time) and value.utcoffset() is not None:
        value = datetime.combine(date(2000, 1, 1), value).astimezone(UTC).timetz()
    return value.isoformat()


def fields_of(value: object) -> dict[str, object] | None:
    """Return the items of a mapping or the fields of a dataclass instance, or None for any other value."""
    if isinstance(value, Mapping):
        return dict(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return None


_encode = json.JSONEncoder(
    sort_keys=True, separators=(",", ":"), ensure_ascii=False, allow_nan=False, default=_converted
).encode
_ENCODING_ERRORS = (TypeError, ValueError, OverflowError, RecursionError)


def json_bytes(fields: dict[str, object], *, argument: str) -> bytes:
    """Encode a dict as a JSON object. Raises BadRequest, which names the ``argument`` and the invalid key."""
    try:
        return _encode(fields).encode()
    except _ENCODING_ERRORS as exc:
        # The encoder does not report where it failed.
        for key, value in fields.items():
            try:
                _encode(value).encode()
            except _ENCODING_ERRORS as value_exc:
                raise BadRequest(f"{argument}[{key!r:.100}] can't be encoded as JSON: {value_exc}") from value_exc
        raise BadRequest(f"{argument} can't be encoded as JSON: {exc}; use Unicode strings as keys") from exc


def id_text(value: object) -> str:
    """Convert an ID to the text that a payload would contain, without validating it. Raises BadRequest."""
    if isinstance(value, str):
        return value
    if isinstance(value, Enum):
        return id_text(value.value)
    if isinstance(value, Decimal) and value.is_finite() and abs(value.adjusted()) < _MAX_ID_DIGITS:
        return f"{value.normalize(_DECIMAL_CONTEXT):f}"  # equal numbers must be the same ID
    try:
        text = json.loads(_encode(value), parse_int=str)
    except _ENCODING_ERRORS as exc:
        raise BadRequest(f"id can't be converted to a str: {exc}") from exc
    if not isinstance(text, str):
        raise BadRequest(f"id must be a value such as a str, an int or a UUID, not {type(value).__name__}")
    return text
