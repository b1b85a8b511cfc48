"""Extract a record's fields and event time.

Each header is a field. If the payload is a single JSON object, its values are fields too, named by their dot-separated
paths. Array indexes are not part of a path, so a field can have several values. All values are strings: numbers and
booleans keep their source text, and ``null`` is treated as absent.

Built-in fields start with "@" and are set by the node. Payloads and headers cannot override them.

If you change these rules, increment FORMAT in services/search/splits.py, because the search index stores the extracted
values. Also update gateway/static/payload-fields.js, which the web UI uses to check the values.
"""

from __future__ import annotations

import json
import re
from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from replicad.log.record import PART_HEADER
from replicad.query.text import Payload
from replicad.query.times import event_time_ms
from replicad.wire.output.json_text import time_text
from replicad.wire.records import Record

AUTHOR = "@author"
ID = "@id"
STREAM = "@stream"  # absent if the record is not in a stream
HEADER_PREFIX = "@header."  # selects only the header, not a payload field of the same name
TIME = "@time"  # arrival time
EVENT_TIME = "@event_time"
TIME_FIELDS = (TIME, EVENT_TIME)  # numeric, and not included in Event.fields

SYSTEM = "@system"  # written by replicad itself
ENCRYPTED = "@encrypted"
UNPARSED = "@unparsed"  # the payload may contain fields that cannot be searched
UNDATED = "@undated"  # no event time was found
FLAGS = (SYSTEM, ENCRYPTED, UNPARSED, UNDATED)  # always present, as "true" or "false"

BUILTIN_FIELDS = frozenset({AUTHOR, ID, STREAM, *TIME_FIELDS, *FLAGS})
# These two are output columns only and cannot be queried.
OFFSET_COLUMN = "@offset"
PAYLOAD_COLUMN = "@payload"

EVENT_TIME_HEADER = f"{HEADER_PREFIX}event_time"
#: Common timestamp fields, as used by Kubernetes, the journal, log shippers, OpenTelemetry, CloudTrail and loggers.
USUAL_TIME_FIELDS = (
    "stageTimestamp",
    "__REALTIME_TIMESTAMP",
    "@timestamp",
    "timestamp",
    "time",
    "eventTime",
    "ts",
    "observed_time",
)

MAX_JSON_BYTES = 1 << 20  # the parser holds the GIL
MAX_NAME_CHARS = 256  # nested names repeat their prefix, so a small payload could expand to gigabytes
MAX_FIELDS = 2048  # per payload; all field names must fit in one response
#: Maximum nesting depth. Python's own limit depends on the call stack, so the index and a scan could disagree.
MAX_DEPTH = 100
#: Maximum number of objects and arrays. A payload could hold half a million, which would occupy the parser and the
#: garbage collector long enough to delay heartbeats.
MAX_CONTAINERS = 1 << 16
#: Objects with more keys are processed last, so that user-defined labels cannot crowd out the event's other fields.
WIDE_OBJECT_KEYS = 128

Values = tuple[str, ...]  # distinct
Fields = dict[str, Values]

_FLAG_VALUES = {True: ("true",), False: ("false",)}
#: Prefixes that loggers add to an object: whitespace, byte order marks, the RFC 7464 separator and the CEE cookie.
_BEFORE_OBJECT = re.compile(rb"(?>(?:[\s\x1e]+|%b|@cee:){0,8})(?=\{)" % BOM_UTF8)
_INNER_OBJECT = re.compile(rb'\{\s*+"[^"{]*+"\s*+:')
#: journalctl encodes values that contain control characters, such as color codes, as byte arrays. Treat them as text.
_JOURNAL_BYTES = re.compile(r'"([A-Z0-9_]++)": ?\[\s*+[0-9]')
_BYTES = {str(byte): byte for byte in range(256)}  # int() would also accept true, "1_0" and non-ASCII digits
_UTF_16_STARTS = (b"\xff\xfe", b"\xfe\xff", b"{\0", b"\0{", b"[\0", b"\0[")
_SURROGATE = re.compile("[\ud800-\udfff]")
# Decode objects as tuples of pairs to preserve duplicate keys, and keep the source text of numbers.
_JSON = json.JSONDecoder(object_pairs_hook=tuple, parse_int=str, parse_float=str, parse_constant=str, strict=False)


def is_builtin_field(name: str) -> bool:
    """Return whether the name is reserved for a field that the node sets."""
    return name in BUILTIN_FIELDS or name.startswith(HEADER_PREFIX)


def time_fields_with(configured: Iterable[str] = ()) -> tuple[str, ...]:
    """Return the candidate event time fields in order of precedence."""
    return (EVENT_TIME_HEADER, *configured, *USUAL_TIME_FIELDS)


