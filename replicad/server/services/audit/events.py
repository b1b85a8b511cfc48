"""Encode audit events for delivery to the master and convert them to messages (docs/internals/formats.md)."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from replicad.errors import BadRequest
from replicad.log.parsing import parse_request
from replicad.log.record import (
    READ_PREFIX,
    RESERVED_HEADER_PREFIX,
    RESERVED_ID_PREFIX,
    TYPE_HEADER,
    Messages,
    encode_headers,
)
from replicad.wire.v1 import replication_pb2 as pb

ID_BYTES = 16  # IDs are random so that they cannot be claimed in advance
PAYLOAD_BYTES = 32 << 10  # per event
REQUEST_EVENTS = 32  # so that a request fits in a 1 MiB batch

EVENT_HEADER = f"{RESERVED_HEADER_PREFIX}event"
READ_EVENT = "read"


class AuditEvent(NamedTuple):
    """An audited event on a node. See proto/replicad/wire/v1/replication.proto for the field formats."""

    id: str
    name: str
    payload: str


class AuditRequest(NamedTuple):
    """A request with 1 to REQUEST_EVENTS audit events. ``cluster`` and ``node`` are not verified."""

    cluster: str
    node: str
    events: Sequence[AuditEvent]


def encode_audit_request(request: AuditRequest) -> bytes:
    """Encode an AuditRequest message."""
    events = [pb.AuditEvent(id=event.id, name=event.name, payload=event.payload) for event in request.events]
    return pb.AuditRequest(cluster=request.cluster, node=request.node, events=events).SerializeToString()


def decode_audit_request(data: bytes) -> AuditRequest:
    """Decode and validate an AuditRequest message. Raises BadRequest."""
    request = parse_request(pb.AuditRequest, data)
    if not 1 <= len(request.events) <= REQUEST_EVENTS:
        raise BadRequest(f"the request must contain 1 to {REQUEST_EVENTS} events, not {len(request.events)}")
    events = [AuditEvent(event.id, event.name, event.payload) for event in request.events]
    for index, event in enumerate(events):
        if not _is_valid(event):
            raise BadRequest(f"event {index} has an invalid ID, name or payload; see {pb.DESCRIPTOR.name}")
    return AuditRequest(request.cluster, request.node, events)


def _is_valid(event: AuditEvent) -> bool:
    """Validate each field's format. The payload is not parsed, but must be printable ASCII enclosed in braces."""
    return bool(
        re.fullmatch(f"[0-9a-f]{{{2 * ID_BYTES}}}", event.id)
        and re.fullmatch("[a-z_]{1,32}", event.name)
        and len(event.payload) <= PAYLOAD_BYTES
        and re.fullmatch(r"\{[ -~]*\}", event.payload)
    )


def _record_id(node: str, event: AuditEvent) -> str:
    prefix = READ_PREFIX if event.name == READ_EVENT else f"{RESERVED_ID_PREFIX}audit:"
    return f"{prefix}{node}:{event.id}"


def audit_messages(node: str, events: Sequence[AuditEvent]) -> Messages:
    """Convert a node's events to messages. Their IDs and headers are reserved, so clients cannot forge them."""
    ids = [_record_id(node, event) for event in events]
    payloads = [event.payload.encode() for event in events]
    headers = [encode_headers({TYPE_HEADER: "audit", EVENT_HEADER: event.name}) for event in events]
    return Messages(ids, payloads, headers, sum(map(len, payloads + headers)))
