"""The fields of a record, and the time of its event.

A *field* is a header, or a path in a payload that is one JSON object, joined with dots. Arrays add nothing to the path,
so a field can have several values. All values are texts: numbers and booleans as written. ``null`` is no value.

*Own fields* begin with "@", and come from the node. No payload or header can set them.

The search index stores these values. If they change, raise FORMAT in services/search/index.py.
The page checks them with gateway/static/payload-fields.js; change both together.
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
from replicad.wire.json_text import time_text
from replicad.wire.records import Record

AUTHOR = "@author"
ID = "@id"
STREAM = "@stream"  # a record without a stream lacks it
HEADER_PREFIX = "@header."  # before a key: only the header, and not a field of the payload with the same name
TIME = "@time"  # of the arrival
EVENT_TIME = "@event_time"
TIME_FIELDS = (TIME, EVENT_TIME)  # they are numbers, and not among Event.fields

SYSTEM = "@system"  # replicad has written the record
ENCRYPTED = "@encrypted"
UNPARSED = "@unparsed"  # the payload may have fields that no query sees
UNDATED = "@undated"  # the event has no time of its own
FLAGS = (SYSTEM, ENCRYPTED, UNPARSED, UNDATED)  # each record has them, as "true" or "false"

OWN_FIELDS = frozenset({AUTHOR, ID, STREAM, *TIME_FIELDS, *FLAGS})
# These two are only in tables; a query cannot ask for them.
OFFSET_COLUMN = "@offset"
PAYLOAD_COLUMN = "@payload"

EVENT_TIME_HEADER = f"{HEADER_PREFIX}event_time"
#: Where events usually have their time: Kubernetes, the journal, log shippers, OpenTelemetry, CloudTrail, and loggers.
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

MAX_JSON_BYTES = 1 << 20  # the parser lets no other thread run
MAX_NAME_CHARS = 256  # each child of a key repeats it, so a small payload could make gigabytes of names
MAX_FIELDS = 2048  # of a payload; all their names must fit into one response
#: Of objects and arrays. Python's own limit depends on the caller's stack, so the index and a scan could disagree.
MAX_DEPTH = 100
#: Objects and arrays in a payload. Half a million fit, and would keep the parser and the garbage collector busy for so
#: long that heartbeats are late.
MAX_CONTAINERS = 1 << 16
#: An object with more keys comes last. Its keys may be a user's labels, which must not crowd out the event's fields.
WIDE_OBJECT_KEYS = 128

Values = tuple[str, ...]  # all different
Fields = dict[str, Values]

_FLAG_VALUES = {True: ("true",), False: ("false",)}
#: What loggers put before an object: white space, byte order marks, the separator of RFC 7464, and the mark of CEE.
_BEFORE_OBJECT = re.compile(rb"(?>(?:[\s\x1e]+|%b|@cee:){0,8})(?=\{)" % BOM_UTF8)
_INNER_OBJECT = re.compile(rb'\{\s*+"[^"{]*+"\s*+:')
#: journalctl writes a value with control characters, such as colors, as an array of its bytes. It counts as its text.
_JOURNAL_BYTES = re.compile(r'"([A-Z0-9_]++)": ?\[\s*+[0-9]')
_BYTES = {str(byte): byte for byte in range(256)}  # int() would also take true, "1_0" and the digits of other scripts
_UTF_16_STARTS = (b"\xff\xfe", b"\xfe\xff", b"{\0", b"\0{", b"[\0", b"\0[")
_SURROGATE = re.compile("[\ud800-\udfff]")
# An object becomes a tuple of pairs, which keeps both values of a repeated key. Numbers stay as they are written.
_JSON = json.JSONDecoder(object_pairs_hook=tuple, parse_int=str, parse_float=str, parse_constant=str, strict=False)


def is_own_field(name: str) -> bool:
    """Return whether only the node can set a field with this name."""
    return name in OWN_FIELDS or name.startswith(HEADER_PREFIX)


def time_fields_with(configured: Iterable[str] = ()) -> tuple[str, ...]:
    """Return the fields that may have the time of an event, in the order in which they count."""
    return (EVENT_TIME_HEADER, *configured, *USUAL_TIME_FIELDS)


_DEFAULT_TIME_FIELDS = time_fields_with()


class Event:
    """A record as a query sees it. The payload is parsed at most once, and only if a condition needs that."""

    __slots__ = ("_event_ms", "_fields", "_payload", "_time_fields", "record")

    def __init__(self, record: Record, time_fields: Sequence[str] = _DEFAULT_TIME_FIELDS) -> None:
        self.record = record
        self._time_fields = time_fields
        self._payload: Payload | None = None
        self._fields: Fields | None = None
        self._event_ms = record.time_ms

    @property
    def payload(self) -> Payload:
        """The payload for conditions on its text. It is empty while it is encrypted."""
        if self._payload is None:
            self._payload = Payload(self._readable_payload())
        return self._payload

    @property
    def fields(self) -> Fields:
        """All fields that have a value, also the own ones, except TIME_FIELDS."""
        return self._fields or self._parse()

    def values(self, name: str) -> Values:
        """Return the values of a field, if any."""
        # These are known without the payload.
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
        """Return one of the TIME_FIELDS, in ms since 1970. An event without a time has that of its arrival."""
        if name == TIME:
            return self.record.time_ms
        if self._fields is None:
            self._parse()
        return self._event_ms

    def cells(self, names: Iterable[str]) -> Iterator[Values]:
        """Return the values of these fields for a table, with the TIME_FIELDS as text."""
        return map(self._cell, names)  # one at a time: each can be as large as the payload

    def _cell(self, name: str) -> Values:
        """Return the values of a column. The fields inside an object are one value, as JSON."""
        if name == OFFSET_COLUMN:
            return (str(self.record.offset),)
        if name == PAYLOAD_COLUMN:
            is_secret = self.record.encrypted and not self.record.decrypted
            return ("(encrypted)" if is_secret else self.record.payload.decode(errors="backslashreplace"),)
        if name in TIME_FIELDS:
            return (time_text(self.time_ms(name)),)
        if is_own_field(name):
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
        """Find the fields and the time of the event."""
        record = self.record
        fields, is_complete = _payload_fields(self._readable_payload())
        for key, value in record.headers.items():
            fields[HEADER_PREFIX + key] = (value,)
            known = fields.get(key, ())
            if value not in known and not is_own_field(key):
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
    """Return the time in the first of these fields whose first value is one."""
    for name in time_fields:
        if name in fields and (time_ms := event_time_ms(fields[name][0])) is not None:
            return time_ms
    return None


def _payload_fields(payload: bytes) -> tuple[Fields, bool]:
    """Return the fields of a payload, and whether a person would see no others in it."""
    start = _BEFORE_OBJECT.match(payload, 0, MAX_JSON_BYTES)
    if start is None:
        return {}, not _has_other_json(payload)
    if len(payload) > MAX_JSON_BYTES:
        return {}, False
    if len(payload) > MAX_CONTAINERS and _count_containers(payload) > MAX_CONTAINERS:
        return {}, False
    # Loggers copy bytes that are not UTF-8 into their JSON. These must not hide the other fields of an event.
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
        for name in list(filter(is_own_field, fields)):
            del fields[name]
    return fields, walk.is_complete


def _has_other_json(payload: bytes) -> bool:
    """Return whether a payload that is no object seems to have one: in an array, in a text, or in UTF-16."""
    return payload.startswith(_UTF_16_STARTS) or _INNER_OBJECT.search(payload, 0, MAX_JSON_BYTES) is not None


def _journal_text(value: Any) -> Any:
    """Return the text of a value that journalctl has written as bytes; any other value as it is."""
    if isinstance(value, list):
        with suppress(TypeError, KeyError):
            text = bytes(_BYTES[item] for item in value).decode(errors="replace")
            # journalctl writes plain text as a string. The index relies on that to find such a value by its words.
            if not (text.isascii() and text.isprintable()):
                return text
    return value


def _count_containers(payload: bytes) -> int:
    """Return the number of objects and arrays in JSON, without parsing it."""
    # Anybody may be able to put brackets into a string of an event. These must not hide its fields.
    without_escaped_quotes = payload.replace(b"\\\\", b"").replace(b'\\"', b"")
    outside_of_strings = without_escaped_quotes.decode("latin-1").split('"')[::2]
    structure = "".join(outside_of_strings)
    return structure.count("{") + structure.count("[")


class _Walk:
    """Collects the fields of parsed JSON."""

    __slots__ = ("_first", "_further", "_may_have_surrogates", "_wide_objects", "is_complete")

    def __init__(self, *, may_have_surrogates: bool) -> None:
        self._may_have_surrogates = may_have_surrogates
        self._first: Fields = {}  # most fields have one value, and need no list
        self._further: dict[str, list[str]] = {}
        self._wide_objects: list[Callable[[], None]] = []  # each adds one
        self.is_complete = True

    def add_object(self, members: Iterable[tuple[str, Any]]) -> None:
        """Add a whole payload. Raises RecursionError."""
        self._add_members(members, prefix="", depth=1)
        while self._wide_objects:
            waiting = self._wide_objects
            self._wide_objects = []
            for add in waiting:
                add()

    def _add_members(self, members: Iterable[tuple[str, Any]], *, prefix: str, depth: int) -> None:
        """Add the keys and values of an object. Raises RecursionError beyond MAX_DEPTH, wherever that is."""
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
                name = name[: MAX_NAME_CHARS + 1]  # it stays too long, but is cheap to repeat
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
    """Replace the halves of UTF-16 pairs in a string. JSON can have them alone, but UTF-8 and responses cannot."""
    return _SURROGATE.sub("\N{REPLACEMENT CHARACTER}", value) if isinstance(value, str) else value
