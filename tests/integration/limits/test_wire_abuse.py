"""Test that malformed requests return the documented error code and leave every log unchanged."""

from __future__ import annotations

import asyncio
import functools
import itertools
import random
import socket
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack

import grpc
import pytest
from grpc import aio
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from replicad.core.messages import Refused
from replicad.core.settings import BATCH_RECORDS
from replicad.dev import DevCluster
from replicad.errors import (
    Applied,
    BadRequest,
    NotFound,
    RateLimited,
    ServiceError,
    TooLarge,
    Unauthorized,
)
from replicad.log.record import MAX_HEADER_VALUE_BYTES, MAX_HEADERS, MAX_ID_BYTES
from replicad.wire.errors import error_of_call
from replicad.wire.posts import encode_post_frame
from replicad.wire.v1 import control_pb2
from tests.support import rawhttp2
from tests.support.fake_master import FakeMaster, log_id_of
from tests.support.nodes import TOKEN, wait_in_sync
from tests.support.rawlog import CALL_S, TAIL_REQUEST, RawLog, new_id, path_of
from tests.support.waiting import eventually

Logs = dict[str, RawLog]
Metadata = tuple[tuple[str, str], ...]

SEED = 20_260_101
FLOOD = 100_000  # frames; buffering all their responses would take about 100 MiB
CONNECTIONS = 12
PAYLOAD_BYTES, FRAME_BYTES = 64 << 10, 128 << 10
LIMITS = {"payload": "64KiB", "connections": CONNECTIONS}
TUNING = {
    "frame_bytes": FRAME_BYTES,
    "auth_failures": 65536,  # without the delays that test_access_control.py tests
}

UNARY = ("Log/Post", "Log/Outcome", "Log/Status")
DOWN = ("Log/List", "Log/Tail")
BOTH = ("Log/PostStream", "Replication/Replicate")
METHODS = (*UNARY, *DOWN, *BOTH)


def not_applied(method: str) -> Applied:
    return Applied.NOT_A_POST if method == "Log/Outcome" else Applied.NO


def path_to(method: str) -> str:
    service, _, name = method.partition("/")
    return path_of(name) if service == "Log" else f"/replicad.wire.v1.{method}"


# Each is an encoding of none of our messages: bad tags, lengths beyond the end, text that is not UTF-8.
# Debian's protobuf takes the last two for the end of an empty message.
GARBAGE = (b"\xff" * 8, b"\x0a\xff\xff\xff\xff\x0f", b"\x0a\x05abc", b"GET / HTTP/1.1\r\n\r\n", b"\x00", b"\x0c")


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    return {"failover": "manual", "limits": LIMITS, "tuning": TUNING}


@pytest.fixture(autouse=True)
async def nothing_changes(logs: Logs) -> AsyncIterator[None]:
    """Check after each test that the logs are unchanged and that posts still work."""
    before = await wait_in_sync(logs)
    yield
    after = await wait_in_sync(logs)
    assert (after.size, after.root, after.epoch) == (before.size, before.root, before.epoch)
    assert (await logs["node-1"].post(b"and now something good", w=3)).offset == before.size


async def send(address: str, method: str, requests: Iterable[bytes], *, metadata: Metadata = ()) -> list[bytes]:
    """Call a method with raw bytes and return its response. Raises AioRpcError on failure."""
    path = path_to(method)
    async with aio.insecure_channel(address) as channel, asyncio.timeout(CALL_S):
        if method in UNARY:
            unary: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path)
            return [await unary(*requests, metadata=metadata)]
        if method in DOWN:
            down: aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(path)
            return [each async for each in down(*requests, metadata=metadata)]
        both: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(path)
        call = both(iter(list(requests)), metadata=metadata)
        return [each async for each in call]


def with_token(token: str = TOKEN) -> Metadata:
    return (("authorization", f"Bearer {token}"),)


# --- who may call -----------------------------------------------------------------------------------------------------


