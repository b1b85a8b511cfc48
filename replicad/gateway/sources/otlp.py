"""OpenTelemetry's ExportLogsServiceRequest, as protobuf or JSON (https://opentelemetry.io/docs/specs/otlp/).

A request has three levels:

    resourceLogs[]        with a resource: the service and host that logged
        scopeLogs[]       with a scope: the library or logger
            logRecords[]

Each log record becomes one entry. Its payload is JSON, the same for both encodings, and repeats its resource and scope.

The request is taken apart down to its log records, and each is decoded alone. So one record that cannot be decoded
costs no other one, and is itself kept as it was sent. The generators pause, as stream.py explains.

An *entry* is one event of the body. Its *key* identifies it at the sender, and entry.py derives the record's id from
it, so that a retry is not stored twice.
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
from replicad.gateway.sources.entry import Entry, Flaw, canonical_json, marked, short_text
from replicad.gateway.sources.json_stream import check_one_value, elements_at, members_of, value_at
from replicad.gateway.sources.stream import Stream, Work
from replicad.log.parsing import fields_in, parse_request
from replicad.log.source_ids import HASH_CHARS
from replicad.wire.v1 import otlp_pb2 as pb

MAX_FIELDS = 50_000  # of a record, a resource or a scope that is decoded: each takes time and memory
MAX_DEPTH = 24  # of nested values; each takes three of the 100 levels that protobuf libraries allow
HEADERS = ("service.name", "host.name")  # these attributes of the resource become headers
UID = "log.record.uid"  # the attribute with which a sender identifies a record
UNDECODED = "undecoded"  # the field of a payload that has what could not be decoded

Fields = dict[str, Any]

_FIELD_NUMBERS = {"resourceLogs": 1, "resource": 1, "scopeLogs": 2, "scope": 1, "logRecords": 2, "schemaUrl": 3}
#: The fields of the request, of resourceLogs and of scopeLogs. The first one leads to the records.
_LEVELS = (("resourceLogs",), ("scopeLogs", "resource", "schemaUrl"), ("logRecords", "scope", "schemaUrl"))
_HAS_CONTENT = re.compile(rb"[\[{]\s*[^\s\]}]").match  # a JSON array or object that is not empty
#: Decoding does not check the types in JSON first, so an invalid record can raise any of these.
_UNDECODABLE = (ValueError, TypeError, AttributeError, OverflowError, RecursionError, ServiceError)


class Encoding(NamedTuple):
    """How to read a request in protobuf or in JSON. The names of fields are those in JSON."""

    children: Callable[[bytes, str], Iterator[bytes | None]]  # the values of a repeated field, and pauses
    child: Callable[[bytes, str], Work[bytes]]  # the value of a single field
    has_only: Callable[[bytes, tuple[str, ...]], Work[bool]]  # whether no other field could contain records
    decode: Callable[[bytes, str], Fields]  # a resource, a scope or one of the logRecords
    as_text: Callable[[bytes], str]  # what cannot be decoded
    response: Callable[[str], bytes]  # an ExportLogsServiceResponse with this warning, if it is not empty


def parse_logs(stream: Stream, *, encoding: Encoding) -> Iterator[Entry | None]:
    """Yield an entry for each log record, with its resource and its scope. Raises ValueError."""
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
            # This is JSON with records under other names, as older drafts of OTLP had. Store it as it is.
            has_unknown_form = True
            yield _entry({UNDECODED: encoding.as_text(resource_logs)}, request_hash, index=record_count)
    if not record_count and not has_unknown_form and not (yield from _is_empty(content, encoding)):
        # A success would hide from the sender that nothing was stored.
        raise ValueError(
            "it has unknown fields instead of logRecords in resourceLogs and scopeLogs; send OTLP 1.x logs"
        )


def _is_empty(content: bytes, encoding: Encoding, *, level: int = 0) -> Work[bool]:
    """Return whether this part of a request has no records, not even in fields that we do not know."""
    if level == len(_LEVELS) or not (yield from encoding.has_only(content, _LEVELS[level])):
        return False
    for child in encoding.children(content, _LEVELS[level][0]):
        yield
        if child is not None and not (yield from _is_empty(child, encoding, level=level + 1)):
            return False
    return True


def _records(resource_logs: bytes, encoding: Encoding) -> Iterator[Fields | None]:
    """Yield the log records of one resource, each with the resource and its scope, and None for a pause."""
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
    """Return the fields of a "resource", a "scope" or one of the "logRecords"; if it is invalid, its bytes as text."""
    try:
        return encoding.decode(content, kind)
    except _UNDECODABLE:
        return {UNDECODED: encoding.as_text(content)}


def _entry(record: Fields, request_hash: str, index: int) -> Entry:
    """Return the entry of a record. ``index`` is its position in the request with that hash."""
    uid = record.get("attributes", {}).get(UID)
    key = None
    hash_in_key = ""
    if uid != "" and type(uid) in (str, int):  # isinstance() would also accept a bool
        key = short_text(str(uid))
        # A sender that reads its file again reports a new observed time, which would change the id.
        record.pop("observed_time", None)
    elif _has_precise_time(record):
        # An equal request is then a retry. With whole milliseconds, it could as well be a second, equal event.
        key = f"{request_hash}/{index:06x}"
        hash_in_key = request_hash
    resource = record.get("resource", {})
    headers = {name: short_text(resource[name]) for name in HEADERS if isinstance(resource.get(name), str)}
    if key and "body" in record:
        # The record was decoded, but may have unknown fields. OTLP says to ignore them, and keeping them would change
        # the payload from which the id is derived.
        record.pop(UNDECODED, None)
    is_undecoded = any(UNDECODED in fields for fields in (record, resource, record.get("scope", {})))
    entry = Entry(key, canonical_json(record), headers, hash_in_key)
    return marked(entry, Flaw.UNDECODED) if is_undecoded else entry


def _has_precise_time(record: Fields) -> bool:
    """Return whether one of the record's times has a fraction of a millisecond."""
    for name in ("time", "observed_time"):  # noqa: SIM110 - runs for each record, and any() needs a generator
        if name in record and not record[name].endswith("000000Z"):
            return True
    return False


