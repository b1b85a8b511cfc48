"""Encode and decode posts: a client's frames of messages, and their results.

The decoders check every message. They check whole lists at once, because a Python step for each message would be slow,
and single messages only to name the invalid one.

A frame is the messages of one request. It must fit into a batch, the unit in which the master signs and stores records.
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

#: The most headers of all messages in a frame. Checking that many blocks the master for about 60 ms.
FRAME_HEADERS = 8 * BATCH_RECORDS
#: The fields of a larger frame are counted before it is parsed. The library's frames of many messages are smaller,
#: so the counting does not slow them.
SMALL_FRAME_BYTES = 1100 << 10

_SEQUENCE_TAG = b"\x08"  # how protobuf begins field 1, ``sequence``

F = TypeVar("F", pb.PostFrame, public.PostStreamRequest)
#: Gets the number of messages in a frame before they are decoded, and raises ServiceError to refuse it.
Admit = Callable[[int], object]


def admit_all(count: int) -> None:
    """Refuse no frame."""


@dataclass(frozen=True, slots=True)
class PostFrame:
    """Messages that a client posts together, all with one write concern."""

    sequence: int  # the client's number for the frame; its result has the same
    messages: Messages
    write_concern: str  # as the client wrote it; "" for the config's default
    timeout_ms: int  # 0 for the config's default
    expected_size: int | None = None  # post only if the log has exactly this many records


class FrameError(ReplicadError):
    """The frame is refused as a whole, and none of its messages is posted.

    The server sends ``error`` as the frame's result, and the stream goes on.
    """

    def __init__(self, sequence: int, error: ServiceError, messages: int = 1) -> None:
        super().__init__(f"frame {sequence}: {error}")
        self.sequence = sequence
        self.error = error
        self.messages = max(1, messages)  # their number, for the metrics


def encode_post_frame(
    sequence: int,
    ids: Sequence[str],
    payloads: Sequence[bytes],
    headers: Sequence[bytes],
    *,
    write_concern: str,
    timeout_ms: int,
) -> bytes:
    """Encode a PostFrame message; ``headers`` is empty or has an entry of encode_headers() for each id."""
    return pb.PostFrame(
        sequence=sequence,
        ids=ids,
        payloads=payloads,
        headers=headers,
        write_concern=write_concern,
        timeout_ms=timeout_ms,
    ).SerializeToString()


def decode_post_frame(data: bytes, *, payload_bytes: int, frame_bytes: int, admit: Admit = admit_all) -> PostFrame:
    """Decode and check a client's frame.

    Args:
        data: A PostFrame message.
        payload_bytes: The limit of one payload.
        frame_bytes: By how much all payloads and headers together may exceed ``payload_bytes``.
        admit: Called with the number of messages, before the work of checking them.

    Raises:
        BadRequest: The data is not a PostFrame message.
        FrameError: The frame is refused, by ``admit`` or with a BadRequest or TooLarge that names the invalid message.
    """
    frame = parse_frame(pb.PostFrame, data, fields=3 * BATCH_RECORDS)  # id, payload and headers of each message
    try:
        count = max(len(frame.ids), len(frame.payloads), len(frame.headers))
        check_count(count)
        admit(count)
        # A slice turns protobuf's container into a list.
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
    """Parse a frame whose messages may have ``fields`` fields. Raises BadRequest, or FrameError if they have more.

    The limit is needed because a frame of millions of tiny fields would cost much time and memory to parse.
    """
    try:
        return parse_request(kind, data, fields=fields + len(kind.DESCRIPTOR.fields), small_bytes=SMALL_FRAME_BYTES)
    except TooLarge as error:
        # The result needs the sequence of a frame that was not parsed. It is at the very start, because protobuf
        # libraries write the fields in the order of their numbers.
        sequence = 0
        if data.startswith(_SEQUENCE_TAG):
            sequence, _ = varint_at(data, len(_SEQUENCE_TAG))
        raise FrameError(sequence % (1 << 64), error) from error  # cut to 64 bits, as protobuf would


def checked_messages(
    messages: Sequence[public.PostRequest | public.Message], *, payload_bytes: int, frame_bytes: int
) -> Messages:
    """Check messages whose headers are maps, with the limits of decode_post_frame(). Raises BadRequest or TooLarge."""
    _check_header_count(sum([len(message.headers) for message in messages]))
    ids = []
    payloads = []
    headers = []
    for index, message in enumerate(messages):
        ids.append(message.id)
        payloads.append(message.payload)
        try:
            headers.append(encode_headers(message.headers) if message.headers else b"")
        except ValueError as exc:
            raise BadRequest(f"{_message_prefix(index, len(messages))}{exc}") from exc
    if not any(headers):
        headers = []
    size_bytes = _check_messages(ids, payloads, headers, payload_bytes=payload_bytes, frame_bytes=frame_bytes)
    return Messages(ids, payloads, headers, size_bytes)


def check_count(count: int) -> None:
    """Raise TooLarge if a frame has more messages than a batch."""
    if count > BATCH_RECORDS:
        raise TooLarge(f"the frame has {count} messages; send at most {BATCH_RECORDS} in a frame")


def _check_header_count(count: int) -> None:
    if count > FRAME_HEADERS:
        raise TooLarge(f"the frame has more than {FRAME_HEADERS} headers; send fewer messages in a frame")


def encode_post_results(results: Iterable[FrameResult]) -> bytes:
    """Encode a PostFrameResults message."""
    message = pb.PostFrameResults()
    for result in results:  # add() takes half the time of constructors, which copy each part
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

    The caller must check that each result fits the frame that it sent.
    """
    return [_decode_result(result) for result in parse_peer(pb.PostFrameResults, data).results]