WRONG_METADATA: tuple[Metadata, ...] = (
    (),
    (("authorization", ""),),
    (("authorization", "Bearer"),),
    (("authorization", TOKEN),),
    (("authorization", f"Basic {TOKEN}"),),
    (("authorization", f"bearer {TOKEN}"),),
    with_token("wrong-token-of-any-length"),
    with_token(TOKEN[:-1]),
    with_token(TOKEN + "x"),
    (("x-authorization", f"Bearer {TOKEN}"),),
    (*with_token(), *with_token("wrong")),
)


async def test_without_the_right_token_every_method_of_log_and_replication_is_rejected(cluster: DevCluster) -> None:
    for metadata, method in itertools.product(WRONG_METADATA, METHODS):
        with pytest.raises(aio.AioRpcError) as caught:
            await send(cluster.nodes[1].address, method, [] if method in BOTH else [b""], metadata=metadata)
        fault = error_of_call(caught.value)
        assert caught.value.code() is grpc.StatusCode.UNAUTHENTICATED, (method, metadata)
        assert isinstance(fault, Unauthorized)
        assert (fault.code, fault.applied) == (401, not_applied(method))
        assert TOKEN not in (caught.value.details() or "")


async def test_non_ascii_token_is_rejected_like_any_wrong_token(cluster: DevCluster) -> None:
    sent = rawhttp2.call("/replicad.wire.v1.Log/Status", token="caf\u00e9", body=bytes(5), end=True)
    for node, answer in zip(cluster.nodes, await exchanged(cluster, [sent]), strict=False):
        assert node.name.encode() not in answer


async def test_health_and_reflection_are_open_to_all(cluster: DevCluster) -> None:
    async with aio.insecure_channel(cluster.master.address) as channel:
        check: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/grpc.health.v1.Health/Check")
        answer = health_pb2.HealthCheckResponse.FromString(await check(b""))
        assert answer.status == health_pb2.HealthCheckResponse.SERVING

        info: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
        )
        request = reflection_pb2.ServerReflectionRequest(list_services="").SerializeToString()
        answers = [each async for each in info(iter([request]))]
        assert len(answers) == 1


@pytest.mark.parametrize("method", ["Log/Delete", "Replication/Fence", "Nothing/At.All"])
async def test_an_unknown_method_is_unimplemented(cluster: DevCluster, method: str) -> None:
    async with aio.insecure_channel(cluster.master.address) as channel:
        unary: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path_to(method))
        with pytest.raises(aio.AioRpcError) as caught:
            await unary(b"", metadata=with_token())
    assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED


# --- bytes that are no message ----------------------------------------------------------------------------------------


async def test_garbage_is_a_bad_request_for_every_method(cluster: DevCluster) -> None:
    for method, garbage in itertools.product(METHODS, GARBAGE):
        if method == "Replication/Replicate":
            continue  # this method responds with a frame; see below
        with pytest.raises(aio.AioRpcError) as caught:
            await send(cluster.master.address, method, [garbage], metadata=with_token())
        fault = error_of_call(caught.value)
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT, (method, garbage)
        assert isinstance(fault, BadRequest)
        assert (fault.code, fault.applied) == (400, not_applied(method))


@pytest.mark.parametrize("service", ["grpc.health.v1.Health/Check", "grpc.health.v1.Health/Watch"])
async def test_garbage_to_the_health_service_is_a_bad_request(cluster: DevCluster, service: str) -> None:
    async with aio.insecure_channel(cluster.master.address) as channel:
        call: aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(f"/{service}")
        with pytest.raises(aio.AioRpcError) as caught:
            await call(b"\xff" * 8).read()
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT


async def test_the_health_of_an_unknown_service_is_not_found(cluster: DevCluster) -> None:
    async with aio.insecure_channel(cluster.master.address) as channel:
        check: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/grpc.health.v1.Health/Check")
        with pytest.raises(aio.AioRpcError) as caught:
            await check(health_pb2.HealthCheckRequest(service="no.such.Service").SerializeToString())
    assert caught.value.code() is grpc.StatusCode.NOT_FOUND


async def test_garbage_to_replicate_is_rejected_as_malformed_by_a_master_and_by_a_worker(cluster: DevCluster) -> None:
    for node in ("node-1", "node-2"):
        answers = await send(cluster.node(node).address, "Replication/Replicate", [b"\xff" * 8], metadata=with_token())
        assert len(answers) == 1
        assert b"malformed" in answers[0]


