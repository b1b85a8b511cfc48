"""Parse OpenTelemetry's ExportLogsServiceRequest from protobuf or JSON (https://opentelemetry.io/docs/specs/otlp/).

A request has three levels:

    resourceLogs[]        one per resource: the originating service and host
        scopeLogs[]       one per scope: the library or logger
            logRecords[]

Each log record becomes one entry. The payload is the same JSON for both encodings and includes the record's resource
and scope.

Log records are decoded individually, so an invalid record is stored as received without affecting the others. The
functions are cooperative generators; see stream.py.
"""

from __future__ import annotations

import json
import math
import re
from base64 import b64encode
from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any, NamedTuple

from replicad.errors import ServiceError
from replicad.ingest.entry import Entry, Flaw, canonical_json, marked, short_text
from replicad.ingest.json_stream import check_one_value, elements_named, members_of, value_at
from replicad.ingest.stream import Stream, Work
from replicad.log.parsing import fields_in, parse_request
from replicad.log.source_ids import HASH_CHARS
from replicad.wire.v1 import otlp_pb2 as pb

MAX_FIELDS = 50_000  # per decoded record, resource or scope; bounds CPU time and memory
MAX_DEPTH = 24  # maximum value nesting; each level uses three of the 100 that protobuf libraries allow
HEADERS = ("service.name", "host.name")  # resource attributes copied into record headers
UID = "log.record.uid"  # attribute containing the sender's unique ID for a record
UNDECODED = "undecoded"  # payload field that holds content that could not be decoded

Fields = dict[str, Any]

_FIELD_NUMBERS = {"resourceLogs": 1, "resource": 1, "scopeLogs": 2, "scope": 1, "logRecords": 2, "schemaUrl": 3}
#: Known fields of the request, resourceLogs and scopeLogs. At each level, the first field contains the next level.
_LEVELS = (("resourceLogs",), ("scopeLogs", "resource", "schemaUrl"), ("logRecords", "scope", "schemaUrl"))
_HAS_CONTENT = re.compile(rb"[\[{]\s*[^\s\]}]").match  # a JSON array or object that is not empty
#: JSON types are not validated before decoding, so an invalid record can raise any of these.
_UNDECODABLE = (ValueError, TypeError, AttributeError, OverflowError, RecursionError, ServiceError)


class Encoding(NamedTuple):
    """Encoding-specific operations for protobuf or JSON requests. Fields are identified by their JSON names."""

    children: Callable[[bytes, str], Iterator[bytes | None]]  # yields a repeated field's values, or None to pause
    child: Callable[[bytes, str], Work[bytes]]  # returns a singular field's value
    has_only: Callable[[bytes, tuple[str, ...]], Work[bool]]  # checks that no other field could contain records
    decode: Callable[[bytes, str], Fields]  # decodes a resource, scope or log record
    as_text: Callable[[bytes], str]  # converts undecodable content to a string
    response: Callable[[str], bytes]  # builds an ExportLogsServiceResponse with an optional warning
    status: Callable[[str], bytes]  # builds the Status of an error response


def parse_logs(stream: Stream, *, encoding: Encoding) -> Iterator[Entry | None]:
    """Yield one entry per log record, including its resource and scope. Raises ValueError."""
    content = yield from stream.rest()
    content = content.removeprefix(BOM_UTF8)
    if not content:
        return
    request_hash = sha256(content).hexdigest()[:HASH_CHARS]
    record_count = 0
    has_unknown_form = False
    for resource_logs in encoding.children(content, "resourceLogs"):
        yield None
        if resource_logs is None:
            continue
        count_before = record_count
        for record in _records(resource_logs, encoding):
            if record is None:
                yield None
            else:
                yield _entry(record, request_hash, index=record_count)
                record_count += 1
        may_hide_records = record_count == count_before and b'"body"' in resource_logs
        if may_hide_records and not (yield from _is_empty(resource_logs, encoding, level=1)):
            # The JSON holds records under different field names, as in older OTLP drafts. Store it verbatim.
            has_unknown_form = True
            yield _entry({UNDECODED: encoding.as_text(resource_logs)}, request_hash, index=record_count)
    if not record_count and not has_unknown_form and not (yield from _is_empty(content, encoding)):
        # Reporting success would hide the fact that nothing was stored.
        raise ValueError(
            "expected resourceLogs[].scopeLogs[].logRecords, but found unknown fields; send logs in OTLP 1.x format"
        )


