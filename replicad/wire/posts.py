"""Encode and decode posts: a client's frames of messages, and their results.

The decoders check every message. They check whole lists at once, because a Python step for each message would be slow,
and single messages only to name the invalid one.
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
    MAX_ID_BYTES,
    RESERVED_ID_PREFIX,
    Messages,
    check_encoded_headers,
    encode_headers,
    id_fault,
)
from replicad.log.results import FrameResult, Run
from replicad.v1 import log_pb2 as public
from replicad.wire.errors import error_from_detail, error_to_detail
from replicad.wire.v1 import log_pb2 as pb

FRAME_HEADERS = 8 * BATCH_RECORDS  # of all messages in a frame: checking them blocks the master for about 60 ms
SMALL_FRAME_BYTES = 1100 << 10  # above the library's frames of many messages: to count their fields would slow them

_SEQUENCE_TAG = b"\x08"

F = TypeVar("F", pb.PostFrame, public.PostStreamRequest)
#: Gets the number of messages in a frame before they are decoded, and raises ServiceError to refuse it.
Admit = Callable[[int], object]


@dataclass(frozen=True, slots=True)
class PostFrame:
    """Messages that a client posts together, all with one write concern."""

    sequence: int  # the client's number for the frame; its result has the same
    messages: Messages
    write_concern: str  # as the client wrote it; "" for the config's default
    timeout_ms: int  # 0 for the config's default
    expected_size: int | None = None  # see Submit


class FrameError(ReplicadError):
    """The frame parses but is refused as a whole, and none of its messages is posted. The server sends ``error`` as the
    frame's result, and the stream goes on."""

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


def decode_post_frame(data: bytes, *, payload_bytes: int, frame_bytes: int, admit: Admit = int) -> PostFrame:
    """Decode and check a client's frame.

    A payload may have ``payload_bytes``; all payloads and headers together may have ``payload_bytes + frame_bytes``.
    Raises BadRequest if the data is not a PostFrame message. Raises FrameError if the frame is refused, with the error
    of ``admit``, or with a BadRequest or TooLarge that names the invalid message.
    """
    frame = parse_frame(pb.PostFrame, data, fields=3 * BATCH_RECORDS)
    try:
        check_count(count := max(len(frame.ids), len(frame.payloads), len(frame.headers)))
        admit(count)
        ids, payloads, headers = frame.ids[:], frame.payloads[:], frame.headers[:]
        if len(headers) == len(ids) and not any(headers):
            headers = []
        size_bytes = _check(ids, payloads, headers, payload_bytes=payload_bytes, frame_bytes=frame_bytes)
    except ServiceError as error:
        raise FrameError(frame.sequence, error, len(frame.ids)) from error
    return PostFrame(
        frame.sequence, Messages(ids, payloads, headers, size_bytes), frame.write_concern, frame.timeout_ms
    )


def parse_frame(kind: type[F], data: bytes, *, fields: int) -> F:
    """Parse a frame whose messages may have ``fields`` fields. Raises BadRequest, or FrameError if they have more."""
    try:
        return parse_request(kind, data, fields=fields + len(kind.DESCRIPTOR.fields), small_bytes=SMALL_FRAME_BYTES)
    except TooLarge as error:  # protobuf libraries write the fields in the order of their numbers
        sequence, _ = varint_at(data, 1) if data.startswith(_SEQUENCE_TAG) else (0, 0)
        raise FrameError(sequence % (1 << 64), error) from error


def checked_messages(
    messages: Sequence[public.PostRequest | public.Message], *, payload_bytes: int, frame_bytes: int
) -> Messages:
    """Check messages whose headers are maps, with the limits of decode_post_frame(). Raises BadRequest or TooLarge."""
    _check_header_count(sum([len(message.headers) for message in messages]))
    ids, payloads, headers = [], [], []
    for index, message in enumerate(messages):
        ids.append(message.id)
        payloads.append(message.payload)
        try:
            headers.append(encode_headers(message.headers) if message.headers else b"")
        except ValueError as exc:
            raise BadRequest(f"{_at(index, len(messages))}{exc}") from exc
    if not any(headers):
        headers = []
    size_bytes = _check(ids, payloads, headers, payload_bytes=payload_bytes, frame_bytes=frame_bytes)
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
        each = message.results.add(sequence=result.sequence, nodes=result.nodes)
        for run in result.runs:
            each.runs.add(
                first_index=run.first_index,
                count=run.count,
                first_offset=run.first_offset,
                duplicate=run.duplicate,
            )
        for index, error in result.errors:
            each.errors.add(index=index, error=error_to_detail(error))
        if result.error is not None:
            each.error.CopyFrom(error_to_detail(result.error))
    return message.SerializeToString()


def decode_post_results(data: bytes) -> list[FrameResult]:
    """Decode a PostFrameResults message. Raises PeerError("malformed").

    The caller must check that each result fits the frame that it sent.
    """
    return [_decode_result(each) for each in parse_peer(pb.PostFrameResults, data).results]


def _decode_result(message: pb.PostFrameResult) -> FrameResult:
    runs = tuple(Run(run.first_index, run.count, run.first_offset, run.duplicate) for run in message.runs)
    errors = tuple((each.index, _error_of(each)) for each in message.errors)
    error = _error_of(message) if message.HasField("error") else None
    if error is not None and (runs or errors):
        raise malformed(f"the result of frame {message.sequence} has an error for the whole frame and other results")
    return FrameResult(message.sequence, runs, errors, error, message.nodes)


def _error_of(message: pb.PostFrameResult | pb.PostMessageError) -> ServiceError:
    if not message.HasField("error"):
        raise malformed("the error of a message is empty")
    return error_from_detail(message.error)


def _check(
    ids: Sequence[str], payloads: Sequence[bytes], headers: Sequence[bytes], *, payload_bytes: int, frame_bytes: int
) -> int:
    """Return the size of all payloads and headers. Raises BadRequest or TooLarge."""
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
            f"{_at(index, count)}the payload has {sizes[index]} bytes, the limit is {payload_bytes}; "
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
    joined = "".join(ids)
    good = (
        joined.isascii()
        and joined.isprintable()
        and max(map(len, ids)) <= MAX_ID_BYTES
        and "" not in ids
        and RESERVED_ID_PREFIX not in joined
    )
    if good:
        return
    for index, message_id in enumerate(ids):  # the reserved prefix is allowed inside an id
        wrong = id_fault(message_id)
        if wrong is not None:
            raise BadRequest(f"{_at(index, len(ids))}{wrong}")


def _check_headers(headers: Sequence[bytes]) -> None:
    count = 0
    for each, times in Counter(headers).items():
        try:
            count += times * check_encoded_headers(each)
        except ValueError as exc:
            at = _at(headers.index(each), len(headers))
            raise BadRequest(f"{at}{exc}; see docs/understand/formats.md") from exc
        _check_header_count(count)


def _at(index: int, count: int) -> str:
    """Return the prefix that names the invalid message of a frame; "" for a single post, which has no index."""
    return f"message {index}: " if count > 1 else ""
