"""Put the ``extra`` of a logging call into the payload, where searches find it and encryption covers it.

Extras can make a message too large for the spool or for the cluster. The event itself must not be lost then, so the
message is tried again with fewer extras. That can happen in another process, which has only the spool's entry, and
neither the log record nor the formatter. So the message carries what is needed, in two ways:

1. With the standard formatter, the payload is a JSON object, such as ``{"message":"paid","actor":"anna"}``. The extras
   are its last members, and COUNT_HEADER has their number. Anybody can remove some of them.
2. Extras that a formatter has written into its text cannot be removed from it. So a long message also carries shorter
   renderings, which the formatter has made from fewer extras.

OMITTED_HEADER tells the reader of the log how many extras are missing.

The spool is the file on the local disk in which messages wait to be posted. A member is one ``"key":value`` of a JSON
object.
"""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress

from replicad.logging.spool import LogMessage, Rendering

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

    renderings = _renderings(record, handler, extras)
    formatter = handler.formatter
    if formatter and type(formatter).format is not logging.Formatter.format:
        # A formatter with its own format() sees the extras itself, and may leave out secrets on purpose.
        return _with_renderings(empty, renderings)

    # If the text is a JSON object already, the extras join its members, unless they would replace one.
    event_json = renderings[0].text
    event = _object_in(event_json)
    if not event or event.keys() & extras.keys():
        event_json = _json_of({"message": event_json})
    members = [_member(_text_of(key), value) for key, value in extras.items()]
    return _joined(empty._replace(shorter=tuple(renderings[1:])), event_json, members, max_chars=MAX_CHARS)


def _renderings(record: logging.LogRecord, handler: logging.Handler, extras: Mapping[str, object]) -> list[Rendering]:
    """Return at least one text of the formatter. Each further one is made from fewer extras, and is shorter."""
    renderings: list[Rendering] = []
    shortest_bytes = math.inf
    for omitted in _omissions(extras):
        text = _format_without(record, handler, omitted)
        if text is None or len(text.encode()) >= shortest_bytes:
            continue
        if renderings and not _is_last_worth_keeping(renderings):
            renderings.pop()
        renderings.append(Rendering(text, len(omitted)))
        shortest_bytes = len(text.encode())
        if shortest_bytes <= SHORT_BYTES:
            break
    if not renderings:  # the formatter has failed each time; this call lets it raise its error
        return [Rendering(_encodable(handler.format(record)), omitted_extras=0)]
    return renderings


def _is_last_worth_keeping(renderings: Sequence[Rendering]) -> bool:
    """Return whether the last rendering deserves its room in the spool, now that there is a shorter one."""
    chars = len(renderings[-1].text)
    if chars > MAX_CHARS:
        return False
    # It must save at least a quarter of the one before it.
    return len(renderings) == 1 or chars <= len(renderings[-2].text) * 3 // 4


def _omissions(extras: Mapping[str, object]) -> Iterator[list[str]]:
    """Yield the keys to leave out: none, then more and more of the largest, and at last all."""
    yield []
    largest_first = sorted(extras, key=lambda key: _chars_of(extras[key]), reverse=True)
    count = 0
    while count < len(extras):
        # Each step costs a call of the formatter, so the steps are larger while many extras are left.
        count += 1 + (len(extras) - count) // 8
        yield largest_first[:count]


def _format_without(record: logging.LogRecord, handler: logging.Handler, omitted: list[str]) -> str | None:
    """Return the formatter's text without these extras; None if it fails."""
    attributes = vars(record)
    record = object.__new__(type(record))  # a copy, because other handlers get it, too
    vars(record).update(attributes)
    for key in omitted:
        del vars(record)[key]
    with suppress(Exception):
        return _encodable(handler.format(record))
    # The format may name one of the omitted extras.
    vars(record).update(dict.fromkeys(omitted, PLACEHOLDER))
    with suppress(Exception):
        return _encodable(handler.format(record))
    return None


def _with_renderings(message: LogMessage, renderings: Sequence[Rendering]) -> LogMessage:
    """Return the message with the first rendering as its payload, and the others as its shorter ones."""
    first, *shorter = renderings
    headers = message.headers
    if first.omitted_extras:
        headers = {**headers, OMITTED_HEADER: str(first.omitted_extras)}
    return message._replace(payload=first.text, headers=headers, shorter=tuple(shorter))


def _chars_of(value: object) -> float:
    """Return the length of the value as JSON. One that JSON cannot hold counts as the largest, so it goes first."""
    try:
        return len(_json_of(value))
    except Exception:
        return math.inf


def _encodable(text: str) -> str:
    """Escape what UTF-8 cannot encode."""
    return text.encode(errors="backslashreplace").decode()  # file names can have surrogates


def with_fewer_extras(message: LogMessage) -> LogMessage | None:
    """Return the message without its largest extras; None if it has none."""
    count = _number_in(message.headers, COUNT_HEADER)
    items = list(_object_in(message.payload).items())
    if 0 < count < len(items):  # the last members of the payload are extras: keep at most half of their size
        event_json = _json_of(dict(items[:-count]))
        members = [_member(key, value) for key, value in items[-count:]]
        return _joined(message, event_json, members, max_chars=sum(map(len, members)) // 2)
    if message.shorter:
        return _with_renderings(message, message.shorter)
    return None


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
    omitted = _number_in(headers, OMITTED_HEADER) + len(members) - len(kept)
    if omitted:
        headers[OMITTED_HEADER] = str(omitted)

    unclosed_event = event_json.rstrip().removesuffix("}")
    payload = ",".join([unclosed_event, *kept]) + "}"
    if not kept:
        event = _object_in(event_json)
        if list(event) == ["message"] and isinstance(event["message"], str):
            # Post the bare text: even the quotes and escapes of JSON could make it too large.
            payload = event["message"]
    return message._replace(payload=_encodable(payload), headers=headers)


def _member(key: str, value: object) -> str:
    """Return ``"key":value`` for a JSON object. A value that JSON cannot hold is written as its text."""
    try:
        encoded = _json_of(value)
    except Exception:  # a cycle, NaN, a key that is no text, or whatever the value's own code raises
        encoded = _json_of(_text_of(value))
    return f"{_json_of(key)}:{encoded}"


def _json_of(value: object) -> str:
    return json.dumps(value, default=_text_of, allow_nan=False, ensure_ascii=False, separators=(",", ":"))


def _text_of(value: object) -> str:
    """Return ``str(value)``, or a substitute if the value's own code fails."""
    try:
        return str(value)
    except Exception:
        return f"<unprintable {type(value).__name__}>"


def _object_in(text: str) -> dict[str, object]:
    """Return the members of a text that is a JSON object, and can be written as one again; otherwise none."""
    with suppress(ValueError, RecursionError):
        if isinstance(parsed := json.loads(text), dict):
            _json_of(parsed)  # raises ValueError for NaN, which json.loads() accepts
            return parsed
    return {}


def _number_in(headers: Mapping[str, str], key: str) -> int:
    """Return the header's value as a number; 0 if it is missing or is no number."""
    value = headers.get(key, "")
    return int(value) if value.isdecimal() else 0
