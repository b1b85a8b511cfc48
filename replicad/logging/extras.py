"""Put the ``extra`` of a logging call into the payload, where searches find it and encryption covers it.

A payload with extras is a JSON object. They are its last members, and a header has their number. So whoever learns that
the message is too large can leave some of them out, also in another process: extras never cost the event itself.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress

from replicad.client import NewMessage

COUNT_HEADER = "extras"
OMITTED_HEADER = "extras_omitted"
MAX_CHARS = 512 << 10  # of the extras of one record: a few records must not fill the spool

_STANDARD_ATTRIBUTES = {*vars(logging.LogRecord("", 0, "", 0, "", (), None)), "message", "asctime"}


def with_extras(message: NewMessage, record: logging.LogRecord) -> NewMessage:
    """Return the message, whose payload is the formatted record, with the record's extras."""
    extras = {_text_of(key): value for key, value in vars(record).items() if key not in _STANDARD_ATTRIBUTES}
    if not extras:
        return message
    text = str(message.payload)
    event = _object_in(text)
    # A member from a JSON formatter is the extra itself. One from the logged text only has the same name.
    if not event or (event.keys() & extras.keys() and text == record.getMessage()):
        event = {"message": text}
        text = _json_of(event)
    members = [_member(key, value) for key, value in extras.items() if key not in event]
    return _joined(message, text, members, max_chars=MAX_CHARS) if members else message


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
    return message._replace(payload=payload.encode(errors="backslashreplace").decode(), headers=headers)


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