def _is_empty(content: bytes, encoding: Encoding, *, level: int = 0) -> Work[bool]:
    """Return whether an OTLP message contains neither log records nor unknown fields that might contain some."""
    if level == len(_LEVELS) or not (yield from encoding.has_only(content, _LEVELS[level])):
        return False
    for child in encoding.children(content, _LEVELS[level][0]):
        yield
        if child is not None and not (yield from _is_empty(child, encoding, level=level + 1)):
            return False
    return True


def _records(resource_logs: bytes, encoding: Encoding) -> Iterator[Fields | None]:
    """Yield a resource's log records with the resource and scope attached. A yielded None lets other requests run."""
    encoded_resource = yield from encoding.child(resource_logs, "resource")
    resource = _decode_fields(encoded_resource, "resource", encoding)
    for scope_logs in encoding.children(resource_logs, "scopeLogs"):
        yield None
        if scope_logs is None:
            continue
        encoded_scope = yield from encoding.child(scope_logs, "scope")
        scope = _decode_fields(encoded_scope, "scope", encoding)
        shared = _without_empty({"resource": resource, "scope": scope})
        for record in encoding.children(scope_logs, "logRecords"):
            if record is None:
                yield None
            else:
                yield _decode_fields(record, "logRecords", encoding) | shared


def _decode_fields(content: bytes, kind: str, encoding: Encoding) -> Fields:
    """Decode a resource, scope or log record. Invalid content is returned as a string under UNDECODED."""
    try:
        return encoding.decode(content, kind)
    except _UNDECODABLE:
        return {UNDECODED: encoding.as_text(content)}


def _entry(record: Fields, request_hash: str, index: int) -> Entry:
    """Build the entry for the log record at position ``index`` in the request."""
    uid = record.get("attributes", {}).get(UID)
    key = None
    hash_in_key = ""
    if uid != "" and type(uid) in (str, int):  # isinstance() would also accept a bool
        key = short_text(str(uid))
        # A sender that rereads its file reports a new observed time, which would change the ID.
        record.pop("observed_time", None)
    elif _has_precise_time(record):
        # With sub-millisecond timestamps, an identical request is a retry. At millisecond precision, it could also be a
        # separate but identical event.
        key = f"{request_hash}/{index:06x}"
        hash_in_key = request_hash
    resource = record.get("resource", {})
    headers = {name: short_text(resource[name]) for name in HEADERS if isinstance(resource.get(name), str)}
    if key and "body" in record:
        # The record was decoded, but may have unknown fields. OTLP says to ignore them, and keeping them would change
        # the payload from which the ID is derived.
        record.pop(UNDECODED, None)
    is_undecoded = any(UNDECODED in fields for fields in (record, resource, record.get("scope", {})))
    entry = Entry(key, canonical_json(record), headers, hash_in_key)
    return marked(entry, Flaw.UNDECODED) if is_undecoded else entry


def _has_precise_time(record: Fields) -> bool:
    """Return whether either of the record's timestamps has sub-millisecond precision."""
    for name in ("time", "observed_time"):  # noqa: SIM110 - avoids creating a generator for every record
        if name in record and not record[name].endswith("000000Z"):
            return True
    return False


def _record(*, body: object, time: int, observed_time: int, **others: object) -> Fields:
    """Return a log record's fields, omitting empty ones. The body is kept even if it is 0 or ""."""
    fields = _without_empty({"time": _time_text(time), "observed_time": _time_text(observed_time), **others})
    return fields if body is None else fields | {"body": body}


def _without_empty(fields: Mapping[str, object]) -> Fields:
    return {name: value for name, value in fields.items() if value}


def _time_text(time_ns: int) -> str:
    """Format a timestamp as RFC 3339, or return "" if it is unset.

    Timestamps are stored as strings because many JSON parsers would lose precision on an integer count of nanoseconds.
    """
    if not 0 <= time_ns < 1 << 64:
        raise ValueError("timestamp out of range")
    if not time_ns:
        return ""
    seconds, nanoseconds = divmod(time_ns, 10**9)
    date_and_time = datetime.fromtimestamp(seconds, UTC).isoformat().removesuffix("+00:00")
    return f"{date_and_time}.{nanoseconds:09}Z"


def _double(value: float) -> float | str:
    """Return the number, converting NaN and infinities to strings because JSON cannot represent them."""
    return value if math.isfinite(value) else json.dumps(value)


