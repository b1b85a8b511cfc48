"""Tests for replicad-gateway's resource limits, using small values, and its graceful shutdown."""

from __future__ import annotations

import asyncio
import gzip
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest

from replicad.client import AsyncClient
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.gateway.body import FREE_BYTES
from replicad.gateway.connections import REJECTIONS_BURST, REJECTIONS_PER_S
from replicad.gateway.tuning import TIMEOUT_S, GatewayTuning
from tests.support.gateway import TOKEN, Gateway, add_token, running_gateway
from tests.support.nodes import PATIENT, running_cluster
from tests.support.shared_clusters import SharedClusters
from tests.support.waiting import PACE_S, PATIENCE_S, eventually

LONG_S = 600.0
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
LIVE = "GET /livez HTTP/1.1\r\nHost: a\r\n\r\n"


def post_head(size_bytes: int, *, token: str = TOKEN) -> str:
    headers = f"Authorization: Bearer {token}\r\nContent-Length: {size_bytes}\r\nExpect: 100-continue"
    return f"POST /v1/messages HTTP/1.1\r\nHost: a\r\n{headers}\r\n\r\n"


async def rest(reader: asyncio.StreamReader) -> bytes:
    """Return what arrives until the gateway closes the connection."""
    with suppress(ConnectionError):
        return await reader.read()
    return b""


def stream_head(query: str) -> str:
    return f"GET /v1/stream?{query} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {TOKEN}\r\n\r\n"


async def a_stream_opens(gateway: Gateway) -> bool:
    with suppress(ConnectionError):
        async with gateway.raw(stream_head("id=none"), source="127.0.0.5") as (reader, _):
            return b" 200 " in await reader.readline()
    return False


@pytest.fixture(scope="module")
def cluster(clusters: SharedClusters) -> DevCluster:
    return clusters.take(settings=PATIENT)


@pytest.fixture(scope="module")
def gateway(cluster: DevCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateway]:
    """Small sizes and numbers, and no timeout that could end a connection instead."""
    with running_gateway(
        tmp_path_factory.mktemp("gateway"),
        cluster.client_env(),
        "--max-payload=1000",
        "--trusted-proxy=127.0.0.3",
        tuning=GatewayTuning(
            token_bodies_bytes=1500,
            uncounted_bytes=0,
            token_streams=2,
            token_counts=1,
            count_s=LONG_S,
            call_s=LONG_S,
            body_s=LONG_S,
            head_s=LONG_S,
            idle_s=LONG_S,
        ),
    ) as running:
        yield running


async def test_exports_are_limited_and_do_not_block_other_requests(gateway: Gateway) -> None:
    async with gateway.client() as http:
        # These exports wait for a record that is never posted.
        exports = [asyncio.create_task(http.get("/v1/evidence?min_offset=1000000")) for _ in range(3)]
        try:
            [rejected], _ = await asyncio.wait(exports, timeout=PATIENCE_S, return_when=asyncio.FIRST_COMPLETED)
            assert rejected.result().status == 429
            assert (await http.post(bytes(1000))).status == 201
            assert (await http.get("/v1/records?limit=1")).status == 200
        finally:
            for export in exports:
                export.cancel()

        async def an_export_succeeds() -> bool:
            async with http.session.head("/v1/evidence", headers={"Authorization": f"Bearer {TOKEN}"}) as response:
                return response.status == 200

        await eventually(an_export_succeeds, what="disconnecting releases the slots")


async def test_bodies_are_limited(gateway: Gateway) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        for _ in range(3):
            yield bytes(400)

    async with gateway.client() as http:
        assert (await http.post(bytes(1000))).status == 201
        for body in (bytes(1001), chunks()):
            assert (await http.post(body)).verdict == "413 TOO_LARGE no"
        async with gateway.raw(post_head(1000, token="wrong")) as (reader, _):
            assert b" 401 " in await reader.readline()  # without a body, and without asking for it
        async with gateway.raw(post_head(1000)) as (reader, writer):
            assert await reader.readexactly(len(CONTINUE)) == CONTINUE
            assert (await http.post(bytes(1000), {"Replicad-Timeout-Ms": "50"})).verdict == "429 RATE_LIMITED no"
            writer.write(bytes(500))  # and leaves
        assert (await http.post(bytes(1000))).status == 201


