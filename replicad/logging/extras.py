"""Store a logging call's ``extra`` values in the payload, where they are searchable and covered by encryption.

Extras can make a message too large for the spool or the cluster. To avoid losing the event itself, the message is then
retried with fewer extras. The retry may happen in another process that has only the spool entry, without the log record
or formatter, so each message carries the information needed to shrink it:

1. With the standard formatter, the payload is a JSON object such as ``{"message":"paid","actor":"anna"}``. The extras
   are its last members and COUNT_HEADER holds their count, so any process can remove some of them.
2. Extras that a formatter has embedded in its output cannot be removed afterwards. A long message therefore also
   carries shorter renderings, formatted in advance with fewer extras.

OMITTED_HEADER records how many extras were left out.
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
MAX_CHARS = 512 << 10  # limit on one record's extras, so that a few records cannot fill the spool
SHORT_BYTES = 512  # fits a 1 KiB payload even when encrypted, so no shorter rendering is needed
PLACEHOLDER = "[omitted]"  # stands in for an omitted extra that the formatter requires

_STANDARD_ATTRIBUTES = {*vars(logging.LogRecord("", 0, "", 0, "", (), None)), "message", "asctime"}


def message_of(record: logging.LogRecord, handler: logging.Handler, empty: LogMessage) -> LogMessage:
    """Format the log record and return it as a message. All other fields are based on the template ``empty``.

    If the record cannot be formatted even without its ``extra`` values, the formatter's exception propagates.
    """
    extras = {key: value for key, value in vars(record).items() if key not in _STANDARD_ATTRIBUTES}
    if not extras:
        return empty._replace(payload=_encodable(handler.format(record)))

    renderings = _renderings(record, handler, extras)
    formatter = handler.formatter
    if formatter and type(formatter).format is not logging.Formatter.format:
        # A custom format() handles the extras itself and may deliberately omit secrets.
        return _with_renderings(empty, renderings)

    # If the output is already a JSON object, merge the extras into it unless their keys collide.
    event_json = renderings[0].text
    event = _object_in(event_json)
    if not event or event.keys() & extras.keys():
        event_json = _json_of({"message": event_json})
    members = [_member(_text_of(key), value) for key, value in extras.items()]
    return _joined(empty._replace(shorter=tuple(renderings[1:])), event_json, members, max_chars=MAX_CHARS)


def _renderings(record: logging.LogRecord, handler: logging.Handler, extras: Mapping[str, object]) -> list[Rendering]:
    """Format the log record with progressively fewer ``extra`` values, and return the results, longest first."""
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
    if not renderings:  # every attempt failed; format once more to let the error propagate
        return [Rendering(_encodable(handler.format(record)), omitted_extras=0)]
    return renderings


def _is_last_worth_keeping(renderings: Sequence[Rendering]) -> bool:
    """Return whether the last item in ``renderings`` is useful as a fallback for an oversized message.

    It must fit in MAX_CHARS and be substantially shorter than the item before it, if any.
    """
    chars = len(renderings[-1].text)
    if chars > MAX_CHARS:
        return False
    # It must be at least 25% shorter than its predecessor.
    return len(renderings) == 1 or chars <= len(renderings[-2].text) * 3 // 4


def _omissions(extras: Mapping[str, object]) -> Iterator[list[str]]:
    """Yield lists of ``extra`` keys to omit. The first list is empty, and later ones add the largest values first."""
    yield []
    largest_first = sorted(extras, key=lambda key: _chars_of(extras[key]), reverse=True)
    count = 0
    while count < len(extras):
        # Each step calls the formatter, so take larger steps while many extras remain.
        count += 1 + (len(extras) - count) // 8
        yield largest_first[:count]


def _format_without(record: logging.LogRecord, handler: logging.Handler, omitted: list[str]) -> str | None:
    """Format the record without the omitted extras. Return None if the formatter fails."""
    attributes = vars(record)
    record = object.__new__(type(record))  # copy it, because other handlers share the original
    vars(record).update(attributes)
    for key in omitted:
        del vars(record)[key]
    with suppress(Exception):
        return _encodable(handler.format(record))
    # The format string may refer to an omitted extra.
    vars(record).update(dict.fromkeys(omitted, PLACEHOLDER))
    with suppress(Exception):
        return _encodable(handler.format(record))
    return None


def _with_renderings(message: LogMessage, renderings: Sequence[Rendering]) -> LogMessage:
    """Return a copy of the message with ``renderings[0]`` as its payload and the other renderings as fallbacks."""
    first, *shorter = renderings
    headers = message.headers
    if first.omitted_extras:
        headers = {**headers, OMITTED_HEADER: str(first.omitted_extras)}
    return message._replace(payload=first.text, headers=headers, shorter=tuple(shorter))


def _chars_of(value: object) -> float:
    """Return the length of the value's JSON encoding.

    If the value cannot be serialized, return infinity so that it is the first to be omitted.
    """
    try:
        return len(_json_of(value))
    except Exception:
        return math.inf


def _encodable(text: str) -> str:
    """Escape characters that cannot be encoded as UTF-8."""
    return text.encode(errors="backslashreplace").decode()  # file names can contain surrogates


def with_fewer_extras(message: LogMessage) -> LogMessage | None:
    """Return the message without its largest extras, or None if there are none left to remove."""
    count = _number_in(message.headers, COUNT_HEADER)
    items = list(_object_in(message.payload).items())
    if 0 < count < len(items):  # the trailing members are extras; cut their total size at least in half
        event_json = _json_of(dict(items[:-count]))
        members = [_member(key, value) for key, value in items[-count:]]
        return _joined(message, event_json, members, max_chars=sum(map(len, members)) // 2)
    if message.shorter:
        return _with_renderings(message, message.shorter)
    return None


def deliver(message: LogMessage, attempt: Callable[[LogMessage], None], *, too_large: type[Exception]) -> None:
    """Call ``attempt(message)``, retrying with fewer extras whenever it raises ``too_large``.

    The exception propagates once there are no extras left to remove.
    """
    while True:
        try:
            return attempt(message)
        except too_large:
            smaller = with_fewer_extras(message)
            if smaller is None:
                raise
            message = smaller


def _joined(message: LogMessage, event_json: str, members: list[str], *, max_chars: int) -> LogMessage:
    """Return a copy of the message whose payload is the ``event_json`` object with ``members`` appended.

    ``members`` contains the JSON-encoded ``extra`` values. If their total length exceeds ``max_chars``, the largest
    members are omitted.
    """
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
            # Post the plain text, since even JSON quoting and escaping could push it over the limit.
            payload = event["message"]
    return message._replace(payload=_encodable(payload), headers=headers)


def _member(key: str, value: object) -> str:
    """Encode a ``"key":value`` JSON member. Unserializable values are converted to strings."""
    try:
        encoded = _json_of(value)
    except Exception:  # a cycle, NaN, a non-string key, or any error from the value's own methods
        encoded = _json_of(_text_of(value))
    return f"{_json_of(key)}:{encoded}"


def _json_of(value: object) -> str:
    return json.dumps(value, default=_text_of, allow_nan=False, ensure_ascii=False, separators=(",", ":"))


def _text_of(value: object) -> str:
    """Return ``str(value)``, or a placeholder if that raises."""
    try:
        return str(value)
    except Exception:
        return f"<unprintable {type(value).__name__}>"


def _object_in(text: str) -> dict[str, object]:
    """Parse a JSON object. Return an empty dict if the text is not an object or cannot be re-encoded."""
    with suppress(ValueError, RecursionError):
        if isinstance(parsed := json.loads(text), dict):
            _json_of(parsed)  # raises ValueError for NaN, which json.loads() accepts
            return parsed
    return {}


def _number_in(headers: Mapping[str, str], key: str) -> int:
    """Return a header's integer value, or 0 if it is missing or not numeric."""
    value = headers.get(key, "")
    return int(value) if value.isdecimal() else 0