_DEFAULT_TIME_FIELDS = time_fields_with()


class Event:
    """A searchable view of a record. The payload is parsed lazily and at most once."""

    __slots__ = ("_event_ms", "_fields", "_payload", "_time_fields", "record")

    def __init__(self, record: Record, time_fields: Sequence[str] = _DEFAULT_TIME_FIELDS) -> None:
        self.record = record
        self._time_fields = time_fields
        self._payload: Payload | None = None
        self._fields: Fields | None = None
        self._event_ms = record.time_ms

    @property
    def payload(self) -> Payload:
        """The payload used for full-text matching. It is empty if the record is still encrypted."""
        if self._payload is None:
            self._payload = Payload(self._readable_payload())
        return self._payload

    @property
    def fields(self) -> Fields:
        """All fields that have a value, including built-in fields other than TIME_FIELDS."""
        return self._fields or self._parse()

    def values(self, name: str) -> Values:
        """Return the values of a field, if any."""
        # These fields do not require parsing the payload.
        record = self.record
        if name == SYSTEM:
            return _FLAG_VALUES[record.is_system]
        if name == AUTHOR:
            return (record.author,)
        if name == ID:
            return (record.id,)
        if name == STREAM:
            return (record.stream,) if record.stream else ()
        if name.startswith(HEADER_PREFIX):
            value = record.headers.get(name.removeprefix(HEADER_PREFIX))
            return () if value is None else (value,)
        return self.fields.get(name, ())

    def time_ms(self, name: str) -> int:
        """Return the value of a field in TIME_FIELDS, in Unix milliseconds.

        If the record has no event time, the time at which the master received it is used instead.
        """
        if name == TIME:
            return self.record.time_ms
        if self._fields is None:
            self._parse()
        return self._event_ms

    def cells(self, names: Iterable[str]) -> Iterator[Values]:
        """Return the named fields as table cells, with TIME_FIELDS formatted as text."""
        return map(self._cell, names)  # lazy, because each cell can be as large as the payload

    def _cell(self, name: str) -> Values:
        """Return a column's values. Nested fields are combined into a single JSON value."""
        if name == OFFSET_COLUMN:
            return (str(self.record.offset),)
        if name == PAYLOAD_COLUMN:
            is_secret = self.record.encrypted and not self.record.decrypted
            return ("(encrypted)" if is_secret else self.record.payload.decode(errors="backslashreplace"),)
        if name in TIME_FIELDS:
            return (time_text(self.time_ms(name)),)
        if is_builtin_field(name):
            return self.values(name)
        prefix = f"{name}."
        inside = {
            path.removeprefix(prefix): values[0] if len(values) == 1 else values
            for path, values in self.fields.items()
            if path.startswith(prefix)
        }
        if not inside:
            return self.values(name)
        return (*self.values(name), json.dumps(inside, ensure_ascii=False, separators=(",", ":")))

    def _readable_payload(self) -> bytes:
        record = self.record
        return b"" if record.encrypted and not record.decrypted else record.payload

    def _parse(self) -> Fields:
        """Extract and cache the fields and the event time."""
        record = self.record
        fields, is_complete = _payload_fields(self._readable_payload())
        for key, value in record.headers.items():
            fields[HEADER_PREFIX + key] = (value,)
            known = fields.get(key, ())
            if value not in known and not is_builtin_field(key):
                fields[key] = (value, *known)
        event_ms = _first_time_ms(fields, self._time_fields)
        if event_ms is not None:
            self._event_ms = event_ms
        fields[AUTHOR] = (record.author,)
        fields[ID] = (record.id,)
        if stream := record.stream:
            fields[STREAM] = (stream,)
        fields[SYSTEM] = _FLAG_VALUES[record.is_system]
        fields[ENCRYPTED] = _FLAG_VALUES[record.encrypted]
        fields[UNPARSED] = _FLAG_VALUES[not is_complete or PART_HEADER in record.headers]
        fields[UNDATED] = _FLAG_VALUES[event_ms is None]
        self._fields = fields
        return fields


def _first_time_ms(fields: Fields, time_fields: Sequence[str]) -> int | None:
    """Return the first valid timestamp in ``time_fields``, considering only the first value of each field."""
    for name in time_fields:
        if name in fields and (time_ms := event_time_ms(fields[name][0])) is not None:
            return time_ms
    return None


