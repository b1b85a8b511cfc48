"""Fuzz targets for the wire codec, which decodes data from clients, peers and disk."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from google.protobuf.message import Message
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from replicad.core.messages import (
    Ack,
    AppendBatch,
    Fetch,
    Heartbeat,
    InstallBase,
    MasterFrame,
    Prepare,
    Promise,
    Refused,
    RootAnswer,
    RootQuery,
    Supply,
    Truncate,
    Truncated,
    WorkerFrame,
)
from replicad.errors import (
    BadRequest,
    NotFound,
    PeerError,
    RateLimited,
    ServiceError,
    TooLarge,
    Unavailable,
    WriteConcernTimeout,
)
from replicad.log.base import Base, RetentionRecord
from replicad.log.block import EncodedBlock, block_of
from replicad.log.body import decode_records, encode_records
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import ParseError, parse, parse_request
from replicad.log.record import MAX_ID_BYTES, decode_headers, encode_headers, id_fault
from replicad.log.results import FrameResult, Run
from replicad.log.splice import bytes_field, integer_field
from replicad.query.words import check_texts
from replicad.server.services.audit.events import (
    AuditEvent,
    AuditRequest,
    audit_messages,
    decode_audit_request,
    encode_audit_request,
)
from replicad.server.services.health import HealthService
from replicad.server.transport.reflection import Reflection
from replicad.v1 import log_pb2 as public_pb2
from replicad.wire import public
from replicad.wire.errors import error_from_detail, error_from_trailer, error_to_detail, failure
from replicad.wire.frames import (
    decode_batch,
    decode_master_frame,
    decode_worker_frame,
    encode_batch,
    encode_master_frame,
    encode_worker_frame,
)
from replicad.wire.posts import (
    FrameError,
    PostFrame,
    decode_post_frame,
    decode_post_results,
    encode_post_frame,
    encode_post_results,
)
from replicad.wire.records import decode_list_response, encode_list_response
from replicad.wire.v1 import control_pb2, log_pb2, replication_pb2
from tests.fuzz.registry import Target
from tests.support.builders import LogBuilder, messages

PAYLOAD_BYTES, FRAME_BYTES = 512, 1024  # small enough for inputs of a few KiB to exceed


def _log() -> LogBuilder:
    log = LogBuilder()
    log.add_epoch(1)
    log.add(3)
    log.add_messages(messages("a", "b", payloads=[b"", b"x" * 200], headers=[{}, {"k": "v"}]))
    log.add(12, prefix="alike")
    return log


def _check_frame(frame: PostFrame) -> None:
    each = frame.messages
    count = len(each.ids)
    assert count >= 1
    assert len(each.payloads) == count
    assert len(each.headers) in (0, count)
    assert all(id_fault(message_id) is None and len(message_id) <= MAX_ID_BYTES for message_id in each.ids)
    assert all(len(payload) <= PAYLOAD_BYTES for payload in each.payloads)
    assert all(encode_headers(decode_headers(headers)) == headers for headers in each.headers)
    assert each.size_bytes == sum(map(len, each.payloads)) + sum(map(len, each.headers))


def post_frame(data: bytes) -> None:
    frame = decode_post_frame(data, payload_bytes=PAYLOAD_BYTES, frame_bytes=FRAME_BYTES)
    _check_frame(frame)
    assert frame.messages.size_bytes <= PAYLOAD_BYTES + FRAME_BYTES
    each = frame.messages
    again = encode_post_frame(
        frame.sequence,
        each.ids,
        each.payloads,
        each.headers,
        write_concern=frame.write_concern,
        timeout_ms=frame.timeout_ms,
    )
    assert decode_post_frame(again, payload_bytes=PAYLOAD_BYTES, frame_bytes=FRAME_BYTES) == frame


def audit_request(data: bytes) -> None:
    request = decode_audit_request(data)
    assert decode_audit_request(encode_audit_request(request)) == request
    assert all(len(each) <= MAX_ID_BYTES and each.isascii() for each in audit_messages("n" * 64, request.events).ids)


def _audit_requests() -> Iterable[bytes]:
    yield encode_audit_request(AuditRequest("c", "node-1", [AuditEvent("0f" * 16, "promote", '{"by":"alice"}')] * 2))


def public_requests(data: bytes) -> None:
    with suppress(BadRequest, TooLarge):
        _check_frame(public.decode_post(data, payload_bytes=PAYLOAD_BYTES, frame_bytes=FRAME_BYTES))
    with suppress(BadRequest, FrameError):
        _check_frame(public.decode_post_stream(data, payload_bytes=PAYLOAD_BYTES, frame_bytes=FRAME_BYTES))
    for decode in (public.decode_list, public.decode_tail, public.decode_count, public.decode_fields):
        with suppress(BadRequest):
            query = decode(data)
            assert all(0 <= time_ms < 1 << 63 for time_ms in (query.filter.since_ms, query.filter.until_ms))
            check_texts(query.filter.texts)


def _public_requests() -> Iterable[bytes]:
    wanted = public_pb2.Filter(id="x", headers={"k": "v"}, since={"seconds": -1}, until={"seconds": 1 << 62})
    yield public_pb2.PostRequest(id="x", payload=b"hello", headers={"k": "v"}, expected_size=3).SerializeToString()
    yield public_pb2.PostStreamRequest(messages=[{"id": "x"}, {"id": "y", "headers": {"k": ""}}]).SerializeToString()
    yield public_pb2.ListRequest(limit=2, filter=wanted, min_offset=0).SerializeToString()
    yield public_pb2.TailRequest(level=public_pb2.LEVEL_LOCAL, filter=wanted).SerializeToString()


def _told(result: FrameResult) -> object:
    errors = [(index, _error_facts(error)) for index, error in result.errors]
    return result.sequence, result.runs, errors, result.error and _error_facts(result.error), result.nodes


def _error_facts(error: ServiceError) -> object:
    wait_s = round(error.retry_after_s or 0.0, 2)  # each encoding rounds up to a whole millisecond
    return type(error), error.message, error.applied, error.offset, error.nodes, error.master, wait_s


def post_results(data: bytes) -> None:
    results = decode_post_results(data)
    again = decode_post_results(encode_post_results(results))
    assert [_told(each) for each in again] == [_told(each) for each in results]


def master_frame(data: bytes) -> None:
    frame = decode_master_frame(data)
    if isinstance(frame, AppendBatch):
        assert frame.batch.count >= 1
        assert frame.batch.end <= MAX_INT64
    assert decode_master_frame(encode_master_frame(frame)) == frame


def worker_frame(data: bytes) -> None:
    frame = decode_worker_frame(data)
    assert decode_worker_frame(encode_worker_frame(frame)) == frame


def batch(data: bytes) -> None:
    decoded = decode_batch(data)
    assert decode_batch(encode_batch(decoded)) == decoded


def records(data: bytes) -> None:
    """Check that re-encoding preserves a body's length; otherwise it could be padded without changing the tree."""
    decoded = decode_records(data)
    again = encode_records(decoded)
    assert len(again) == len(data)
    assert decode_records(again) == decoded


