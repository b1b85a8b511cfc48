"""Put the ``extra`` of a logging call into the payload, where searches find it and encryption covers it.

A payload with extras is a JSON object. They are its last members, and a header has their number. So whoever learns that
the message is too large can leave some of them out, also in another process: extras never cost the event itself.

Extras that a formatter has written cannot be taken out of its text, and the formatter is gone when a node refuses the
message. So a long message carries shorter texts, which the formatter has made from fewer extras.
"""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress

from replicad.logging.spool import LogMessage

COUNT_HEADER = "extras"
OMITTED_HEADER = "extras_omitted"
MAX_CHARS = 512 << 10  # of the extras of one record: a few records must not fill the spool
SHORT_BYTES = 512  # such a text fits into a payload of 1 KiB, also encrypted, and gets no shorter ones
PLACEHOLDER = "[omitted]"  # for an extra without which the formatter fails

_STANDARD_ATTRIBUTES = {*vars(logging.LogRecord("", 0, "", 0, "", (), None)), "message", "asctime"}


def message_of(record: logging.LogRecord, handler: logging.Handler, empty: LogMessage) -> LogMessage:
    """Return ``empty`` with the record as its payload. Raises what the formatter raises for it without extras."""
    extras = {key: value for key, value in vars(record).items() if key not in _STANDARD_ATTRIBUTES}
    if not extras:
        return empty._replace(payload=_encodable(handler.format(record)))
    texts = _texts(record, handler, extras)
    formatter = handler.formatter
    if formatter and type(formatter).format is not logging.Formatter.format:
        # Such a formatter sees the extras itself, and may leave out secrets on purpose.
        return _with_texts(empty, texts)
    text, _ = texts[0]
    event = _object_in(text)
    if not event or event.keys() & extras.keys():
        text = _json_of({"message": text})
    members = [_member(_text_of(key), value) for key, value in extras.items()]
    return _joined(empty._replace(shorter=tuple(texts[1:])), text, members, max_chars=MAX_CHARS)


def _texts(record: logging.LogRecord, handler: logging.Handler, extras: Mapping[str, object]) -> list[tuple[str, int]]:
    """Return ever shorter texts of the formatter, each with the number of extras that it did not get."""
    texts: list[tuple[str, int]] = []
    shortest_bytes = math.inf
    for omitted in _omissions(extras):
        text = _formatted(record, handler, omitted)
        if text is None or len(text.encode()) >= shortest_bytes:
            continue
        if texts and len(texts[-1][0]) > MAX_CHARS:
            texts.pop()
        elif len(texts) > 1 and len(texts[-1][0]) > len(texts[-2][0]) * 3 // 4:
            texts.pop()  # it saves too little for its room in the spool
        texts.append((text, len(omitted)))
        shortest_bytes = len(text.encode())
        if shortest_bytes <= SHORT_BYTES:
            break
    return texts or [(_encodable(handler.format(record)), 0)]  # this raises the formatter's error


def _omissions(extras: Mapping[str, object]) -> Iterator[list[str]]:
    """Yield the keys to leave out: none, then more and more of the largest, and at last all."""
    yield []
    worst_first = sorted(extras, key=lambda key: _chars_of(extras[key]), reverse=True)
    count = 0
    while count < len(extras):
        count += 1 + (len(extras) - count) // 8
        yield worst_first[:count]


def _formatted(record: logging.LogRecord, handler: logging.Handler, omitted: list[str]) -> str | None:
    """Return the formatter's text without these extras; None if it fails."""
    attributes = vars(record)
    record = object.__new__(type(record))  # a copy, because other handlers get it, too
    vars(record).update(attributes)
    for key in omitted:
        del vars(record)[key]
    with suppress(Exception):
        return _encodable(handler.format(record))
    vars(record).update(dict.fromkeys(omitted, PLACEHOLDER))
    with suppress(Exception):
        return _encodable(handler.format(record))
    return None


def _with_texts(message: LogMessage, texts: Sequence[tuple[str, int]]) -> LogMessage:
    """Return the message with the first of these texts as its payload, and the others as its shorter ones."""
    text, omitted = texts[0]
    headers = {**message.headers, OMITTED_HEADER: str(omitted)} if omitted else message.headers
    return message._replace(payload=text, headers=headers, shorter=tuple(texts[1:]))


def _chars_of(value: object) -> float:
    try:
        return len(_json_of(value))
    except Exception:
        return math.inf


def _encodable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()  # file names can have surrogates


def with_fewer_extras(message: LogMessage) -> LogMessage | None:
    """Return the message without its largest extras; None if it has none."""
    count = _number_in(message.headers, COUNT_HEADER)
    items = list(_object_in(message.payload).items())
    if not 0 < count < len(items):
        return _with_texts(message, message.shorter) if message.shorter else None
    members = [_member(key, value) for key, value in items[-count:]]
    return _joined(message, _json_of(dict(items[:-count])), members, max_chars=sum(map(len, members)) // 2)


def deliver(message: LogMessage, attempt: Callable[[LogMessage], None], *, too_large: type[Exception]) -> None:
    """Call ``attempt``, with fewer extras each time that it raises ``too_large``. Without extras, that is raised."""
    while True:
        try:
            return attempt(message)
        except too_large:
            smaller = with_fewer_extras(message)
            if smaller is None:
                raise
            message = smaller


def _joined(message: LogMessage, event_json: str, members: list[str], *, max_chars: int) -> LogMessage:
    """Return the message with the event as its payload, and in it the smallest members that fit into ``max_chars``."""
    fitting = set()
    for member in sorted(members, key=len):
        max_chars -= len(member)
        if max_chars >= 0:
            fitting.add(member)
    kept = [member for member in members if member in fitting]

    headers = {**message.headers, COUNT_HEADER: str(len(kept))}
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
