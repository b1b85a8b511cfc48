"""Post through a worker, if the client cannot connect to the master.

Workers forward only the public PostStream. It costs more for each message, so it is not the usual way.
"""

from __future__ import annotations

from replicad.errors import NotMaster, ServiceError
from replicad.log.parsing import parse_peer
from replicad.log.record import decode_headers
from replicad.log.results import FrameResult, Run
from replicad.v1 import log_pb2 as public
from replicad.wire.errors import error_from_detail
from replicad.wire.v1 import log_pb2 as internal

DETOUR_S = 1.0  # for which workers must name a master that takes no connection; after a crash they stop sooner


class Detour:
    """Decides whether a new stream goes through a worker."""

    def __init__(self) -> None:
        self._master, self._since = "", 0.0

    def is_needed(self, last_error: ServiceError | None, connected: str, now: float) -> bool:
        """``last_error`` has ended the previous stream. ``connected`` is the address that the client has reached."""
        if not isinstance(last_error, NotMaster) or last_error.master_address in ("", connected):
            self._master = ""
        elif last_error.master_address != self._master:
            self._master, self._since = last_error.master_address, now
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
    results = list(enumerate(response.results))
    posted = [(index, each.posted) for index, each in results if each.HasField("posted")]
    runs = [Run(index, 1, each.offset, each.duplicate) for index, each in posted]
    errors = [(index, error_from_detail(each.error)) for index, each in results if each.HasField("error")]
    return [FrameResult(response.sequence, runs, errors, nodes=min((each.nodes for _, each in posted), default=0))]