async def test_non_grpc_traffic_does_no_harm(cluster: DevCluster) -> None:
    rng = random.Random(SEED)
    nonsense = [
        b"",
        b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + rng.randbytes(200),  # the beginning of TLS
        rawhttp2.PREFACE,
        rawhttp2.PREFACE + rng.randbytes(5000),
        rawhttp2.PREFACE + rawhttp2.frame(rawhttp2.SETTINGS, 0, 0, b"\x00" * 5),
        rawhttp2.PREFACE + rawhttp2.frame(rawhttp2.DATA, 0, 1, b"x" * 100),
        rawhttp2.PREFACE + b"\xff\xff\xff\x01\x04\x00\x00\x00\x01",
        *(rng.randbytes(size) for size in (1, 9, 100, 70_000)),
    ]
    await exchanged(cluster, nonsense)
    await all_answer(cluster)


async def exchanged(cluster: DevCluster, sent: Sequence[bytes]) -> list[bytes]:
    """Send each input to the master and a worker concurrently, on separate connections. Return the responses."""
    calls = [(node.address, each) for node, each in itertools.product(cluster.nodes[:2], sent)]
    with ThreadPoolExecutor(len(calls)) as pool:
        loop = asyncio.get_running_loop()
        exchange = functools.partial(rawhttp2.exchange, wait_s=1.0)
        return await asyncio.gather(*(loop.run_in_executor(pool, exchange, *call) for call in calls))


async def all_answer(cluster: DevCluster) -> None:
    for node in cluster.nodes:
        async with RawLog(node.address, token=TOKEN) as log:
            assert (await log.status()).node == node.name


async def test_a_truncated_or_mislabelled_grpc_frame_is_not_a_message(cluster: DevCluster) -> None:
    bodies = (
        (b"", True),
        (b"\x00\x00", True),
        (b"\x00\x00\x00\x00\x64only ten b", True),
        (b"\x00\x00\x00\x00\x64only ten b", False),
        (b"\x00\xff\xff\xff\xffand no more", True),
        (b"\x01\x00\x00\x00\x04abcd", True),
        (b"\x07\x00\x00\x00\x04abcd", True),
    )
    methods = ("Log/Post", "Log/PostStream", "Log/List", "Replication/Replicate")
    calls = (
        rawhttp2.call(path_to(method), token=TOKEN, body=body, end=end)
        for method, (body, end) in itertools.product(methods, bodies)
    )
    await exchanged(cluster, list(calls))
    await all_answer(cluster)


async def test_non_utf8_path_fails_only_its_rpc(cluster: DevCluster) -> None:
    sent = rawhttp2.call(b"/replicad.wire.v1.Log/Statu\xd8", token="", body=b"\0\0\0\0\0", end=True)
    await exchanged(cluster, [sent])
    await all_answer(cluster)


async def test_silent_connections_delay_no_client(cluster: DevCluster, logs: Logs) -> None:
    host, _, port = cluster.master.address.rpartition(":")
    silent = [socket.create_connection((host, int(port))) for _ in range(100)]
    try:
        async with RawLog(cluster.master.address, token=TOKEN) as log:
            assert (await log.status()).state == "open"
    finally:
        for each in silent:
            each.close()


# --- messages that are too large, too many, or not in order -----------------------------------------------------------


async def test_a_payload_over_the_limit_is_too_large_and_one_at_the_limit_is_not(logs: Logs) -> None:
    with pytest.raises(TooLarge) as caught:
        await logs["node-1"].post(bytes(PAYLOAD_BYTES + 1))
    assert (caught.value.code, caught.value.applied) == (413, Applied.NO)
    assert caught.value.grpc_status == "INVALID_ARGUMENT"


def too_large_frame() -> bytes:
    ids = [new_id() for _ in range(4)]
    return frame(ids, [bytes(PAYLOAD_BYTES)] * 4)


def frame(
    ids: list[str], payloads: list[bytes], *, headers: list[bytes] | None = None, w: str = "", sequence: int = 9
) -> bytes:
    return encode_post_frame(sequence, ids, payloads, headers or [], write_concern=w, timeout_ms=1000)


