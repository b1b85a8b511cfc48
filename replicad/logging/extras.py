"""Put the ``extra`` of a logging call into the payload, where searches find it and encryption covers it.

A payload with extras is a JSON object. They are its last members, and a header has their number. So whoever learns that
the message is too large can leave some of them out, also in another process: extras never cost the event itself.
"""

from __future__ import annotations

import copy
import json
import logging
import math
from collections.abc import Callable, Mapping
from contextlib import suppress

from replicad.client import NewMessage

COUNT_HEADER = "extras"
OMITTED_HEADER = "extras_omitted"
MAX_CHARS = 512 << 10  # of the extras of one record: a few records must not fill the spool

_STANDARD_ATTRIBUTES = {*vars(logging.LogRecord("", 0, "", 0, "", (), None)), "message", "asctime"}


def message_of(record: logging.LogRecord, handler: logging.Handler, empty: NewMessage) -> NewMessage:
    """Return ``empty`` with the record as its payload. Raises what the formatter raises for it without extras."""
    extras = {key: value for key, value in vars(record).items() if key not in _STANDARD_ATTRIBUTES}
    formatter = handler.formatter
    if not extras or (formatter and type(formatter).format is not logging.Formatter.format):
        # Such a formatter sees the extras itself, and may leave out secrets on purpose.
        text, omitted = _formatted(record, handler, extras)
        headers = {**(empty.headers or {}), OMITTED_HEADER: str(omitted)} if omitted else empty.headers
        return empty._replace(payload=_encodable(text), headers=headers)
    text = handler.format(record)
    event = _object_in(text)
    if not event or event.keys() & extras.keys():
        text = _json_of({"message": text})
    members = [_member(_text_of(key), value) for key, value in extras.items()]
    return _joined(empty, text, members, max_chars=MAX_CHARS)


def _formatted(record: logging.LogRecord, handler: logging.Handler, extras: Mapping[str, object]) -> tuple[str, int]:
    """Return the formatter's text, and how many extras it did not get because it failed or wrote too much."""
    left = dict(extras)
    while left:
        with suppress(Exception):
            if len(text := handler.format(record)) <= MAX_CHARS:
                return text, len(extras) - len(left)
        record = copy.copy(record)  # other handlers get it, too
        worst_first = sorted(left, key=lambda key: _chars_of(left[key]), reverse=True)
        for key in worst_first[: 1 + len(left) // 8]:
            del left[key], vars(record)[key]
    return handler.format(record), len(extras)


def _chars_of(value: object) -> float:
    try:
        return len(_json_of(value))
    except Exception:
        return math.inf


def _encodable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()  # file names can have surrogates


def with_fewer_extras(message: NewMessage) -> NewMessage | None:
    """Return the message with its extras cut to half their size, the largest first; None if it has none."""
    count = _number_in(message.headers or {}, COUNT_HEADER)
    items = list(_object_in(str(message.payload)).items())
    if not 0 < count < len(items):
        return None
    members = [_member(key, value) for key, value in items[-count:]]
    return _joined(message, _json_of(dict(items[:-count])), members, max_chars=sum(map(len, members)) // 2)


def deliver(message: NewMessage, attempt: Callable[[NewMessage], None], *, too_large: type[Exception]) -> None:
    """Call ``attempt``, with fewer extras each time that it raises ``too_large``. Without extras, that is raised."""
    while True:
        try:
            return attempt(message)
        except too_large:
            smaller = with_fewer_extras(message)
            if smaller is None:
                raise
            message = smaller


def _joined(message: NewMessage, event_json: str, members: list[str], *, max_chars: int) -> NewMessage:
    """Return the message with the event as its payload, and in it the smallest members that fit into ``max_chars``."""
    fitting = set()
    for member in sorted(members, key=len):
        max_chars -= len(member)
        if max_chars >= 0:
            fitting.add(member)
    kept = [member for member in members if member in fitting]

    headers = {**(message.headers or {}), COUNT_HEADER: str(len(kept))}
    if omitted := _number_in(headers, OMITTED_HEADER) + len(members) - len(kept):
        headers[OMITTED_HEADER] = str(omitted)

    payload = ",".join([event_json.rstrip().removesuffix("}"), *kept]) + "}"
    if not kept and list(event := _object_in(event_json)) == ["message"] and isinstance(event["message"], str):
        payload = event["message"]  # even the quotes and escapes could make it too large
    return message._replace(payload=_encodable(payload), headers=headers)


def _member(key: str, value: object) -> str:
    try:
        encoded = _json_of(value)
    except Exception:  # a cycle, NaN, a key that is no text, or whatever the value's own code raises
        encoded = _json_of(_text_of(value))
    return f"{_json_of(key)}:{encoded}"


def _json_of(value: object) -> str:
    return json.dumps(value, default=_text_of, allow_nan=False, ensure_ascii=False, separators=(",", ":"))


def _text_of(value: object) -> str:
    try:
        return str(value)
    except Exception:
        return f"<unprintable {type(value).__name__}>"


def _object_in(text: str) -> dict[str, object]:
    """Return the members of a text that is a JSON object, and can be written as one again; otherwise none."""
    with suppress(ValueError, RecursionError):
        if isinstance(parsed := json.loads(text), dict):
            _json_of(parsed)
            return parsed
    return {}


def _number_in(headers: Mapping[str, str], key: str) -> int:
    value = headers.get(key, "")
    return int(value) if value.isdecimal() else 0
