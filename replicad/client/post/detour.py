"""Post through a worker, if the client cannot connect to the master.

Workers forward only the public PostStream. It costs more for each message, so it is not the usual way.

A worker is a node that is not the master. The functions here translate between the library's own frames (groups of
messages) and the messages of that public method.
"""

from __future__ import annotations

from replicad.errors import NotMaster, ServiceError
from replicad.log.parsing import parse_peer
from replicad.log.record import decode_headers
from replicad.log.results import FrameResult, Run
from replicad.v1 import log_pb2 as public
from replicad.wire.errors import error_from_detail
from replicad.wire.v1 import log_pb2 as internal

#: Workers must name an unreachable master for this long. If it has crashed, they stop naming it sooner.
DETOUR_S = 1.0


class Detour:
    """Decides whether a new stream goes through a worker."""

    def __init__(self) -> None:
        self._master = ""  # the address of a master that a worker has named, and that the client did not reach
        self._since = 0.0  # when it was first named

    def is_needed(self, last_error: ServiceError | None, connected: str, now: float) -> bool:
        """Return whether the new stream must ask the node to forward the posts.

        Args:
            last_error: The error that has ended the previous stream.
            connected: The address that the client has reached now.
            now: The time in seconds, by the loop's clock.
        """
        if not isinstance(last_error, NotMaster) or last_error.master_address in ("", connected):
            self._master = ""
        elif last_error.master_address != self._master:
            self._master = last_error.master_address
            self._since = now
        return bool(self._master) and now - self._since >= DETOUR_S


def public_request(encoded_frame: bytes) -> bytes:
    """Return a PostFrame as a PostStreamRequest."""
    frame = internal.PostFrame.FromString(encoded_frame)
    request = public.PostStreamRequest(
        sequence=frame.sequence, write_concern=frame.write_concern, timeout_ms=frame.timeout_ms
    )
    all_headers = frame.headers or [b""] * len(frame.ids)
    for message_id, payload, headers in zip(frame.ids, frame.payloads, all_headers, strict=True):
        request.messages.add(id=message_id, payload=payload, headers=decode_headers(headers))
    return request.SerializeToString()


def public_results(data: bytes) -> list[FrameResult]:
    """Decode a PostStreamResponse. Raises PeerError."""
    response = parse_peer(public.PostStreamResponse, data)
    if response.HasField("error"):
        return [FrameResult(response.sequence, error=error_from_detail(response.error))]
    runs = []
    errors = []
    node_counts = []
    for index, result in enumerate(response.results):
        if result.HasField("posted"):
            posted = result.posted
            runs.append(Run(first_index=index, count=1, first_offset=posted.offset, duplicate=posted.duplicate))
            node_counts.append(posted.nodes)
        elif result.HasField("error"):
            errors.append((index, error_from_detail(result.error)))
    return [FrameResult(response.sequence, runs, errors, nodes=min(node_counts, default=0))]