def _list_responses() -> Iterable[bytes]:
    blocks = [block_of(append).encode() for append in _log().appends]
    yield encode_list_response(2, blocks=blocks[:2])
    yield encode_list_response(99, blocks=blocks[::2])


def list_response(data: bytes) -> None:
    commit_size, bodies = decode_list_response(data)
    for body in bodies:
        offsets = [record.offset for record in body]
        assert offsets == list(range(offsets[0], offsets[0] + len(offsets))) if offsets else True
        assert all(record.committed == (record.offset < commit_size) for record in body)
        assert all(record.id.isascii() for record in body)


def error_trailer(data: bytes) -> None:
    error = error_from_trailer(data)
    if error is not None:
        again = error_from_trailer(failure(error).trailer)
        assert again is not None
        assert again.applied is error.applied
        assert again.offset == error.offset


def error_detail(data: bytes) -> None:
    detail = parse(public_pb2.ErrorDetail, data)
    error = error_from_detail(error_to_detail(error_from_detail(detail)))  # encoding truncates long messages
    assert _error_facts(error_from_detail(error_to_detail(error))) == _error_facts(error)


def splice(data: bytes) -> None:
    """Check that the protobuf runtime can parse a hand-encoded frame with any body and commit size."""
    number = int.from_bytes(data[:8], "big")
    tail = data[8:]
    content = b"".join(bytes_field(log_pb2.Block.CONTENT_FIELD_NUMBER, [tail[:3], tail[3:]]))
    assert parse(log_pb2.Block, content).content == tail
    response = parse(log_pb2.ListResponse, encode_list_response(number, [EncodedBlock(0, 1, b"", tail)]))
    assert (response.commit_size, response.blocks[0].content) == (number, tail)
    assert parse(log_pb2.ListResponse, b"".join(integer_field(1, number))).commit_size == number


