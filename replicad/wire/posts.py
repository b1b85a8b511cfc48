"""Encode and decode post frames and their results.

The decoders check that every message is valid and that the frame fits in a single batch. For speed, they validate all
of a frame's messages together, and examine the messages individually only to identify an invalid one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import TypeVar

from replicad.core.settings import BATCH_RECORDS
from replicad.errors import BadRequest, ReplicadError, ServiceError, TooLarge
from replicad.log.parsing import malformed, parse_peer, parse_request, varint_at
from replicad.log.record import (
    Messages,
    are_valid_ids,
    check_encoded_headers,
    encode_headers,
    id_fault,
)
from replicad.log.results import FrameResult, Run
from replicad.v1 import log_pb2 as public
from replicad.wire.errors import error_from_detail, error_to_detail
from replicad.wire.v1 import log_pb2 as pb

#: The maximum total number of headers in a frame. Validating this many blocks the master for about 60 ms.
FRAME_HEADERS = 8 * BATCH_RECORDS
#: Larger frames have their fields counted before parsing. The client library keeps its multi-message frames below this
#: size, so they avoid that cost.
SMALL_FRAME_BYTES = 1100 << 10

_SEQUENCE_TAG = b"\x08"  # the protobuf tag of field 1, ``sequence``

F = TypeVar("F", pb.PostFrame, public.PostStreamRequest)
#: Called with a frame's message count before the messages are decoded. Raises ServiceError to reject the frame.
Admit = Callable[[int], object]


def admit_all(count: int) -> None:
    """Accept every frame."""


@dataclass(frozen=True, slots=True)
class PostFrame:
    """Messages that a client posts together, all with one write concern."""

    sequence: int  # chosen by the client and echoed in the result
    messages: Messages
    write_concern: str  # as sent by the client; "" selects the configured default
    timeout_ms: int  # 0 selects the configured default
    expected_size: int | None = None  # post only if the log size equals this value


class FrameError(ReplicadError):
    """The entire frame was rejected, and none of its messages was posted.

    The server sends ``error`` as the frame's result and keeps the gRPC stream open.
    """

    def __init__(self, sequence: int, error: ServiceError, messages: int = 1) -> None:
        super().__init__(f"frame {sequence}: {error}")
        self.sequence = sequence
        self.error = error
        self.messages = max(1, messages)  # the message count, for metrics


def encode_post_frame(
    sequence: int,
    ids: Sequence[str],
    payloads: Sequence[bytes],
    headers: Sequence[bytes],
    *,
    write_concern: str,
    timeout_ms: int,
) -> bytes:
    """Encode a PostFrame message. ``headers`` is either empty or holds one encode_headers() result per ID."""
    return pb.PostFrame(
        sequence=sequence,
        ids=ids,
        payloads=payloads,
        headers=headers,
        write_concern=write_concern,
        timeout_ms=timeout_ms,
    ).SerializeToString()


def decode_post_frame(data: bytes, *, payload_bytes: int, frame_bytes: int, admit: Admit = admit_all) -> PostFrame:
    """Decode and validate a client's frame.

    Args:
        data: An encoded PostFrame message.
        payload_bytes: The maximum size of one payload.
        frame_bytes: The amount by which the total size of payloads and headers may exceed ``payload_bytes``.
        admit: Called with the message count before the messages are validated.

    Raises:
        BadRequest: The data is not a PostFrame message.
        FrameError: The frame was rejected, either by ``admit`` or with a BadRequest or TooLarge that identifies the
            invalid message.
    """
    frame = parse_frame(pb.PostFrame, data, fields=3 * BATCH_RECORDS)  # ID, payload and headers per message
    try:
        count = max(len(frame.ids), len(frame.payloads), len(frame.headers))
        check_count(count)
        admit(count)
        # Slicing converts a protobuf container to a list.
        ids = frame.ids[:]
        payloads = frame.payloads[:]
        headers = frame.headers[:]
        if len(headers) == len(ids) and not any(headers):
            headers = []
        size_bytes = _check_messages(ids, payloads, headers, payload_bytes=payload_bytes, frame_bytes=frame_bytes)
    except ServiceError as error:
        raise FrameError(frame.sequence, error, len(frame.ids)) from error
    return PostFrame(
        frame.sequence, Messages(ids, payloads, headers, size_bytes), frame.write_concern, frame.timeout_ms
    )


def parse_frame(kind: type[F], data: bytes, *, fields: int) -> F:
    """Parse a frame, allowing its messages at most ``fields`` protobuf fields in total.

    Without this limit, a frame with millions of tiny fields could consume excessive time and memory. Raises FrameError
    if the limit is exceeded, or BadRequest if the frame is malformed.
    """
    try:
        return parse_request(kind, data, fields=fields + len(kind.DESCRIPTOR.fields), small_bytes=SMALL_FRAME_BYTES)
    except TooLarge as error:
        # The result must carry the sequence number even though the frame was not parsed. That field comes first,
        # because protobuf libraries serialize in field number order.
        sequence = 0
        if data.startswith(_SEQUENCE_TAG):
            sequence, _ = varint_at(data, len(_SEQUENCE_TAG))
        raise FrameError(sequence % (1 << 64), error) from error  # truncate to 64 bits, as protobuf would


def checked_messages(
    messages: Sequence[public.PostRequest | public.Message], *, payload_bytes: int, frame_bytes: int
) -> Messages:
    """Validate public API messages against the limits of decode_post_frame(). Raises BadRequest or TooLarge.

    Reading a protobuf map is slow, so each distinct set of headers is read only once. To recognize a set by its
    encoding, this function clears the IDs and payloads of ``messages``.
    """
    ids = []
    payloads = []
    headers: list[bytes] = []
    encodings: dict[bytes, tuple[bytes, int]] = {}
    header_count = 0
    for message in messages:
        ids.append(message.id)
        payloads.append(message.payload)
        message.id = ""
        message.payload = b""
        rest = message.SerializeToString()
        if (known := encodings.get(rest)) is None:
            _check_header_count(header_count + len(message.headers))
            try:
                known = encodings[rest] = encode_headers(message.headers), len(message.headers)
            except ValueError as exc:
                raise BadRequest(f"{_message_prefix(len(headers), len(messages))}{exc}") from exc
        headers.append(known[0])
        header_count += known[1]
    _check_header_count(header_count)
    if not any(headers):
        headers = []
    size_bytes = _check_messages(ids, payloads, headers, payload_bytes=payload_bytes, frame_bytes=frame_bytes)
    return Messages(ids, payloads, headers, size_bytes)


def check_count(count: int) -> None:
    """Raise TooLarge if a frame contains more messages than fit in a batch."""
    if count > BATCH_RECORDS:
        raise TooLarge(f"the frame contains {count} messages; send at most {BATCH_RECORDS} per frame")


def _check_header_count(count: int) -> None:
    if count > FRAME_HEADERS:
        raise TooLarge(f"the frame contains more than {FRAME_HEADERS} headers; send fewer messages per frame")


def encode_post_results(results: Iterable[FrameResult]) -> bytes:
    """Encode a PostFrameResults message."""
    message = pb.PostFrameResults()
    for result in results:  # add() is twice as fast as constructors, which copy each submessage
        encoded = message.results.add(sequence=result.sequence, nodes=result.nodes)
        for run in result.runs:
            encoded.runs.add(
                first_index=run.first_index,
                count=run.count,
                first_offset=run.first_offset,
                duplicate=run.duplicate,
            )
        for index, error in result.errors:
            encoded.errors.add(index=index, error=error_to_detail(error))
        if result.error is not None:
            encoded.error.CopyFrom(error_to_detail(result.error))
    return message.SerializeToString()


def decode_post_results(data: bytes) -> list[FrameResult]:
    """Decode a PostFrameResults message. Raises PeerError("malformed").

    The caller must check that each result is consistent with the frame it sent.
    """
    return [_decode_result(result) for result in parse_peer(pb.PostFrameResults, data).results]


def _decode_result(message: pb.PostFrameResult) -> FrameResult:
    runs = tuple(Run(run.first_index, run.count, run.first_offset, run.duplicate) for run in message.runs)
    errors = tuple((failed.index, _error_of(failed)) for failed in message.errors)
    error = _error_of(message) if message.HasField("error") else None
    if error is not None and (runs or errors):
        raise malformed(f"the result of frame {message.sequence} contains both a frame error and per-message results")
    return FrameResult(message.sequence, runs, errors, error, message.nodes)


def _error_of(message: pb.PostFrameResult | pb.PostMessageError) -> ServiceError:
    if not message.HasField("error"):
        raise malformed("missing error details for a failed message")
    return error_from_detail(message.error)


def _check_messages(
    ids: Sequence[str], payloads: Sequence[bytes], headers: Sequence[bytes], *, payload_bytes: int, frame_bytes: int
) -> int:
    """Validate the messages and return the total size of payloads and headers. Raises BadRequest or TooLarge."""
    count = len(ids)
    if not count:
        raise BadRequest("the frame contains no messages; send at least one")
    if len(payloads) != count or len(headers) not in (0, count):
        raise BadRequest(
            f"the frame contains {count} IDs, {len(payloads)} payloads and {len(headers)} headers; send one payload "
            "per ID, and either no headers or one set of headers per ID"
        )
    _check_ids(ids)
    sizes = list(map(len, payloads))
    if max(sizes) > payload_bytes:
        index = next(i for i, size in enumerate(sizes) if size > payload_bytes)
        raise TooLarge(
            f"{_message_prefix(index, count)}the payload is {sizes[index]} bytes, but the limit is {payload_bytes}; "
            "split the payload, or raise limits.payload on every node"
        )
    size_bytes = sum(sizes) + sum(map(len, headers))
    if size_bytes > payload_bytes + frame_bytes:
        raise TooLarge(
            f"the frame contains {size_bytes} bytes of payloads and headers, "
            f"but the limit is {payload_bytes + frame_bytes}; send fewer messages per frame"
        )
    if headers:
        _check_headers(headers)
    return size_bytes


def _check_ids(ids: Sequence[str]) -> None:
    """Raise BadRequest for the first invalid ID."""
    if are_valid_ids(ids):
        return
    for index, message_id in enumerate(ids):
        fault = id_fault(message_id)
        if fault is not None:
            raise BadRequest(f"{_message_prefix(index, len(ids))}{fault}")


def _check_headers(headers: Sequence[bytes]) -> None:
    """Validate the encoded headers and their total count. Identical header sets are validated only once."""
    count = 0
    for encoded, times in Counter(headers).items():
        try:
            count += times * check_encoded_headers(encoded)
        except ValueError as exc:
            prefix = _message_prefix(headers.index(encoded), len(headers))
            raise BadRequest(f"{prefix}{exc}; see docs/internals/formats.md") from exc
        _check_header_count(count)


def _message_prefix(index: int, count: int) -> str:
    """Return an error prefix that identifies a message within its frame, or "" for a single-message frame."""
    return f"message {index}: " if count > 1 else ""
