"""Extract a record's fields and event time.

Each header is a field, and so is everything that :mod:`replicad.query.formats` finds in the payload. The values of a
payload that is a JSON object are its *own* fields; those found in text or in an envelope's message are *extracted*.
So are the *derived* fields, which give the events of known services the same names.

Built-in fields start with "@" and are set by the node. Payloads and headers cannot override them.

If you change these rules, increment FORMAT in search/index/splits.py, because the search index stores the values.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from datetime import tzinfo
from itertools import islice, product
from typing import NamedTuple

from replicad.log.record import (
    GUESSED_YEAR_HEADER,
    PART_HEADER,
    PROGRAM_HEADER,
    TIMESTAMP_PREFIX,
    TIMEZONE_HEADER,
    TRUNCATED_HEADER,
    YEAR_HEADER,
)
from replicad.query.formats.aws import ALB, S3_ACCESS
from replicad.query.formats.common import common_fields
from replicad.query.formats.json_objects import JSON, MAX_DEPTH, element_fields, parse_json
from replicad.query.formats.layers import (
    MESSAGE_FIELDS,
    MESSAGE_PREFIXES,
    Layer,
    extracted_fields,
    parse_layers,
    possible_programs,
)
from replicad.query.formats.parsed import (
    MAX_FIELDS,
    MAX_NAME_CHARS,
    TEXT,
    Fields,
    ObjectArray,
    Parsed,
    Values,
    occurrences_in,
    values_from,
)
from replicad.query.formats.senders import Sender
from replicad.query.formats.signatures import AUTHENTICATION_PROGRAMS
from replicad.query.record import RecordData, split_event_id
from replicad.query.text import Payload
from replicad.query.times import RecordTime, record_time
from replicad.text.json_text import time_text

AUTHOR = "@author"
ID = "@id"
STREAM = "@stream"  # absent if the record is not in a stream
HEADER_PREFIX = "@header."  # selects only the header, not a payload field of the same name
FORMAT = "@format"  # the payload's outermost format; absent if it is encrypted or erased
PROGRAM = "@program"  # the sender of an authentication message, according to the journal or the syslog tag
MAYBE_PROGRAM = "@maybe_program"  # the programs whose authentication messages an unparsed record may contain
ARRAYS = "@arrays"  # the paths of JSON arrays with several objects
ASSUMED_YEAR = "@assumed_year"  # present only if neither the event's timestamp nor a header states the year
LINE_TIME = "@line_time"  # the event's own timestamp, present only if its shipper stated a different time
OVERSIZED = "@oversized"  # SPLIT or CUT; present only if the event's size has put some of its content out of reach
SPLIT = "split"  # the gateway has stored other parts of the event in other records
CUT = "cut"  # the text is all in this record, but its fields are not all known
TIME = "@time"  # arrival time
EVENT_TIME = "@event_time"
TIME_FIELDS = (TIME, EVENT_TIME)  # numeric, and not included in Event.fields

SYSTEM = "@system"  # written by replicad itself
ENCRYPTED = "@encrypted"
ERASED = "@erased"
UNPARSED = "@unparsed"  # the payload may contain fields that cannot be searched
UNDATED = "@undated"  # no event time was found
FLAGS = (SYSTEM, ENCRYPTED, ERASED, UNPARSED, UNDATED)  # always present, as "true" or "false"

BUILTIN_FIELDS = frozenset(
    {
        AUTHOR,
        ID,
        STREAM,
        FORMAT,
        PROGRAM,
        MAYBE_PROGRAM,
        ARRAYS,
        ASSUMED_YEAR,
        LINE_TIME,
        OVERSIZED,
        *TIME_FIELDS,
        *FLAGS,
    }
)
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
    "published",  # Okta
    "CreationTime",  # Microsoft 365
    "activityDateTime",  # Entra audit logs
    # Entra sign-ins, from the Graph API, Log Analytics and Azure Monitor
    "createdDateTime",
    "CreatedDateTime",
    "properties.createdDateTime",
    "TimeGenerated",  # Azure Monitor
    "id.time",  # Google Workspace
    "created_at",  # GitHub
    "eventtime",  # FortiGate
    # Windows events, whose field names depend on the exporter
    "UtcTime",
    "TimeCreated",
    "EventTime",
    "System.TimeCreated.SystemTime",
    "Event.System.TimeCreated.SystemTime",
    "Event.System.TimeCreated.@SystemTime",
    "Event.System.TimeCreated.#attributes.SystemTime",
    "Event.System.TimeCreated_attributes.SystemTime",
    # Cloudflare's audit logs, its API and its other datasets
    "When",
    "when",
    "EdgeStartTimestamp",
    "Datetime",
    "Timestamp",
    # MongoDB's audit log and server log
    "ts.$date",
    "t.$date",
    "eventTimestamp",  # Azure activity logs
    "date_create",  # Slack
)
_UTC_TIME_FIELDS = ("UtcTime", "CreationTime")  # defined as UTC, although their values do not say so
_READ_TIME_FIELDS = ("observed_time",)  # when OpenTelemetry read the line, so any time in the line is more accurate
_JOURNAL_TIME_FIELD = "__REALTIME_TIMESTAMP"  # when the line was written, rather than when a shipper read it

#: Shippers cut lines only beyond this size, rsyslog's 8,096 bytes being the lowest. A shorter one is just malformed.
OVERSIZED_BYTES = 8000

_FLAG_VALUES = {True: ("true",), False: ("false",)}


def is_builtin_field(name: str) -> bool:
    """Return whether the name is reserved for a field that the node sets."""
    return name in BUILTIN_FIELDS or name.startswith(HEADER_PREFIX)


def may_be_cut(payload: bytes) -> bool:
    """Return False if the payload is too small for its record to be CUT, without parsing it."""
    return len(payload) >= OVERSIZED_BYTES or payload.count(b"{") + payload.count(b"[") > MAX_DEPTH


def time_fields_with(configured: Iterable[str] = ()) -> tuple[str, ...]:
    """Return the candidate event time fields in order of precedence."""
    return (EVENT_TIME_HEADER, *configured, *USUAL_TIME_FIELDS)


_DEFAULT_TIME_FIELDS = time_fields_with()


class Measurement(NamedTuple):
    """Values that count toward each of some groups."""

    groups: Iterable[tuple[str | None, ...]]
    values: Sequence[str]  # with repetitions


class Event:
    """A searchable view of a record. The payload is parsed lazily and at most once."""

    __slots__ = (
        "_arrays",
        "_derived",
        "_event_ms",
        "_extracted",
        "_fields",
        "_json",
        "_oversized",
        "_payload",
        "_time_fields",
        "record",
        "zone_names",
    )

    def __init__(self, record: RecordData, time_fields: Sequence[str] = _DEFAULT_TIME_FIELDS) -> None:
        self.record = record
        self.zone_names: list[str] = []  # the zones that its timestamps name; filled when the payload is parsed
        self._time_fields = time_fields
        self._payload: Payload | None = None
        self._fields: Fields | None = None
        self._json: Parsed | None = None
        self._oversized: Values | None = None
        self._extracted: Fields = {}
        self._derived: Fields = {}
        self._arrays: list[ObjectArray] = []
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

    @property
    def extracted(self) -> Fields:
        """The subset of ``fields`` that was found in text or in an envelope's message."""
        if self._fields is None:
            self._parse()
        return self._extracted

    @property
    def derived(self) -> Fields:
        """The subset of ``extracted`` that comes from :mod:`replicad.query.formats.common`."""
        if self._fields is None:
            self._parse()
        return self._derived

    @property
    def is_wide(self) -> bool:
        """Whether the record exceeds MAX_FIELDS or MAX_NAME_CHARS."""
        fields = self.fields
        if len(fields) > MAX_FIELDS or len(fields.get(ARRAYS, ())) > MAX_FIELDS:
            return True
        return max(map(len, fields)) > MAX_NAME_CHARS + len(HEADER_PREFIX)

    def listed_fields(self) -> Fields:
        """Return ``fields``, or for a wide record, as many of them as a response has room for."""
        if not self.is_wide:
            return self.fields
        names = (name for name in self.fields if len(name) <= MAX_NAME_CHARS and not is_builtin_field(name))
        listed = {*islice(names, MAX_FIELDS), *self.record.headers}
        return {name: values for name, values in self.fields.items() if name in listed or is_builtin_field(name)}

    def values(self, name: str) -> Values:
        """Return the values of a field, if any."""
        # These fields do not require parsing the payload.
        record = self.record
        if name == SYSTEM:
            return _FLAG_VALUES[record.is_system]
        if name in (AUTHOR, ID):
            return (record.id if name == ID else record.author,)
        if name == STREAM:
            return (record.stream,) if record.stream else ()
        if name.startswith(HEADER_PREFIX):
            value = record.headers.get(name.removeprefix(HEADER_PREFIX))
            return () if value is None else (value,)
        if name == OVERSIZED:
            return self._oversized_values()
        return (record.extracted[name],) if name in record.extracted else self._parsed_values(name)

    def _parsed_values(self, name: str) -> Values:
        """Return a field's values. Only a header can add to a JSON object's own field, so that needs half the work."""
        if self._fields is None and name not in self.record.headers and not is_builtin_field(name):
            self._json = self._json or parse_json(self._readable_payload())
            if self._json and name in self._json.keys:
                return self._json.keys[name]
        return self.fields.get(name, ())

    def texts(self) -> list[str]:
        """Return the messages of a JSON envelope, or else the entire payload, without a final line break."""
        payload = self._readable_payload()
        envelope = parse_json(payload)
        messages = [text for name in MESSAGE_FIELDS for text in envelope.keys.get(name, ())] if envelope else []
        if payload and not messages:
            messages = [payload.decode(errors="replace")]
        return [text.rstrip("\r\n") for text in messages]

    def combinations(self, names: Sequence[str]) -> Iterator[tuple[str | None, ...]]:
        """Yield the distinct combinations of the fields' values, with None for an absent field.

        Fields that are inside the same array are combined only within each of its elements.
        """
        columns = list(map(self.values, names))
        arrays = self._arrays_around(names)
        if not arrays or not any(columns):
            yield from _product(columns)
            return
        known = list(map(set, columns))  # an element can contain fields that exceeded a limit
        unpaired = list(map(set, columns))
        seen = set[tuple[str | None, ...]]([(None,) * len(names)])
        for element in element_fields(arrays):
            group = [values.intersection(element.get(name, ())) for name, values in zip(names, known, strict=True)]
            for remaining, values in zip(unpaired, group, strict=True):
                remaining.difference_update(values)
            for combination in _product(group):
                if combination not in seen:
                    seen.add(combination)
                    yield combination
        if any(unpaired):  # from a header, or from a key of the same name outside the arrays
            yield from _product(unpaired)

    def measurements(self, name: str, *, by: Sequence[str]) -> Iterator[Measurement]:
        """Assign a field's values to the combinations of other fields' values.

        If a ``by`` field is inside the same array as the measured one, each element counts only toward its own value.
        Raises ValueError if that assignment is ambiguous.
        """
        occurrences = occurrences_in(self.values(name))
        columns = list(map(self.values, by))
        shared = [frozenset(array.path for array in self._arrays_around([field, name])) for field in by]
        if not (occurrences and any(shared)):
            yield Measurement(self.combinations(by), occurrences)
            return
        if len(set(filter(None, shared))) > 1:
            raise ValueError("the fields are at different depths of nested arrays")
        assigned = 0
        for element in element_fields([array for array in self._arrays if array.path in max(shared)]):
            if own := occurrences_in(element.get(name, ())):
                assigned += len(own)
                group = [element.get(field, ()) if shared[index] else columns[index] for index, field in enumerate(by)]
                yield Measurement(_product(group), own)
        if assigned != len(occurrences):
            raise ValueError("some of them are outside the array that contains a field in `by`")

    def _arrays_around(self, names: Sequence[str]) -> list[ObjectArray]:
        """Return the arrays that contain all of the fields, or [] if there are fewer than two fields."""
        parents = shared_parents(names)
        if not parents or ARRAYS not in self.fields:
            return []
        return [array for array in self._arrays if array.path in parents]

    def time_ms(self, name: str) -> int:
        """Return the value of a field in TIME_FIELDS, in Unix milliseconds.

        If the record has no event time, the time at which the master received it is used instead.
        """
        if name == TIME:
            return self.record.time_ms
        if self._fields is None:
            self._parse()
        return self._event_ms

    def cells(self, names: Iterable[str], zone: tzinfo | None = None) -> Iterator[Values]:
        """Return the named fields as table cells, with TIME_FIELDS formatted in ``zone``."""
        return (self._cell(name, zone) for name in names)  # lazy, because each cell can be as large as the payload

    def _cell(self, name: str, zone: tzinfo | None) -> Values:
        """Return a column's values. Nested fields form one JSON value, unless they only repeat a message."""
        if name == OFFSET_COLUMN:
            return (str(self.record.offset),)
        if name == PAYLOAD_COLUMN:
            return (self._payload_cell(),)
        if name in TIME_FIELDS:
            return (time_text(self.time_ms(name), zone),)
        prefix = f"{name}."
        if is_builtin_field(name) or prefix not in "".join(self.fields):  # much faster than testing each name
            return tuple(occurrences_in(self.values(name)))  # so that the columns of one array line up
        is_own_object = any(path.startswith(prefix) and path not in self._derived for path in self.fields)
        inside = {
            path.removeprefix(prefix): values[0] if len(occurrences_in(values)) == 1 else occurrences_in(values)
            for path, values in self.fields.items()
            if path.startswith(prefix) and (path not in self._derived or not is_own_object)
        }
        if not inside or (name in self.fields and all(prefix + path in self._extracted for path in inside)):
            return self.values(name)
        return (*self.values(name), json.dumps(inside, ensure_ascii=False, separators=(",", ":")))

    def _payload_cell(self) -> str:
        if self.record.erased:
            return "(erased)"
        is_secret = self.record.encrypted and not self.record.decrypted
        return "(encrypted)" if is_secret else self.record.payload.decode(errors="backslashreplace")

    def _oversized_values(self) -> Values:
        """Return the values of OVERSIZED, if possible without parsing the payload."""
        if self._oversized is None:
            self._oversized = _oversized_by_headers(self.record)
            if not self._oversized and (self._fields or may_be_cut(self.record.payload)):
                self._oversized = self.fields.get(OVERSIZED, ())
        return self._oversized

    def _readable_payload(self) -> bytes:
        record = self.record
        if record.id.startswith(TIMESTAMP_PREFIX):  # kilobytes of base64, in which short words would match by chance
            return b""
        return b"" if record.encrypted and not record.decrypted else record.payload

    def _describe_layers(self, layers: list[Layer], fields: Fields) -> bool:
        """Add FORMAT, PROGRAM and ARRAYS to the fields, and return whether the layers were parsed completely."""
        record = self.record
        is_complete = True
        outermost_format = TEXT
        for parsed, prefix in layers:
            if outermost_format == TEXT:
                outermost_format = parsed.format
            is_complete &= parsed.is_complete
            if parsed.program:
                fields[PROGRAM] = (parsed.program,)
            if parsed.arrays:
                self._arrays += [ObjectArray(prefix + path, items) for path, items in parsed.arrays]
        if self._arrays:
            fields[ARRAYS] = tuple(dict.fromkeys(array.path for array in self._arrays))
        if not record.erased and (record.decrypted or not record.encrypted):
            fields[FORMAT] = (outermost_format,)
        return is_complete

    def _parse(self) -> Fields:
        """Extract and cache the fields and the event time."""
        record = self.record
        payload = self._readable_payload()
        program = record.headers.get(PROGRAM_HEADER, "")
        layers = parse_layers(payload, program=program, as_json=self._json)
        outermost = layers[0].parsed
        fields = _without_builtin(outermost.keys) if outermost.format == JSON else {}
        has_nested_header = False
        for key, value in record.headers.items():
            if value.startswith(("[", "{")):
                has_nested_header |= _is_json_container(value)
            fields[HEADER_PREFIX + key] = (value,)
            known = fields.get(key, ())
            if value not in known and not is_builtin_field(key):
                fields[key] = values_from([value, *occurrences_in(known)]) if known else (value,)
        extracted, has_all_fields = extracted_fields(layers, taken=fields)
        self._extracted = _without_builtin(extracted) if extracted else extracted
        event_ms, assumed_year = self._find_time(fields, layers)
        if event_ms is not None and (line_time := self._overridden_time(fields, layers, event_ms)):
            fields[LINE_TIME] = (time_text(line_time.time_ms),)
        for name, value in record.extracted.items():
            self._extracted[name] = (value,)
        fields |= self._extracted
        self._derive(layers, fields)
        if event_ms is not None:
            self._event_ms = event_ms
        if assumed_year is not None:
            fields[ASSUMED_YEAR] = (str(assumed_year),)
        is_complete = self._describe_layers(layers, fields) and not has_nested_header
        if not has_all_fields or PART_HEADER in record.headers or TRUNCATED_HEADER in record.headers:
            is_complete = False
            fields[MAYBE_PROGRAM] = AUTHENTICATION_PROGRAMS
        elif not is_complete and (programs := possible_programs(payload, layers, program=program)):
            fields[MAYBE_PROGRAM] = programs
        if not is_complete:
            is_cut = any(layer.parsed.is_cut for layer in layers) and may_be_cut(payload)
            if oversized := _oversized_by_headers(record) or ((CUT,) if is_cut else ()):
                fields[OVERSIZED] = oversized
        fields[AUTHOR] = (record.author,)
        fields[ID] = (record.id,)
        if stream := record.stream:
            fields[STREAM] = (stream,)
        fields[SYSTEM] = _FLAG_VALUES[record.is_system]
        fields[ENCRYPTED] = _FLAG_VALUES[record.encrypted]
        fields[ERASED] = _FLAG_VALUES[record.erased]
        fields[UNPARSED] = _FLAG_VALUES[not is_complete]
        fields[UNDATED] = _FLAG_VALUES[event_ms is None]
        self._fields = fields
        return fields

    def _derive(self, layers: list[Layer], fields: Fields) -> None:
        """Add the common fields that the record does not have itself."""
        if common := _common_fields_in(layers):
            self._derived = {name: values for name, values in common.items() if name not in fields}
            self._extracted = self._extracted | self._derived
            fields |= self._derived

    def _find_time(self, own_fields: Fields, layers: list[Layer]) -> tuple[int | None, int | None]:
        """Return the event time in Unix milliseconds, and the year if that had to be assumed.

        The outermost timestamp wins, unless it omits its year or zone and an inner layer's timestamp is complete.
        """
        # An operator can prefer a time inside the message by configuring its full name, such as message.time.
        prefixed = {name: values for name, values in self._extracted.items() if name.startswith(MESSAGE_PREFIXES)}
        best = self._first_time(own_fields | prefixed if prefixed else own_fields, self._time_fields)
        if best and best.is_final:
            return best.time_ms, None
        record = self.record
        for parsed, _ in layers[1:] if best and layers[0].parsed.format == JSON else layers:
            if parsed.timestamp:
                inner = record_time(parsed.timestamp, record.headers, record.time_ms, self.zone_names)
            elif parsed.keys and not (best and parsed.follows_prose):
                inner = self._first_time(_without_builtin(parsed.keys), self._time_fields)
            else:
                continue
            if inner and (best is None or inner.overrides(best)):
                best = inner
                if best.is_final:
                    break
        best = best or self._first_time(own_fields, _READ_TIME_FIELDS)
        if best is None:
            return None, None
        is_year_stated = YEAR_HEADER in record.headers and GUESSED_YEAR_HEADER not in record.headers
        return best.time_ms, None if is_year_stated else best.added_year

    def _overridden_time(self, own_fields: Fields, layers: list[Layer], event_ms: int) -> RecordTime | None:
        """Return a timestamp that contradicts the event time in a shipper's header or envelope."""
        if EVENT_TIME_HEADER not in own_fields:
            if len(layers) == 1 or layers[0].parsed.format != JSON or _JOURNAL_TIME_FIELD in own_fields:
                return None
            layers = layers[1:]
        headers = self.record.headers
        for parsed, _ in layers:
            if parsed.timestamp:
                time = record_time(
                    parsed.timestamp, headers, event_ms, self.zone_names
                )  # a missing year is the shipper's
            elif parsed.keys and not parsed.follows_prose:
                time = self._first_time(_without_builtin(parsed.keys), self._time_fields)
            else:
                continue
            if time and time.contradicts(event_ms):
                return time
        return None

    def _first_time(self, fields: Fields, time_fields: Sequence[str]) -> RecordTime | None:
        """Return the first valid timestamp in ``time_fields``, considering only the first value of each field."""
        headers = self.record.headers
        yearless = None
        for name in time_fields:
            if name not in fields:
                continue
            is_utc = name in _UTC_TIME_FIELDS
            time = record_time(fields[name][0], {} if is_utc else headers, self.record.time_ms, self.zone_names)
            if time and time.added_year is None:
                # The sender or the operator chose any field that is not a usual one.
                time.is_final = time.is_final or is_utc or name not in USUAL_TIME_FIELDS
                return time
            if YEAR_HEADER in headers or TIMEZONE_HEADER in headers:  # the sender expects incomplete timestamps
                yearless = yearless or time
        return yearless


