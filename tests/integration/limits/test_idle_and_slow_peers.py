"""Test that posts are not blocked by a thousand idle connections or by peers that send one byte at a time."""

from __future__ import annotations

import asyncio
import contextlib
import resource
import socket
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.support import rawhttp2
from tests.support.nodes import TOKEN, events, running_cluster
from tests.support.rawlog import RawLog
from tests.support.shared_clusters import SharedClusters
from tests.support.waiting import PATIENCE_S, eventually

IDLE, SLOW, FLOODING, POSTS = 1000, 100, 100, 100
SETTINGS = {
    "timeouts": {"idle_connection": "3s"},
    "tuning": {"handshake_s": 2.0, "request_s": 2.0},
}
FILES = 128  # that the node may have open
GROWTH_BYTES = 100 << 20  # for a thousand connections: 100 KiB each would be this much


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a node with short timeouts."""
    with running_cluster(tmp_path_factory.mktemp("cluster"), nodes=1, settings=SETTINGS) as cluster:
        yield cluster.master.address


@contextlib.asynccontextmanager
async def connections(address: str, count: int, first: bytes) -> AsyncIterator[list[socket.socket]]:
    """Open connections that have each sent ``first``."""
    host, _, port = address.rpartition(":")
    with contextlib.ExitStack() as stack:
        made = []
        for number in range(count):
            each = stack.enter_context(socket.create_connection((host, int(port)), timeout=PATIENCE_S))
            each.sendall(first)
            each.setblocking(False)
            made.append(each)
            if number % 50 == 0:
                await asyncio.sleep(0)
        yield made


async def closed(each: socket.socket) -> None:
    """Return when the other side has closed it."""
    loop = asyncio.get_running_loop()
    with contextlib.suppress(ConnectionError):
        while await loop.sock_recv(each, 65536):
            pass


async def test_a_thousand_idle_connections_block_no_post_and_are_closed(address: str) -> None:
    async with RawLog(address, token=TOKEN) as log:
        await log.post(b"before")
        before = (await log.status()).rss_bytes
        greeting = rawhttp2.PREFACE + rawhttp2.frame(rawhttp2.SETTINGS, 0, 0, b"")
        async with (
            connections(address, IDLE // 2, greeting) as greeted,
            connections(address, IDLE // 2, b"") as mute,
        ):
            for number in range(POSTS):
                await log.post(b"%d" % number)
            assert (await log.status()).rss_bytes - before < GROWTH_BYTES
            async with asyncio.timeout(PATIENCE_S):
                await asyncio.gather(*map(closed, [*greeted, *mute]))
        await log.post(b"after")


async def test_a_node_recovers_after_unauthenticated_clients_held_all_file_descriptors(tmp_path: Path) -> None:
    with running_cluster(tmp_path, nodes=1) as cluster:
        node, greeting = cluster.master, rawhttp2.PREFACE + rawhttp2.frame(rawhttp2.SETTINGS, 0, 0, b"")
        pid = cluster.pid(node.name)
        assert pid is not None
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (FILES, FILES))

        async def no_file_is_free() -> bool:
            return "no_file_descriptors" in events(node)

        async with RawLog(node.address, token=TOKEN) as log:
            await log.post(b"before")
            async with connections(node.address, FILES, greeting):
                await eventually(no_file_is_free, what="the node says so")
                await log.post(b"beside them")
                assert [each.reason for each in (await log.status()).problems] == ["no_file_descriptors"]

        async def post() -> bool:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(5), RawLog(node.address, token=TOKEN) as log:
                    return bool(await log.post(b"after"))
            return False

        await eventually(post, what="a new connection is accepted")


async def test_a_client_that_sends_a_byte_at_a_time_is_dropped_and_delays_no_other(address: str) -> None:
    call = rawhttp2.call("/replicad.v1.Log/Post", token=TOKEN, body=b"\0\0\0\x10\0" + bytes(4000), end=False)
    half_call = call[:-3000]  # a request that is announced, begun, and never comes whole
    async with (
        RawLog(address, token=TOKEN) as log,
        connections(address, SLOW // 2, b"") as slow,
        connections(address, SLOW // 2, half_call) as halves,
    ):
        await log.post(b"before")
        before = (await log.status()).rss_bytes
        ends = [asyncio.create_task(closed(each)) for each in (*slow, *halves)]
        for index in range(POSTS):
            for each, text in ((slow, rawhttp2.PREFACE[:20]), (halves, call[-3000:-1000])):
                for one in each:
                    with contextlib.suppress(OSError):
                        one.send(text[index % len(text) : index % len(text) + 1])
            await log.post(b"%d" % index)
        assert (await log.status()).rss_bytes - before < GROWTH_BYTES
        async with asyncio.timeout(PATIENCE_S):
            await asyncio.gather(*ends)
        await log.post(b"after")


async def test_a_ping_flood_is_disconnected_but_occasional_pings_are_not(clusters: SharedClusters) -> None:
    settings = {"tuning": {"ping_strikes": 2, "ping_interval_s": 10.0}}
    address = clusters.take(nodes=1, settings=settings).master.address
    ping = rawhttp2.frame(rawhttp2.PING, 0, 0, b"are you?")
    greeting = rawhttp2.PREFACE + rawhttp2.frame(rawhttp2.SETTINGS, 0, 0, b"")
    async with (
        RawLog(address, token=TOKEN) as log,
        connections(address, 1, greeting + ping) as polite,
        connections(address, FLOODING, greeting + 20 * ping) as flooding,
    ):
        async with asyncio.timeout(PATIENCE_S):
            await asyncio.gather(*map(closed, flooding))
        for number in range(POSTS):
            await log.post(b"%d" % number)
        polite[0].sendall(ping)
        async with asyncio.timeout(PATIENCE_S):
            assert await answers_to_pings(polite[0], count=2)


async def answers_to_pings(each: socket.socket, *, count: int) -> bool:
    """Return whether this many PING frames are acknowledged before the node closes the connection."""
    answer, received = rawhttp2.frame(rawhttp2.PING, 1, 0, b"are you?"), b""
    while received.count(answer) < count:
        part = await asyncio.get_running_loop().sock_recv(each, 65536)
        if not part:
            return False
        received += part
    return True