def _decode_result(message: pb.PostFrameResult) -> FrameResult:
    """Decode the result of one frame. A run stands for consecutive messages that have consecutive offsets."""
    runs = tuple(Run(run.first_index, run.count, run.first_offset, run.duplicate) for run in message.runs)
    errors = tuple((failed.index, _error_of(failed)) for failed in message.errors)
    error = _error_of(message) if message.HasField("error") else None
    if error is not None and (runs or errors):
        raise malformed(f"the result of frame {message.sequence} has an error for the whole frame and other results")
    return FrameResult(message.sequence, runs, errors, error, message.nodes)


def _error_of(message: pb.PostFrameResult | pb.PostMessageError) -> ServiceError:
    if not message.HasField("error"):
        raise malformed("the error of a message is empty")
    return error_from_detail(message.error)


def _check_messages(
    ids: Sequence[str], payloads: Sequence[bytes], headers: Sequence[bytes], *, payload_bytes: int, frame_bytes: int
) -> int:
    """Check the messages, and return the size of all payloads and headers. Raises BadRequest or TooLarge."""
    count = len(ids)
    if not count:
        raise BadRequest("the frame has no message; send at least one")
    if len(payloads) != count or len(headers) not in (0, count):
        raise BadRequest(
            f"the frame has {count} ids, {len(payloads)} payloads and {len(headers)} headers; "
            "send one payload for each id, and no headers or one for each id"
        )
    _check_ids(ids)
    sizes = list(map(len, payloads))
    if max(sizes) > payload_bytes:
        index = next(i for i, size in enumerate(sizes) if size > payload_bytes)
        raise TooLarge(
            f"{_message_prefix(index, count)}the payload has {sizes[index]} bytes, the limit is {payload_bytes}; "
            "split it, or raise limits.payload on every node"
        )
    size_bytes = sum(sizes) + sum(map(len, headers))
    if size_bytes > payload_bytes + frame_bytes:
        raise TooLarge(
            f"the frame has {size_bytes} bytes of payloads and headers, "
            f"the limit is {payload_bytes + frame_bytes}; send fewer messages in a frame"
        )
    if headers:
        _check_headers(headers)
    return size_bytes


def _check_ids(ids: Sequence[str]) -> None:
    """Raise BadRequest for the first invalid id."""
    if are_valid_ids(ids):
        return
    for index, message_id in enumerate(ids):
        fault = id_fault(message_id)
        if fault is not None:
            raise BadRequest(f"{_message_prefix(index, len(ids))}{fault}")


def _check_headers(headers: Sequence[bytes]) -> None:
    """Check the encoded headers of all messages, and their total number. Equal ones are checked only once."""
    count = 0
    for encoded, times in Counter(headers).items():
        try:
            count += times * check_encoded_headers(encoded)
        except ValueError as exc:
            prefix = _message_prefix(headers.index(encoded), len(headers))
            raise BadRequest(f"{prefix}{exc}; see docs/understand/formats.md") from exc
        _check_header_count(count)


def _message_prefix(index: int, count: int) -> str:
    """Return the prefix that names the invalid message of a frame; "" for a single post, which has no index."""
    return f"message {index}: " if count > 1 else ""