def _record(*, body: object, time: int, observed_time: int, **others: object) -> Fields:
    """Return the fields of a log record. Empty ones are left out, but a body such as 0 or "" is a value and stays."""
    fields = _without_empty({"time": _time_text(time), "observed_time": _time_text(observed_time), **others})
    return fields if body is None else fields | {"body": body}


def _without_empty(fields: Mapping[str, object]) -> Fields:
    return {name: value for name, value in fields.items() if value}


def _time_text(time_ns: int) -> str:
    """Return RFC 3339 with nanoseconds, because many programs round so large a number; "" for no time."""
    if not 0 <= time_ns < 1 << 64:
        raise ValueError("a time is out of range")
    if not time_ns:
        return ""
    seconds, nanoseconds = divmod(time_ns, 10**9)
    date_and_time = datetime.fromtimestamp(seconds, UTC).isoformat().removesuffix("+00:00")
    return f"{date_and_time}.{nanoseconds:09}Z"


def _double(value: float) -> float | str:
    """Return the number; NaN and the infinities as text, because JSON does not have them."""
    return value if math.isfinite(value) else json.dumps(value)


def _deeper(depth: int) -> int:
    """Return the depth of the values inside an array or a map. Raises ValueError beyond MAX_DEPTH."""
    if depth >= MAX_DEPTH:
        raise ValueError("values are nested too deeply")
    return depth + 1


# --- protobuf ---------------------------------------------------------------------------------------------------------


def _protobuf_children(content: bytes, name: str) -> Iterator[bytes | None]:
    """Yield the values of the field with this name, and a pause for each other field."""
    for number, value in fields_in(memoryview(content), "OTLP"):
        yield bytes(value) if number == _FIELD_NUMBERS[name] and value is not None else None


def _protobuf_child(content: bytes, name: str) -> Work[bytes]:
    """Return the value of a single field. If it occurs several times, protobuf merges the values as if joined."""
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
    """Return OTLP's AnyValue as a value for JSON; None if it is empty."""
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
    """Yield the elements of each array with this name, and pauses. A missing array or null has none."""
    if name == "resourceLogs":  # the content is the whole request; whatever follows its first value would be lost
        yield from check_one_value(content)
    for member in members_of(content):
        yield None
        if member is None:
            continue
        member_name, array = member
        if member_name == name and array != b"null":
            for element in elements_at(Stream(array), ()):
                yield None if element is None else element.content


def _json_has_only(content: bytes, names: tuple[str, ...]) -> Work[bool]:
    """Tolerate unknown scalars next to a known field, because later OTLP versions may add some."""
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
    """Return the object with this name; an empty one if it is missing or null."""
    child = yield from value_at(content, (name,))
    return b"{}" if child is None or child == b"null" else child


def _json_decode(content: bytes, kind: str) -> Fields:
    # Each value follows a comma or an opening bracket, so their number is an upper bound.
    if len(content) > MAX_FIELDS and sum(map(content.count, (b",", b"[", b"{"))) > MAX_FIELDS:
        raise ValueError("too many fields")
    members = _without_null(json.loads(content.decode(errors="replace"), strict=False))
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
    """Return the severity as a number from 1. OTLP requires the number, but protobuf's own JSON has the name."""
    return _SEVERITIES.index(value) + 1 if value in _SEVERITIES else int(value)


def _json_map(pairs: Iterable[Any], depth: int = 0) -> Fields:
    return {_string(pair.get("key", "")): _json_value(pair.get("value") or {}, depth) for pair in pairs}


def _json_value(value: Any, depth: int) -> object:
    """Return OTLP's AnyValue, such as {"intValue": "1"}, as a plain value; None if it is empty."""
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


def _without_null(value: Any) -> Fields:
    return {name: content for name, content in value.items() if content is not None}


def _string(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError("a value is not a string")
    return value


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

#: By Content-Type.
FORMATS = {
    "application/x-protobuf": Encoding(
        _protobuf_children, _protobuf_child, _protobuf_has_only, _protobuf_decode, _base64, _protobuf_response
    ),
    "application/json": Encoding(_json_children, _json_child, _json_has_only, _json_decode, _text, _json_response),
}