def _deeper(depth: int) -> int:
    """Return the depth of the values inside an array or a map. Raises ValueError beyond MAX_DEPTH."""
    if depth >= MAX_DEPTH:
        raise ValueError("values are nested too deeply")
    return depth + 1


# --- protobuf ---------------------------------------------------------------------------------------------------------


def _protobuf_children(content: bytes, name: str) -> Iterator[bytes | None]:
    """Yield each value of the named field. For any other field, yield None to let other requests run."""
    for number, value in fields_in(memoryview(content), "OTLP"):
        yield bytes(value) if number == _FIELD_NUMBERS[name] and value is not None else None


def _protobuf_child(content: bytes, name: str) -> Work[bytes]:
    """Return a singular field's value. Multiple occurrences are concatenated, which protobuf treats as a merge."""
    merged = bytearray()
    for value in _protobuf_children(content, name):
        merged += value or b""
        yield
    return bytes(merged)


def _protobuf_has_only(content: bytes, names: tuple[str, ...]) -> Work[bool]:
    numbers = [_FIELD_NUMBERS[name] for name in names]
    for number, value in fields_in(memoryview(content), "OTLP"):
        if number not in numbers or value is None:
            return False
        yield
    return True


def _protobuf_decode(content: bytes, kind: str) -> Fields:
    if kind == "resource":
        return _protobuf_map(parse_request(pb.OtlpResource, content, fields=MAX_FIELDS).attributes)
    if kind == "scope":
        scope = parse_request(pb.OtlpScope, content, fields=MAX_FIELDS)
        return _without_empty(
            {"name": _text(scope.name), "version": _text(scope.version), "attributes": _protobuf_map(scope.attributes)}
        )
    record = parse_request(pb.OtlpLogRecord, content, fields=MAX_FIELDS)
    return _record(
        body=_protobuf_value(record.body, depth=0),
        time=record.time_unix_nano,
        observed_time=record.observed_time_unix_nano,
        severity_number=record.severity_number,
        severity_text=_text(record.severity_text),
        attributes=_protobuf_map(record.attributes),
        dropped_attributes_count=record.dropped_attributes_count,
        flags=record.flags,
        trace_id=record.trace_id.hex(),
        span_id=record.span_id.hex(),
        event_name=_text(record.event_name),
    )


def _protobuf_map(pairs: Iterable[pb.OtlpKeyValue], depth: int = 0) -> Fields:
    return {_text(pair.key): _protobuf_value(pair.value, depth) for pair in pairs}


def _protobuf_value(value: pb.OtlpValue, depth: int) -> object:
    """Convert an OTLP AnyValue to a JSON-serializable value, or None if it is empty."""
    kind = value.WhichOneof("value")
    if kind == "array_value":
        return [_protobuf_value(element, _deeper(depth)) for element in value.array_value.values]
    if kind == "kvlist_value":
        return _protobuf_map(value.kvlist_value.values, _deeper(depth))
    if kind is None:
        return None
    convert = _PROTOBUF_SCALARS[kind]
    return convert(getattr(value, kind))


def _protobuf_response(warning: str) -> bytes:
    response = pb.OtlpResponse()
    if warning:
        response.partial_success.error_message = warning
    return response.SerializeToString()


def _protobuf_status(message: str) -> bytes:
    return pb.OtlpStatus(message=message.encode(errors="backslashreplace").decode()).SerializeToString()


def _text(content: bytes) -> str:
    return content.decode(errors="backslashreplace")


def _base64(content: bytes) -> str:
    return b64encode(content).decode()


_PROTOBUF_SCALARS: Mapping[str, Callable[[Any], object]] = {
    "string_value": _text,
    "bool_value": bool,
    "int_value": int,
    "double_value": _double,
    "bytes_value": _base64,
}

# --- JSON -------------------------------------------------------------------------------------------------------------


def _json_children(content: bytes, name: str) -> Iterator[bytes | None]:
    """Yield the elements of every array called ``name``, treating a missing or null array as empty.

    A yielded None lets other requests run.
    """
    if name == "resourceLogs":  # top level: reject trailing data, which would otherwise be lost
        yield from check_one_value(content)
    yield from elements_named(content, name)


