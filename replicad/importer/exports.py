"""Recognize the JSON exports of known services, and documents that wrap an array of events."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple

from replicad.ingest.entry import short_text
from replicad.ingest.json_stream import decoded, enter_array, members_of
from replicad.ingest.stream import Stream
from replicad.log.record import header_key_fault

MAX_DEPTH = 4  # at which to look for an array of events or a timestamp
MAX_ARRAYS = 8  # tried in a document that is too large to decode
MAX_WRAPPER_HEADERS = 16
WRAPPER_PREFIX = "wrapper."


class Export(NamedTuple):
    """The events of a service, which have all of these ``members``.

    Attributes:
        ids: The pointers to an event's ID. It must not be personal data, because IDs survive an erasure.
        date_order: How the service writes numeric dates, which are then in UTC.
    """

    name: str
    members: set[str]
    ids: tuple[str, ...] = ()
    date_order: str = ""


EXPORTS = (
    Export("CloudTrail", {"eventID", "eventTime", "eventName"}, ("/eventID",)),
    Export("CloudWatch Logs", {"eventId", "logStreamName", "timestamp"}, ("/eventId",)),
    Export("Okta", {"uuid", "published", "eventType"}, ("/uuid",)),
    Export("Microsoft 365", {"Id", "CreationTime", "Operation"}, ("/Id",)),
    Export("Entra", {"id", "createdDateTime", "userPrincipalName", "appId"}, ("/id",)),
    Export("Entra", {"id", "activityDateTime", "activityDisplayName"}, ("/id",)),
    Export("GitHub", {"_document_id", "action"}, ("/_document_id",)),
    Export("Google Cloud", {"insertId", "logName", "protoPayload"}, ("/insertId",)),
    Export("Google Workspace", {"id", "actor", "events", "etag"}, ("/id/uniqueQualifier", "/id/time")),
    Export("Kubernetes", {"auditID", "stageTimestamp"}, ("/stageTimestamp", "/auditID")),
    Export("Azure", {"time", "category", "operationName"}, date_order="mdy"),
)


def known_export(payload: bytes) -> Export | None:
    """Return the service that has written an event, if it is a known one."""
    event = document_of(payload)
    return next((export for export in EXPORTS if export.members <= event.keys()), None)


class Wrapper(NamedTuple):
    """A JSON object whose member ``array`` contains the events.

    The object may have no members other than the ``metadata``, a regular expression. An event that merely has a field
    named ``items`` is thus left alone.
    """

    name: str
    array: str
    metadata: str = ""
    event_id: str = ""  # as in Export
    has_origin: bool = False  # the metadata says something about the events


_SUBSCRIPTION = "messageType|owner|logGroup|logStream|subscriptionFilters|policyLevel"
WRAPPERS = (
    Wrapper("CloudTrail", "Records", event_id="eventID"),
    Wrapper("Azure", "records"),
    Wrapper("Microsoft Graph or Azure", "value", r"@odata\..*|nextLink"),
    Wrapper("Google Workspace", "items", "kind|etag|nextPageToken"),
    Wrapper("CloudWatch Logs", "logEvents", _SUBSCRIPTION, event_id="id", has_origin=True),
    Wrapper("CloudWatch Logs", "events", "searchedLogStreams|next(?:Forward|Backward)?Token|NextToken"),
)
#: A page's token or link may be a credential.
_PAGING = re.compile("token|cursor|link|^next|^etag$", re.IGNORECASE)
_DIGEST_MEMBERS = {"awsAccountId", "digestStartTime", "digestS3Object"}
_ARRAY_OF_OBJECTS = re.compile(rb'"([^"\\]{1,256})"\s*:\s*\[\s*\{')
_ELEMENT = re.compile(rb"\s*[{\]]")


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


def wrapper_headers(wrapper: bytes) -> dict[str, str]:
    """Return a wrapper's strings, numbers and booleans as headers for its events."""
    scalars = (
        (WRAPPER_PREFIX + name, decoded(value) if value.startswith(b'"') else value.decode())
        for name, value in _members(wrapper)
        if not value.startswith((b"{", b"[", b"null", b'""')) and not _PAGING.search(name)
    )
    valid = (
        (key, short_text(value)) for key, value in scalars if value and len(key) < 64 and not header_key_fault(key)
    )
    return dict(islice(valid, MAX_WRAPPER_HEADERS))


def _members(start: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield the members of the first object, as far as they are complete within ``start``."""
    with suppress(ValueError):
        yield from filter(None, members_of(start))


def _member_names(start: bytes) -> list[str]:
    return [name for name, _ in _members(start)]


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
    return next((pointer_to(name) for name in candidates if _has_event_array(start, name)), "")


def document_of(payload: bytes) -> dict[str, Any]:
    """Return the JSON object in a payload, with numbers as strings, or an empty one."""
    with suppress(RecursionError):
        if payload.startswith(b"{"):
            return decoded(payload) or {}
    return {}


def values_in(document: Any, pointer: str = "", depth: int = 1) -> Iterator[tuple[str, Any]]:
    """Yield the members of nested objects with their JSON pointers, outer ones first."""
    if not isinstance(document, dict) or depth > MAX_DEPTH:
        return
    members = [(pointer + pointer_to(name), value) for name, value in document.items()]
    yield from members
    for inner_pointer, value in members:
        yield from values_in(value, inner_pointer, depth + 1)


def pointer_to(name: str) -> str:
    return f"/{name.replace('~', '~0').replace('/', '~1')}"