def _payload_fields(payload: bytes) -> tuple[Fields, bool]:
    """Return the payload's fields and whether the extraction is known to be complete."""
    start = _BEFORE_OBJECT.match(payload, 0, MAX_JSON_BYTES)
    if start is None:
        return {}, not _has_other_json(payload)
    if len(payload) > MAX_JSON_BYTES:
        return {}, False
    if len(payload) > MAX_CONTAINERS and _count_containers(payload) > MAX_CONTAINERS:
        return {}, False
    # Loggers copy invalid UTF-8 into their JSON, which must not make the other fields unsearchable.
    text = payload[start.end() :].decode(errors="replace")
    has_escapes = "\\" in text
    walk = _Walk(may_have_surrogates=has_escapes and ("\\ud" in text or "\\uD" in text))
    try:
        members = _JSON.decode(text)
        if '"__CURSOR":' in text and (binary_keys := set(_JOURNAL_BYTES.findall(text))):
            members = [(key, _journal_text(value) if key in binary_keys else value) for key, value in members]
        walk.add_object(members)
    except (ValueError, RecursionError):
        return {}, False
    fields = walk.fields()
    if "@" in text or (has_escapes and "\\u0040" in text):
        for name in list(filter(is_builtin_field, fields)):
            del fields[name]
    return fields, walk.is_complete


def _has_other_json(payload: bytes) -> bool:
    """Return whether the payload appears to contain JSON whose fields cannot be extracted.

    This detects objects that are inside an array, embedded in text or encoded as UTF-16.
    """
    return payload.startswith(_UTF_16_STARTS) or _INNER_OBJECT.search(payload, 0, MAX_JSON_BYTES) is not None


def _journal_text(value: Any) -> Any:
    """Decode a journalctl byte array to text. Any other value is returned unchanged."""
    if isinstance(value, list):
        with suppress(TypeError, KeyError):
            text = bytes(_BYTES[item] for item in value).decode(errors="replace")
            # journalctl always writes plain text as a string, and the index relies on this to find values by word.
            if not (text.isascii() and text.isprintable()):
                return text
    return value


def _count_containers(payload: bytes) -> int:
    """Return the number of objects and arrays in JSON, without parsing it."""
    # Ignore brackets inside strings. Otherwise anyone who controls a string could make the event's fields unsearchable.
    without_escaped_quotes = payload.replace(b"\\\\", b"").replace(b'\\"', b"")
    outside_of_strings = without_escaped_quotes.decode("latin-1").split('"')[::2]
    structure = "".join(outside_of_strings)
    return structure.count("{") + structure.count("[")


class _Walk:
    """Collects the fields of parsed JSON."""

    __slots__ = ("_first", "_further", "_may_have_surrogates", "_wide_objects", "is_complete")

    def __init__(self, *, may_have_surrogates: bool) -> None:
        self._may_have_surrogates = may_have_surrogates
        self._first: Fields = {}  # most fields have a single value and do not need a list
        self._further: dict[str, list[str]] = {}
        self._wide_objects: list[Callable[[], None]] = []  # deferred _add_members calls
        self.is_complete = True

    def add_object(self, members: Iterable[tuple[str, Any]]) -> None:
        """Add the top-level object. Raises RecursionError."""
        self._add_members(members, prefix="", depth=1)
        while self._wide_objects:
            waiting = self._wide_objects
            self._wide_objects = []
            for add in waiting:
                add()

    def _add_members(self, members: Iterable[tuple[str, Any]], *, prefix: str, depth: int) -> None:
        """Add a JSON object's members as fields. Raises RecursionError if the nesting exceeds MAX_DEPTH."""
        if depth > MAX_DEPTH:
            raise RecursionError
        if self._may_have_surrogates:
            members = [(_without_surrogates(key), _without_surrogates(value)) for key, value in members]
        first = self._first
        for key, value in members:
            name = prefix + key
            kind = type(value)
            if kind is str or kind is bool:
                text = value if kind is str else _FLAG_VALUES[value][0]
                if name in first:
                    self._further.setdefault(name, []).append(text)
                elif len(name) <= MAX_NAME_CHARS and len(first) < MAX_FIELDS:
                    first[name] = (text,)
                else:
                    self.is_complete = False
            elif value:
                name = name[: MAX_NAME_CHARS + 1]  # still over the limit, but cheap to copy
                if kind is tuple and len(value) > WIDE_OBJECT_KEYS:
                    self._wide_objects.append(partial(self._add_members, value, prefix=f"{name}.", depth=depth + 1))
                elif kind is tuple:
                    self._add_members(value, prefix=f"{name}.", depth=depth + 1)
                else:
                    self._add_members((("", item) for item in value), prefix=name, depth=depth + 1)

    def fields(self) -> Fields:
        fields = self._first
        for name, further in self._further.items():
            fields[name] = tuple(dict.fromkeys([*fields[name], *further]))
        return fields


def _without_surrogates(value: Any) -> Any:
    """Replace lone surrogates, which JSON allows but which cannot be encoded in a UTF-8 response."""
    return _SURROGATE.sub("\N{REPLACEMENT CHARACTER}", value) if isinstance(value, str) else value