def _json_has_only(content: bytes, names: tuple[str, ...]) -> Work[bool]:
    """Return whether ``content`` is a JSON object with no unknown fields that might contain log records.

    ``names`` lists the known fields. If at least one is present, unknown scalar fields are tolerated, because later
    OTLP versions may add such fields.
    """
    has_known = False
    has_unknown = False
    for member in members_of(content):
        yield
        if member is None:
            continue
        name, value = member
        if name in names:
            has_known = True
        elif name == "body" or _HAS_CONTENT(value):
            return False
        else:
            has_unknown = True
    return content.lstrip().startswith(b"{") and (has_known or not has_unknown)


def _json_child(content: bytes, name: str) -> Work[bytes]:
    """Return the named object, or an empty object if it is missing or null."""
    child = yield from value_at(content, (name,))
    return b"{}" if child is None or child == b"null" else child


def _json_decode(content: bytes, kind: str) -> Fields:
    # Every value follows a comma or an opening bracket, so counting those gives an upper bound.
    if len(content) > MAX_FIELDS and sum(map(content.count, (b",", b"[", b"{"))) > MAX_FIELDS:
        raise ValueError("too many fields")
    members = _without_null(_DECODE_JSON(content.decode(errors="replace")))
    attributes = _json_map(members.get("attributes", ()))
    if kind == "resource":
        return attributes
    if kind == "scope":
        name = _string(members.get("name", ""))
        version = _string(members.get("version", ""))
        return _without_empty({"name": name, "version": version, "attributes": attributes})
    unknown_names = members.keys() - _JSON_FIELDS
    return _record(
        undecoded=_text(content) if unknown_names else "",
        body=_json_value(members.get("body", {}), depth=0),
        time=int(members.get("timeUnixNano", 0)),
        observed_time=int(members.get("observedTimeUnixNano", 0)),
        severity_number=_json_severity(members.get("severityNumber", 0)),
        severity_text=_string(members.get("severityText", "")),
        attributes=attributes,
        dropped_attributes_count=int(members.get("droppedAttributesCount", 0)),
        flags=int(members.get("flags", 0)),
        trace_id=members.get("traceId", "").lower(),
        span_id=members.get("spanId", "").lower(),
        event_name=_string(members.get("eventName", "")),
    )


def _json_severity(value: Any) -> int:
    """Convert a severity to its number. Names are accepted too, because protobuf's JSON mapping emits them."""
    return _SEVERITIES.index(value) + 1 if value in _SEVERITIES else int(value)


def _json_map(pairs: Iterable[Any], depth: int = 0) -> Fields:
    return {_string(pair.get("key", "")): _json_value(pair.get("value") or {}, depth) for pair in pairs}


def _json_value(value: Any, depth: int) -> object:
    """Convert an OTLP AnyValue such as {"intValue": "1"} to a plain value, or None if it is empty."""
    if not (fields := _without_null(value)):
        return None
    [(kind, content)] = fields.items()  # raises ValueError if the value has several types
    if kind == "arrayValue":
        return [_json_value(element, _deeper(depth)) for element in content.get("values") or ()]
    if kind == "kvlistValue":
        return _json_map(content.get("values") or (), _deeper(depth))
    if kind not in _JSON_SCALARS:
        raise ValueError("a value has an unknown type")
    return _JSON_SCALARS[kind](content)


def _json_response(warning: str) -> bytes:
    return canonical_json({"partialSuccess": {"errorMessage": warning}} if warning else {})


def _json_status(message: str) -> bytes:
    return canonical_json({"message": message})


def _without_null(value: Any) -> Fields:
    return {name: content for name, content in value.items() if content is not None}


def _string(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError("a value is not a string")
    return value


_DECODE_JSON = json.JSONDecoder(strict=False).decode
_SEVERITIES = [
    f"SEVERITY_NUMBER_{level}{step}"
    for level in ("TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL")
    for step in ("", "2", "3", "4")
]
_JSON_FIELDS = {field.camelcase_name for field in pb.OtlpLogRecord.DESCRIPTOR.fields}
_JSON_SCALARS: Mapping[str, Callable[[Any], object]] = {
    "stringValue": _string,
    "boolValue": bool,
    "intValue": int,
    "doubleValue": lambda value: _double(float(value)),
    "bytesValue": _string,
}

#: Encodings keyed by Content-Type.
FORMATS = {
    "application/x-protobuf": Encoding(
        _protobuf_children,
        _protobuf_child,
        _protobuf_has_only,
        _protobuf_decode,
        _base64,
        _protobuf_response,
        _protobuf_status,
    ),
    "application/json": Encoding(
        _json_children, _json_child, _json_has_only, _json_decode, _text, _json_response, _json_status
    ),
}