_REQUESTS: tuple[type[Message], ...] = (
    log_pb2.ListRequest,
    log_pb2.TailRequest,
    public_pb2.OutcomeRequest,
    log_pb2.StatusRequest,
    control_pb2.PromoteRequest,
    control_pb2.SwitchoverRequest,
    replication_pb2.BatchesRequest,
    replication_pb2.BaseRequest,
)


def requests(data: bytes) -> None:
    """Check that requests round-trip. The first byte selects the request type."""
    kind = _REQUESTS[data[0] % len(_REQUESTS)] if data else _REQUESTS[0]
    request = parse_request(kind, data[1:])
    assert parse_request(kind, request.SerializeToString()) == request


def health(data: bytes) -> None:
    node: Any = SimpleNamespace(runtime=None, is_stopping=True)
    call: Any = SimpleNamespace(request=data)
    answer = _finish(HealthService(node).check(call))
    assert health_pb2.HealthCheckResponse.FromString(answer).status


def _finish(coroutine: Any) -> Any:
    """Run a coroutine that never suspends, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("it waits")


_REFLECTION = Reflection([module.DESCRIPTOR for module in (log_pb2, replication_pb2, health_pb2)])


def reflection(data: bytes) -> None:
    response = reflection_pb2.ServerReflectionResponse.FromString(_REFLECTION.respond(data))
    assert response.WhichOneof("message_response")


# --- seed inputs --------------------------------------------------------------------------------------------------


def _post_frames() -> Iterable[bytes]:
    headers = [encode_headers({"a": "1", "b": "2"}), b""]
    yield encode_post_frame(7, ["x", "y"], [b"1", b""], headers, write_concern="majority", timeout_ms=500)
    yield encode_post_frame(1 << 63, ["z" * 128], [bytes(512)], [], write_concern="3", timeout_ms=0)


def _post_results() -> Iterable[bytes]:
    fault = WriteConcernTimeout("late", offset=7, nodes=2)
    mixed = FrameResult(1, (Run(0, 3, 10, False),), ((3, fault),), None, 2)
    yield encode_post_results([mixed, FrameResult(2, error=RateLimited("no", retry_after_s=0.5))])


def _master_frames() -> Iterable[bytes]:
    batch = _log().appends[2].batch
    frames: tuple[MasterFrame, ...] = (
        Prepare("c", "n", 3),
        RootQuery(0),
        Truncate(9),
        InstallBase(Base(RetentionRecord(2, 1, 0, b""), (bytes(64),)), batch),
        AppendBatch(batch, 4),
        Heartbeat(5, 6),
        Fetch(7, 8),
    )
    return map(encode_master_frame, frames)


def _worker_frames() -> Iterable[bytes]:
    batch = _log().appends[2].batch
    frames: tuple[WorkerFrame, ...] = (
        Promise("n", 1, 2, bytes(32), 1),
        RootAnswer(0, bytes(32)),
        Truncated(3),
        Ack(4, 5),
        Supply((batch,), 9),
        Refused("epoch", "no", 7),
    )
    return map(encode_worker_frame, frames)


def _bodies() -> list[bytes]:
    return [append.batch.body for append in _log().appends]


def _of(kind: int, request: Message) -> bytes:
    return bytes((kind,)) + request.SerializeToString()


def _request_seeds() -> Iterable[bytes]:
    yield _of(
        0, log_pb2.ListRequest(from_offset=3, limit=9, level="local", min_offset=0, since_ms=1, until_ms=2, blocks=True)
    )
    yield _of(1, log_pb2.TailRequest(from_offset=1 << 63, level="committed", blocks=True))
    yield _of(2, public_pb2.OutcomeRequest(id="some-id"))
    yield _of(3, log_pb2.StatusRequest())
    yield _of(4, control_pb2.PromoteRequest(timeout_ms=100))
    yield _of(5, control_pb2.SwitchoverRequest(to="node-2", timeout_ms=100))
    yield _of(6, replication_pb2.BatchesRequest(cluster="c", from_offset=3, until_offset=9))
    yield _of(7, replication_pb2.BaseRequest(cluster="c"))


def _reflection_seeds() -> Iterable[bytes]:
    request = reflection_pb2.ServerReflectionRequest
    yield request(list_services="").SerializeToString()
    yield request(host="h", file_by_filename=log_pb2.DESCRIPTOR.name).SerializeToString()
    yield request(file_containing_symbol="replicad.wire.v1.Log.List").SerializeToString()
    yield request(all_extension_numbers_of_type="x").SerializeToString()


def _target(
    function: Callable[[bytes], object],
    seeds: Callable[[], Iterable[bytes]],
    *covers: str,
    allowed: tuple[type[Exception], ...] = (PeerError,),
) -> Target:
    return Target(f"wire.{function.__name__}", function, allowed, covers, seeds)


TARGETS = (
    _target(
        post_frame,
        _post_frames,
        "wire.posts.decode_post_frame",
        "wire.posts.parse_frame",
        allowed=(BadRequest, FrameError),
    ),
    _target(audit_request, _audit_requests, "server.services.audit.events.decode_audit_request", allowed=(BadRequest,)),
    _target(
        public_requests,
        _public_requests,
        *(f"wire.public.decode_{name}" for name in ("post", "post_stream", "list", "tail", "count", "fields")),
        allowed=(),
    ),
    _target(post_results, _post_results, "wire.posts.decode_post_results"),
    _target(master_frame, _master_frames, "wire.frames.decode_master_frame"),
    _target(worker_frame, _worker_frames, "wire.frames.decode_worker_frame"),
    _target(
        batch,
        lambda: [encode_batch(append.batch) for append in _log().appends],
        "wire.frames.decode_batch",
        "log.parsing.parse_peer",
    ),
    _target(records, _bodies, "log.body.decode_records"),
    _target(
        list_response,
        _list_responses,
        "wire.records.decode_list_response",
        allowed=(PeerError, Unavailable),
    ),
    _target(
        error_trailer,
        lambda: [failure(RateLimited("slow down", retry_after_s=1.5)).trailer],
        "wire.errors.error_from_trailer",
        allowed=(),
    ),
    _target(
        error_detail,
        lambda: [error_to_detail(WriteConcernTimeout("late", offset=3, nodes=1)).SerializeToString()],
        "wire.errors.error_from_detail",
        "log.parsing.parse",
        allowed=(ParseError,),
    ),
    _target(splice, lambda: [bytes(8) + b"body", b"\xff" * 8 + bytes(200)], allowed=()),
    _target(requests, _request_seeds, "log.parsing.parse_request", allowed=(BadRequest,)),
    _target(
        health,
        lambda: [health_pb2.HealthCheckRequest(service="replicad.wire.v1.Log").SerializeToString(), b""],
        allowed=(BadRequest, NotFound),
    ),
    _target(reflection, _reflection_seeds, allowed=(BadRequest,)),
)