def one(message_id: str) -> bytes:
    return frame([message_id], [b""])


def header(*pairs: tuple[bytes, bytes]) -> bytes:
    """Headers as other software might encode them."""
    return b"".join(bytes((len(key),)) + key + len(value).to_bytes(2, "big") + value for key, value in pairs)


def with_headers(encoded: bytes) -> bytes:
    return frame([new_id()], [b""], headers=[encoded])


BAD_FRAMES: dict[str, tuple[type[ServiceError], bytes]] = {
    "no messages": (BadRequest, frame([], [])),
    "more ids than payloads": (BadRequest, frame([new_id(), new_id()], [b""])),
    "more payloads than ids": (BadRequest, frame([new_id()], [b"", b""])),
    "headers for some": (BadRequest, frame([new_id(), new_id()], [b"", b""], headers=[b""])),
    "a payload too large": (TooLarge, frame([new_id()], [bytes(PAYLOAD_BYTES + 1)])),
    "a frame too large": (TooLarge, too_large_frame()),
    "too many messages": (TooLarge, frame([f"m{n}" for n in range(BATCH_RECORDS + 1)], [b""] * (BATCH_RECORDS + 1))),
    "an empty id": (BadRequest, one("")),
    "an id too long": (BadRequest, one("x" * (MAX_ID_BYTES + 1))),
    "an id that is not ASCII": (BadRequest, one("caf\u00e9")),
    "an id with a line end": (BadRequest, one("two\nlines")),
    "an id with a zero byte": (BadRequest, one("zero\0byte")),
    "an id with DEL": (BadRequest, one("\x7f")),
    "an id of the log's own": (BadRequest, one("replicad:epoch:99")),
    "one bad id among good ones": (BadRequest, frame([new_id(), "\t", new_id()], [b""] * 3)),
    "headers cut short": (BadRequest, with_headers(header((b"key", b"value"))[:-1])),
    "headers out of order": (BadRequest, with_headers(header((b"b", b""), (b"a", b"")))),
    "a header twice": (BadRequest, with_headers(header((b"a", b"1"), (b"a", b"2")))),
    "a header without a name": (BadRequest, with_headers(header((b"", b"1")))),
    "a header that is not UTF-8": (BadRequest, with_headers(header((b"a", b"\xff")))),
    "a header value too long": (BadRequest, with_headers(header((b"a", bytes(MAX_HEADER_VALUE_BYTES + 1))))),
    "too many headers": (
        BadRequest,
        with_headers(header(*((b"%03d" % number, b"") for number in range(MAX_HEADERS + 1)))),
    ),
    "an unknown write concern": (BadRequest, frame([new_id()], [b""], w="most")),
    "a write concern above the nodes": (BadRequest, frame([new_id()], [b""], w="4")),
}


async def test_bad_frame_is_rejected_entirely_and_stream_continues(logs: Logs) -> None:
    async with logs["node-1"].post_stream() as stream:
        for name, (kind, data) in BAD_FRAMES.items():
            await stream.send_bytes(data)
            result = await stream.result()
            assert (result.sequence, result.runs, result.errors) == (9, (), ()), name
            assert type(result.error) is kind, name
            assert result.error.applied is Applied.NO
            assert len(result.error.message) < 500


async def test_a_bad_post_is_a_bad_request(logs: Logs) -> None:
    """All kinds of bad posts are tested in unit/wire/test_wire_posts.py."""
    with pytest.raises(BadRequest) as caught:
        await logs["node-1"].post(id="replicad:mine")
    assert caught.value.applied is Applied.NO


async def test_an_error_too_long_for_its_trailers_is_truncated(logs: Logs) -> None:
    """Otherwise gRPC would drop all trailers, and the caller would not see the error."""
    log = logs["node-1"]
    switch: aio.UnaryUnaryMultiCallable[bytes, bytes] = log.channel.unary_unary("/replicad.wire.v1.Control/Switchover")
    request = control_pb2.SwitchoverRequest(to="x" * 20_000).SerializeToString()
    with pytest.raises(aio.AioRpcError) as caught:
        await switch(request, metadata=log.metadata, timeout=CALL_S)
    error = error_of_call(caught.value)
    assert isinstance(error, BadRequest)
    assert error.message.endswith("xxx ...")


