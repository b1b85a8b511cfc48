"""Parse node status responses."""

from __future__ import annotations

from typing import Any

from replicad.client.types import NodeKey, NodeStatus, Status
from replicad.log.parsing import parse_peer
from replicad.progress import Progress
from replicad.v1 import log_pb2 as public_pb2
from replicad.wire.consumers import consumer_of
from replicad.wire.problems import problem_of
from replicad.wire.v1 import log_pb2


def status_of(response: bytes) -> Status:
    """Decode a serialized StatusResponse. Raises PeerError."""
    return status_from_message(parse_peer(log_pb2.StatusResponse, response))


def status_from_message(message: log_pb2.StatusResponse) -> Status:
    """Convert a StatusResponse to a :class:`Status`, which uses the same field names."""
    fields: dict[str, Any] = {name: getattr(message, name) for name in Status._fields}
    for optional in (
        "spare",
        "heard_ms",
        "obstacle",
        "indexed",
        "timestamp_ms",
        "erasure_free_bytes",
        "expected_senders",
    ):
        if not message.HasField(optional):  # protobuf's defaults, 0 and "", are meaningful values here
            fields[optional] = None
    fields["wait_for"] = tuple(message.wait_for)
    fields["public_keys"] = tuple(message.public_keys)
    fields["erasure_keys"] = tuple(message.erasure_keys)
    fields["nodes"] = tuple(map(_node_status, message.nodes))
    fields["problems"] = tuple(map(problem_of, message.problems))
    fields["consumers"] = tuple(map(consumer_of, message.consumers))
    fields["progress"] = tuple(map(_progress, message.progress))
    return Status(**fields)


def _progress(message: public_pb2.Progress) -> Progress:
    remaining_ms = message.remaining_ms if message.HasField("remaining_ms") else None
    return Progress(message.work, message.done, message.total, message.unit, remaining_ms)


def _node_status(node: log_pb2.NodeStatus) -> NodeStatus:
    return NodeStatus(
        node.name,
        node.address,
        node.role,
        node.health,
        node.size,
        node.lag,
        node.detail,
        keys=tuple(NodeKey(key.key_id, key.until if key.HasField("until") else None) for key in node.keys),
        voter=not node.no_vote,
        priority=node.priority,
        partial=node.partial,
        link_down=node.link_down,
        ready=node.ready,
        calls=node.calls,
    )