@pytest.mark.parametrize("has_token", [False, True])
async def test_full_gateway_evicts_the_client_with_the_most_connections(has_token: bool, tmp_path: Path) -> None:
    tokens = tmp_path / "tokens.yaml"
    greedy = add_token(tokens, "greedy", Role.WRITER) if has_token else ""
    honest = add_token(tokens, "honest", Role.WRITER)
    login = "GET /v1/principal HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {}\r\n\r\n".format
    with (
        running_cluster(tmp_path / "cluster", nodes=1, settings={"tokens_file": str(tokens)}) as cluster,
        running_gateway(tmp_path, cluster.client_env(), tuning=GatewayTuning(connections=16)) as gateway,
    ):
        async with gateway.raw(login(honest)) as (oldest, oldest_writer), AsyncExitStack() as stack:
            await oldest.readuntil(b" 200 ")
            held = []
            for _ in range(40):
                reader, _ = await stack.enter_async_context(gateway.raw(login(greedy) if greedy else LIVE))
                await reader.readuntil(b" 200 ")
                held.append(reader)
            async with asyncio.timeout(10), gateway.client() as http:  # well within the idle timeout
                await asyncio.gather(*map(rest, held[:-16]))
                assert (await http.post(token=honest)).status == 201
            oldest_writer.write(LIVE.encode())
            await oldest.readuntil(b" 200 ")


async def test_flood_of_anonymous_requests_is_paced_but_its_neighbors_are_not(gateway: Gateway) -> None:
    async with gateway.client("127.0.0.21") as flooder, gateway.client("127.0.0.21") as neighbor:
        started_at = time.monotonic()
        flood = [asyncio.create_task(flooder.get("/livez")) for _ in range(REJECTIONS_BURST + 4 * REJECTIONS_PER_S)]
        await flood[REJECTIONS_BURST]
        assert (await neighbor.post()).status == 201
        assert {response.status for response in await asyncio.gather(*flood)} == {200}
        assert time.monotonic() - started_at > 3.9
    assert "event=limit_reached reason=flood peer=127.0.0.21" in gateway.log_file.read_text()


async def test_padding_in_a_compressed_body_is_throttled_and_loses_no_event(gateway: Gateway) -> None:
    body = gzip.compress(gzip.compress(b"before\n" + b"\n" * (FREE_BYTES + (2 << 20)) + b"after\n"))
    async with gateway.client() as http:
        started_at = time.monotonic()
        assert (await http.call("POST", "/v1/batch?file=padded", data=body)).json["records"] == 2
        assert time.monotonic() - started_at > 3


async def test_request_heads_and_pipelining_are_limited(gateway: Gateway) -> None:
    endless_head = LIVE[:-2] + "".join(f"X-{n}: {'x' * 4000}\r\n" for n in range(20))
    for data in (endless_head, LIVE * 100):
        async with gateway.raw(data) as (reader, _):
            assert (await rest(reader)).count(b" 200 ") < 100


async def test_streams_are_limited(gateway: Gateway) -> None:
    async with gateway.client("127.0.0.4") as http:
        async with http.stream("id=none"), http.stream("id=none"):
            assert (await http.get("/v1/stream")).verdict == "429 RATE_LIMITED -"
        await eventually(lambda: a_stream_opens(gateway), what="a closed stream no longer counts")