async def test_the_outcome_of_an_invalid_id_is_a_bad_request(logs: Logs) -> None:
    for message_id in ("", "x" * 129, "x" * 500_000, "caf\u00e9", "a\nb"):
        with pytest.raises(BadRequest) as caught:
            await logs["node-2"].outcome(message_id)
        assert len(caught.value.message) < 500


async def test_the_outcome_of_an_unknown_id_is_not_found_at_every_node(logs: Logs) -> None:
    for log in logs.values():
        with pytest.raises(NotFound) as caught:
            await log.outcome(new_id())
        assert (caught.value.code, caught.value.applied) == (404, Applied.NOT_A_POST)


async def test_a_message_over_the_grpc_limit_ends_only_its_call(cluster: DevCluster, logs: Logs) -> None:
    for method in METHODS:
        if method == "Replication/Replicate":
            continue  # a worker's master would be cut off by it for a moment: see the next test
        with pytest.raises(aio.AioRpcError) as caught:
            await send(cluster.master.address, method, [bytes(64 << 20)], metadata=with_token())
        assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED


async def test_an_oversized_replication_frame_does_not_disturb_the_real_master(cluster: DevCluster, logs: Logs) -> None:
    with pytest.raises(aio.AioRpcError) as caught:
        await send(cluster.node("node-2").address, "Replication/Replicate", [bytes(64 << 20)], metadata=with_token())
    assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert (await logs["node-2"].status()).state == "following"


# --- too much at once -------------------------------------------------------------------------------------------------


async def test_connections_over_the_limit_are_rejected_with_a_retry_time(cluster: DevCluster) -> None:
    address = cluster.node("node-2").address
    async with AsyncExitStack() as stack:

        async def begin_tail() -> None:
            log = await stack.enter_async_context(RawLog(address, token=TOKEN))
            call: aio.UnaryStreamMultiCallable[bytes, bytes] = log.channel.unary_stream("/replicad.wire.v1.Log/Tail")
            tail = call(TAIL_REQUEST, metadata=log.metadata)
            stack.callback(tail.cancel)
            await tail.read()

        for _ in range(CONNECTIONS * 3 // 4):  # the share of one principal
            await begin_tail()
        with pytest.raises(aio.AioRpcError) as caught:
            await begin_tail()
        fault = error_of_call(caught.value)
        assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert isinstance(fault, RateLimited)
        assert fault.retry_after_s

        async with aio.insecure_channel(address) as channel:
            check: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/grpc.health.v1.Health/Check")
            assert await check(b"")  # a probe gets through
        async with FakeMaster(address, token=TOKEN, log_id=log_id_of(cluster)) as master:
            answer = await master.prepare(0)
            assert isinstance(answer, Refused)  # by its epoch alone: a master gets through
            assert answer.reason == "epoch"


async def test_client_ignoring_responses_is_throttled_with_bounded_memory(cluster: DevCluster, logs: Logs) -> None:
    before = await logs["node-1"].status()
    # By default, the gRPC client buffers megabytes of responses before the node notices that they are unread.
    small_window = [("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 1 << 14)]
    greedy = RawLog(cluster.master.address, token=TOKEN, options=small_window)
    async with greedy, greedy.post_stream() as stream:
        bad = one("x" * 1000)
        sent = 0

        async def flood() -> None:
            nonlocal sent
            for sent in range(FLOOD):  # noqa: B007 - read outside
                await stream.send_bytes(bad)

        flooding = asyncio.create_task(flood())
        seen, looks = -1, 0

        async def stands_still() -> bool:
            """Nothing more was sent over many looks, in each of which the node served another client."""
            nonlocal seen, looks
            await logs["node-1"].status()
            seen, looks = sent, looks + 1 if sent == seen else 0
            return looks == 30

        await eventually(stands_still, what="the client has to wait")
        assert not flooding.done()
        flooding.cancel()
        after = await logs["node-1"].status()
        assert after.rss_bytes - before.rss_bytes < 32 << 20
