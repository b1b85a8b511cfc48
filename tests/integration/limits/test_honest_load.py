"""Test that the default limits at most slow down the heaviest honest workloads."""

from __future__ import annotations

import asyncio
import os
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import aiohttp
import pytest
import yaml
from grpc import aio

from replicad.client import AsyncClient
from replicad.errors import RateLimited
from replicad.gateway.tuning import REQUESTS
from replicad.net.listening import raise_file_limit
from replicad.security.roles import hash_of, new_token
from replicad.server.transport.call_limits import CONNECTION_CALLS
from replicad.server.transport.connections import FRAME_BYTES
from replicad.server.transport.post_memory import POST_BYTES
from replicad.v1.log_pb2 import PostStreamRequest, PostStreamResponse
from replicad.wire import rpcs
from replicad.wire.errors import error_of_call
from tests.support.attacked_cluster import (
    MEMORY_MIB,
    TIMEOUT_S,
    AttackedCluster,
    attacked_cluster,
    peak_mib,
    stock_post,
)
from tests.support.nodes import PATIENT, edit_config, reload
from tests.support.rawlog import RawLog, new_id
from tests.support.results import all_posted_async

SLOW = pytest.mark.slow
FLEET = 320  # one frame from each exceeds the limit on unfinished requests
LINE = b"Mar 14 09:30:00 web-1 app[7]: " + b"request served in time " * 1400
BACKLOG = [LINE] * 36  # a full frame, and enough to fill the window behind it
NO_INDEXING = {"words": False, "fields": False}  # it would take most of the CPU time
BACKLOG_S = 240.0
THROTTLES = {"backlog", "processor"}  # these limits only delay


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AttackedCluster]:
    raise_file_limit()
    # A stock client's posts get the nodes' default timeout. These tests queue so many that a busy disk can exceed it.
    defaults = {"timeout": f"{BACKLOG_S:g}s"}
    directory = tmp_path_factory.mktemp("site")
    with attacked_cluster(directory, search=NO_INDEXING, write_concern=defaults, **PATIENT) as running:
        yield running


@pytest.fixture
def site(shared_site: AttackedCluster) -> AttackedCluster:
    """The shared cluster, with the nodes' peak memory reset."""
    for pid in shared_site.cluster.running().values():
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    return shared_site


async def new_writers(site: AttackedCluster, count: int = 1, **options: int) -> list[str]:
    """Add principals that no other test uses, and return their names."""
    tokens = {f"web-{os.urandom(6).hex()}": new_token() for _ in range(count)}
    file = site.cluster.layout.directory.with_name("tokens.yaml")
    entries = [entry for entry in yaml.safe_load(file.read_text())["principals"] if entry["name"][:4] != "web-"]
    for name, token in tokens.items():
        entries.append({"name": name, "roles": ["writer"], "hash": hash_of(token), **options})
    file.write_text(yaml.safe_dump({"principals": entries}))
    await reload(site.cluster, *site.cluster.running())
    site.tokens |= tokens
    return list(tokens)


def limits_reached(site: AttackedCluster, names: Sequence[str]) -> set[str]:
    """Return the limits that any node has logged for these principals."""
    logs = "".join(node.log_file.read_text() for node in site.cluster.nodes)
    reached = re.findall(r"event=limit_reached reason=(\w+) principal=(\S+)", logs)
    return {limit for limit, name in reached if name in names}


async def keep_posting(log: RawLog, *, in_flight: int, rounds: int) -> Counter[str]:
    """Send each post as soon as another has finished, and count the results."""
    results = Counter[str]()

    async def post_in_turn() -> None:
        for _ in range(rounds):
            try:
                await stock_post(log, b"x")
                results["OK"] += 1
            except aio.AioRpcError as exc:
                results[f"{exc.code().name} {type(error_of_call(exc)).__name__}"] += 1

    await asyncio.gather(*(post_in_turn() for _ in range(in_flight)))
    return results