async def test_a_count_delays_only_other_counts_and_ends_when_its_client_leaves(gateway: Gateway) -> None:
    endless = f"GET /v1/count?min_offset={1 << 40} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\r\n"
    async with gateway.client("127.0.0.6") as http:
        assert (await http.get("/v1/count")).status == 200  # from now on, no request waits for a check of the token
        async with gateway.raw(LIVE + endless, source="127.0.0.6") as (reader, _):
            await reader.readline()
            assert (await http.get("/v1/records?limit=1")).status == 200
            waiting = asyncio.create_task(http.get("/v1/count"))
            for _ in range(5):
                assert (await http.post(bytes(1000))).status == 201
            assert not waiting.done()
        assert (await waiting).status == 200


async def test_request_share_is_per_token_and_freed_on_disconnect(cluster: DevCluster, tmp_path: Path) -> None:
    waits = f"GET /v1/records?min_offset={1 << 40} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\r\n"
    with running_gateway(tmp_path, cluster.client_env(), tuning=GatewayTuning(requests=4)) as gateway:
        async with gateway.client() as http:

            async def answers(status: int) -> bool:
                return (await http.get("/v1/records?limit=1")).status == status

            async with AsyncExitStack() as stack:

                async def is_refused_after_one_more() -> bool:
                    await stack.enter_async_context(gateway.raw(waits))
                    return await answers(429)

                await eventually(is_refused_after_one_more, what="the token has its share")
            await eventually(lambda: answers(200), within_s=TIMEOUT_S * 0.75, what="the requests have ended early")
        assert " event=limit_reached reason=calls principal=sha256:" in gateway.log_file.read_text()


async def test_slow_clients_are_dropped_and_slow_counts_fail(cluster: DevCluster, tmp_path: Path) -> None:
    tuning = GatewayTuning(streams=1, head_s=1.0, body_s=1.0, send_s=1.0, idle_s=1.0, count_s=0.1)
    with running_gateway(tmp_path, cluster.client_env(), tuning=tuning) as gateway:

        async def until_closed(data: str, *, trickle: bytes = b"") -> bytes:
            async with gateway.raw(data) as (reader, writer):
                answer = asyncio.create_task(rest(reader))
                while not (await asyncio.wait([answer], timeout=PACE_S))[0]:
                    writer.write(trickle)
                return answer.result()

        silent, slow_head, idle = await asyncio.gather(
            until_closed(""), until_closed(LIVE[:-4], trickle=b"a"), until_closed(LIVE)
        )
        assert (silent, slow_head, b" 200 " in idle) == (b"", b"", True)
        async with gateway.raw(post_head(10)) as (reader, _):
            assert b'"status":408' in await reader.readuntil(b'"applied":"no"')
        async with gateway.client() as http:
            slow_count = await http.get(f"/v1/count?min_offset={1 << 40}")
            assert slow_count.verdict == "503 UNAVAILABLE -"
            assert "timed out after 0.1 s" in slow_count.json["detail"]

        async with AsyncClient(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
            large = [await client.post(bytes(1 << 20)) for _ in range(2)]  # 15 MB as JSON: more than sockets hold
        async with gateway.raw(stream_head(f"from={large[0].offset}")) as (reader, _):
            assert b" 200 " in await reader.readline()
            await eventually(lambda: a_stream_opens(gateway), what="the stream that is not read has ended")


async def test_a_stop_ends_streams_and_completes_posts(cluster: DevCluster, tmp_path: Path) -> None:
    with running_gateway(tmp_path, cluster.client_env(), tuning=GatewayTuning(stop_s=LONG_S, body_s=LONG_S)) as gateway:
        async with (
            gateway.client() as http,
            http.stream("id=none") as events,
            gateway.raw(post_head(2)) as (reader, writer),
        ):
            assert await reader.readexactly(len(CONTINUE)) == CONTINUE
            gateway.process.terminate()
            assert await events.next() == {}
            writer.write(b"hi")
            assert b" 201 " in await rest(reader)
        await asyncio.to_thread(gateway.process.wait)
