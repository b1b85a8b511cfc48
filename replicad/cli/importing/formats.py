"""Recognize JSON documents that wrap an array of events, and explain why a file has no event times."""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from replicad.ingest.dating import EVENT_TIME_KEY, SEARCHED_BYTES, TIMESTAMP
from replicad.ingest.entry import canonical_json
from replicad.ingest.json_stream import decoded, enter_array, members_of
from replicad.ingest.stream import Stream
from replicad.query.event import UNDATED, Event
from replicad.query.times import is_date, time_ns
from replicad.wire.records import Record

MAX_DEPTH = 4  # at which to look for an array of events or a timestamp
MAX_ARRAYS = 8  # tried in a document that is too large to decode


class Wrapper(NamedTuple):
    """A JSON object whose member ``array`` contains the events.

    Splitting discards the rest of the object, so it may have no members other than the ``metadata``, a regular
    expression. An event that merely has a field named ``items`` is thus left alone.
    """

    name: str
    array: str
    metadata: str = ""
    event_id: str = ""  # only if it is unique and cannot be personal data, because IDs survive an erasure


WRAPPERS = (
    Wrapper("CloudTrail", "Records", event_id="eventID"),
    Wrapper("Azure", "records"),
    Wrapper("Microsoft Graph or Azure", "value", r"@odata\..*|nextLink"),
    Wrapper("Google Workspace", "items", "kind|etag|nextPageToken"),
    Wrapper("CloudWatch Logs", "logEvents", "messageType|owner|logGroup|logStream|subscriptionFilters|policyLevel"),
    Wrapper("CloudWatch Logs", "events", "searchedLogStreams|next(?:Forward|Backward)?Token|NextToken"),
)
_DIGEST_MEMBERS = {"awsAccountId", "digestStartTime", "digestS3Object"}
_ARRAY_OF_OBJECTS = re.compile(rb'"([^"\\]{1,256})"\s*:\s*\[\s*\{')
_ELEMENT = re.compile(rb"\s*[{\]]")
_TIME_NAME = re.compile(r"time|date|created|occurred|(?:\b|_)(?:at|ts)$", re.IGNORECASE)


def is_digest(start: bytes) -> bool:
    """Return whether a file that starts like this is a CloudTrail digest, which contains hashes instead of events."""
    return b'"digestStartTime"' in start and _DIGEST_MEMBERS.issubset(_member_names(start))


def known_wrapper(start: bytes) -> Wrapper | None:
    """Return the wrapper with which a file starts, if any."""
    names = _member_names(start)
    for wrapper in WRAPPERS:
        has_only_metadata = all(name == wrapper.array or re.fullmatch(wrapper.metadata, name) for name in names)
        if has_only_metadata and _has_event_array(start, wrapper.array):
            # S3 notifications have the same wrapper as CloudTrail, but no event IDs.
            return wrapper if f'"{wrapper.event_id}"'.encode() in start else wrapper._replace(event_id="")
    return None


def _member_names(start: bytes) -> list[str]:
    """Return the names of the first object's members, as far as they are complete within ``start``."""
    names = []
    with suppress(ValueError):
        for member in members_of(start):
            if member:
                names.append(member[0])
    return names


def _has_event_array(start: bytes, name: str) -> bool:
    stream = Stream(start)
    try:
        for _ in enter_array(stream, (name,)):
            pass
    except ValueError:
        return False
    return bool(_ELEMENT.match(stream.data, stream.at)) or not stream.data[stream.at :].strip()


def large_array(start: bytes) -> str:
    """Return the pointer to a top-level array of objects that is still open at the end of ``start``, or ""."""
    complete = _member_names(start)
    names = dict.fromkeys(name.decode(errors="replace") for name in _ARRAY_OF_OBJECTS.findall(start))
    candidates = [name for name in names if name not in complete][:MAX_ARRAYS]
    return next((_pointer("", name) for name in candidates if _has_event_array(start, name)), "")


class EventArray(NamedTuple):
    """An array of objects within an entry."""

    pointer: str
    length: int
    is_dated: bool  # its first element has an event time


def event_array(payload: bytes) -> EventArray | None:
    """Return the array of objects in an entry that looks most like its events, or None if there is no such array."""
    arrays = [
        EventArray(pointer, len(value), _has_time(value[0]))
        for pointer, value in _values(_document(payload))
        if isinstance(value, list) and value and isinstance(value[0], dict)
    ]
    return max(arrays, key=lambda array: (array.is_dated, array.length), default=None)


def _has_time(element: dict[str, Any]) -> bool:
    return "false" in event_of(canonical_json(element), {}).values(UNDATED)


def event_of(payload: bytes, headers: Mapping[str, str]) -> Event:
    """Return what a node with the default search settings would extract from a record that arrives now."""
    return Event(Record(0, 0, time.time_ns() // 1_000_000, "", "", headers, payload, True, False))


def time_remedy(payload: bytes) -> str:
    """Return advice on how to date an undated entry, or "" if nothing in it looks like its time."""
    candidates = [
        (not _TIME_NAME.search(pointer), pointer)
        for pointer, value in _values(_document(payload))
        # A number can look like a Unix time by chance.
        if isinstance(value, str) and time_ns(value) and not is_date(value)
        if _TIME_NAME.search(pointer) or not value.replace(".", "").isdigit()
    ]
    if candidates:
        _, pointer = min(candidates, key=lambda candidate: candidate[0])
        return f"if {pointer} is the time, import this file with --header {shlex.quote(f'{EVENT_TIME_KEY}:{pointer}')}"
    match = TIMESTAMP.search(payload, 0, SEARCHED_BYTES)
    abbreviation = match["zone"].strip().decode() if match else ""
    if abbreviation.endswith("T") and abbreviation not in ("GMT", "GET", "PUT", "POST"):
        return f"add --timezone with the name of a zone that uses {abbreviation}, in the form Europe/Berlin"
    return ""


def _document(payload: bytes) -> Any:
    try:
        return decoded(payload)
    except RecursionError:
        return None


def _values(document: Any, pointer: str = "", depth: int = 1) -> Iterator[tuple[str, Any]]:
    """Yield the members of nested objects with their JSON pointers, outer ones first."""
    if not isinstance(document, dict) or depth > MAX_DEPTH:
        return
    members = [(_pointer(pointer, name), value) for name, value in document.items()]
    yield from members
    for inner_pointer, value in members:
        yield from _values(value, inner_pointer, depth + 1)


def _pointer(parent: str, name: str) -> str:
    return f"{parent}/{name.replace('~', '~0').replace('/', '~1')}"