async def test_burst_of_health_checks_succeeds(site: AttackedCluster) -> None:
    async with site.stock_client("node-1", "honest") as log:
        check: aio.UnaryUnaryMultiCallable[bytes, bytes] = log.channel.unary_unary(rpcs.HEALTH_CHECK.path)
        assert set(await asyncio.gather(*(check(b"") for _ in range(320)))) == {b"\x08\x01"}


@pytest.mark.parametrize(
    ("node", "in_flight"), [("node-1", 1000), pytest.param("node-2", 2 * CONNECTION_CALLS, marks=SLOW)]
)
async def test_connection_full_of_posts_is_not_refused(site: AttackedCluster, node: str, in_flight: int) -> None:
    async with site.stock_client(node, "honest") as log:
        assert await keep_posting(log, in_flight=in_flight, rounds=4) == {"OK": 4 * in_flight}


@pytest.mark.parametrize("node", ["node-1", "node-2"])
async def test_rate_limited_client_gets_that_error_from_any_node(site: AttackedCluster, node: str) -> None:
    [name] = await new_writers(site, rate=10)
    async with site.stock_client(node, name) as log:
        results = await keep_posting(log, in_flight=50, rounds=40)
    assert results.keys() == {"OK", "ABORTED RateLimited"}
    assert limits_reached(site, [name]) - THROTTLES == {"rate"}