def _common_fields_in(layers: list[Layer]) -> Fields:
    """Derive the common fields from the outermost layer that is the event of a known service."""
    for parsed, _ in layers:
        if parsed.format == JSON:
            if common := common_fields(parsed.keys):
                return common
            if len(layers) > 1 and Sender().of_envelope(parsed.keys).is_journal:  # any local user can write its message
                break
        elif parsed.format in (ALB, S3_ACCESS):
            return common_fields(parsed.standard)
    return {}


def shared_parents(names: Sequence[str]) -> list[str]:
    """Return the paths under which all of the fields are nested, or [] if there are fewer than two fields."""
    if len(names) <= 1 or any(map(is_builtin_field, names)):
        return []
    first = names[0][:MAX_NAME_CHARS]
    parents = [first[:index] for index, character in enumerate(first) if character == "."]
    return [parent for parent in parents if all(name.startswith(f"{parent}.") for name in names)]


def _oversized_by_headers(record: RecordData) -> Values:
    if PART_HEADER in record.headers and split_event_id(record):
        return (SPLIT,)
    return (CUT,) if record.headers.get(TRUNCATED_HEADER, "").isdigit() else ()


def _product(columns: Iterable[Iterable[str]]) -> Iterator[tuple[str | None, ...]]:
    return product(*[values or (None,) for values in columns])


def _is_json_container(header: str) -> bool:
    """Return whether a header is a JSON array or object, as HEC fields can be. Its elements are not fields."""
    parsed = parse_json(b'{"":%b}' % header.encode(errors="replace"))
    return bool(parsed and parsed.keys)


def _without_builtin(fields: Fields) -> Fields:
    """Return a copy without the names that a payload is not allowed to use."""
    if fields.keys().isdisjoint(BUILTIN_FIELDS) and HEADER_PREFIX not in "".join(
        fields
    ):  # faster than testing each name
        return dict(fields)
    return {name: values for name, values in fields.items() if not is_builtin_field(name)}