async def test_idle_streams_do_not_block_posts(site: AttackedCluster) -> None:
    async with site.stock_client("node-1", "honest") as log:
        stream: aio.StreamStreamMultiCallable[bytes, bytes] = log.channel.stream_stream(rpcs.POST_STREAM.path)
        idle = [stream(metadata=log.metadata) for _ in range(2 * POST_BYTES // FRAME_BYTES)]
        await asyncio.gather(*(call.initial_metadata() for call in idle))
        async with asyncio.timeout(TIMEOUT_S):
            await stock_post(log, b"not blocked")


@SLOW
async def test_six_batch_jobs_on_one_host_are_not_refused(site: AttackedCluster) -> None:
    async with AsyncExitStack() as stack:
        names = await new_writers(site, 6)
        logs = [await stack.enter_async_context(site.stock_client("node-1", name)) for name in names]
        results = await asyncio.gather(*(keep_posting(log, in_flight=1000, rounds=2) for log in logs))
    assert results == [{"OK": 2000}] * 6


@SLOW
async def test_a_thousand_senders_behind_one_address_connect_at_once(site: AttackedCluster) -> None:
    names = await new_writers(site, 1000)
    async with AsyncExitStack() as stack:
        logs = [await stack.enter_async_context(site.stock_client("node-1", name)) for name in names]
        results = await asyncio.gather(*(stock_post(log, b"back") for log in logs), return_exceptions=True)
    assert set(results) == {None}
    await asyncio.gather(*map(site.post_to_gateway, names))


@pytest.mark.parametrize(
    ("limit", "hosts", "tokens"), [(16, 24, 1), (16, 24, 24), pytest.param(1024, 900, 1, marks=SLOW)]
)
async def test_fleet_beyond_the_connection_limit_takes_turns(
    site: AttackedCluster, limit: int, hosts: int, tokens: int
) -> None:
    """Each library client keeps its post stream open."""
    master = site.cluster.master
    original = master.config_file.read_text()
    edit_config(master, limits=yaml.safe_load(original).get("limits", {}) | {"connections": limit})
    async with AsyncExitStack() as stack:
        stack.push_async_callback(reload, site.cluster, master.name)
        stack.callback(master.config_file.write_text, original)
        clients = []
        names = await new_writers(site, tokens)
        for name in names * (hosts // tokens):
            client = AsyncClient(
                [master.address], token=site.tokens[name], ca=site.cluster.layout.ca_file, timeout_s=BACKLOG_S / 4
            )
            clients.append(await stack.enter_async_context(client))
        for _ in range(2):
            await asyncio.gather(*(client.post("login") for client in clients))
    assert "connections" in limits_reached(site, names)


@SLOW
@pytest.mark.parametrize("tokens", [1, 8])
async def test_hundreds_of_large_posts_wait_instead_of_failing(site: AttackedCluster, tokens: int) -> None:
    async with AsyncExitStack() as stack:
        names = await new_writers(site, tokens)
        logs = [await stack.enter_async_context(site.stock_client("node-2", name)) for name in names]
        await asyncio.gather(*(stock_post(log, bytes(1 << 20)) for log in logs * (400 // tokens)))
    assert max(map(peak_mib, site.cluster.running().values())) < MEMORY_MIB


@SLOW
@pytest.mark.parametrize(("tokens", "is_connected"), [(1, False), (FLEET, False), (1, True)])
async def test_fleet_with_a_backlog_is_not_disconnected(site: AttackedCluster, tokens: int, is_connected: bool) -> None:
    """New clients arrive after an outage, whereas a nightly job finds the node already reading their streams."""
    names = await new_writers(site, tokens)
    address = site.cluster.master.address
    async with AsyncExitStack() as stack:
        clients = []
        for name in names * (FLEET // tokens):
            client = AsyncClient(
                [address], token=site.tokens[name], ca=site.cluster.layout.ca_file, timeout_s=BACKLOG_S
            )
            clients.append(await stack.enter_async_context(client))
        if is_connected:
            await asyncio.gather(*(client.post("idle") for client in clients))
        await asyncio.gather(*(all_posted_async(client.post_many(BACKLOG)) for client in clients))
    assert limits_reached(site, names) <= THROTTLES


@SLOW
async def test_fleet_with_a_backlog_streams_through_a_worker(site: AttackedCluster) -> None:
    [name] = await new_writers(site)

    async def drain() -> None:
        request = PostStreamRequest(timeout_ms=int(1000 * BACKLOG_S))
        request.messages.add(id=new_id(), payload=bytes(1 << 20))
        async with site.stock_client("node-2", name) as log:
            stream: aio.StreamStreamMultiCallable[bytes, bytes] = log.channel.stream_stream(rpcs.POST_STREAM.path)
            [data] = [data async for data in stream(iter([request.SerializeToString()]), metadata=log.metadata)]
        assert PostStreamResponse.FromString(data).results[0].HasField("posted")

    await asyncio.gather(*(drain() for _ in range(FLEET)))
    assert limits_reached(site, [name]) <= THROTTLES


@SLOW
@pytest.mark.parametrize("tokens", [1, FLEET])
async def test_fleet_with_a_backlog_uploads_to_the_gateway(site: AttackedCluster, tokens: int) -> None:
    names = await new_writers(site, tokens)

    async def upload(name: str) -> int:
        body = b"".join(b"%b %b\n" % (LINE, new_id().encode()) for _ in range(16))
        async with aiohttp.ClientSession(site.gateway.url) as session:
            headers = {"Authorization": f"Bearer {site.tokens[name]}"}
            while True:
                async with session.post("/services/collector/raw", data=body, headers=headers) as response:
                    if response.status != 503:  # on a slow machine, replication takes longer than a post's timeout
                        return response.status

    async with asyncio.timeout(BACKLOG_S):
        assert Counter(await asyncio.gather(*map(upload, names * (FLEET // tokens)))) == {200: FLEET}
    assert limits_reached(site, names) <= THROTTLES


@SLOW
async def test_more_senders_than_the_gateway_serves_at_once_succeed_by_retrying(site: AttackedCluster) -> None:
    [name] = await new_writers(site)
    async with site.gateway.client() as http:

        async def send() -> int:
            post = partial(http.call, "POST", "/v1/batch", token=site.tokens[name], json={"id": new_id()})
            response = await post()
            while response.status == RateLimited.code:
                await asyncio.sleep(int(response.headers["Retry-After"]))
                response = await post()
            return response.status

        async with asyncio.timeout(BACKLOG_S):
            assert set(await asyncio.gather(*(send() for _ in range(3 * REQUESTS // 2)))) == {200}
