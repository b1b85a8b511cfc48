"""Tests for whether the client keeps a silent gRPC stream open or switches to another node. Uses real gRPC."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import pytest

from replicad.client import AsyncClient
from replicad.client.post.poster import PostTiming
from replicad.errors import NotMaster, Unavailable
from tests.support.scripted_server import ScriptedServer, soon
from tests.support.waiting import eventually

SILENCE_S = 0.1
STAYS_S = 6 * SILENCE_S  # it would have left by then


@pytest.fixture
async def servers() -> AsyncIterator[list[ScriptedServer]]:
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(ScriptedServer()) for _ in range(3)]


def leads(server: ScriptedServer, epoch: int) -> None:
    """Make the server a master that accepts each frame, at the offset ``epoch``."""
    server.reject_streams, server.epoch = None, epoch
    server.on_frame = lambda call, frame: call.accept(frame, first_offset=epoch)


def client_of(servers: list[ScriptedServer]) -> AsyncClient:
    client = AsyncClient([server.address for server in servers], timeout_s=10)
    client._start_poster(PostTiming(silence_s=SILENCE_S))
    return client


async def is_asked_again(server: ScriptedServer) -> None:
    """Wait until the client has acted on the server's current response."""
    wanted = server.streams + 2

    async def asked() -> bool:
        return server.streams >= wanted

    await eventually(asked, what="the client asks again")


@pytest.mark.parametrize("greets", [True, False])
async def test_a_post_moves_from_a_hung_master_to_a_newer_one_and_keeps_its_id(
    servers: list[ScriptedServer], greets: bool
) -> None:
    servers[0].epoch, servers[0].greets = 3, greets
    servers[1].greets = False  # it hangs, too
    servers[2].reject_streams = Unavailable("no master", retry_after_s=0.25)
    async with client_of(servers) as client:
        posting = asyncio.create_task(client.post(b"x"))
        first = await (await servers[0].call()).frame()
        await is_asked_again(servers[2])
        leads(servers[2], 4)
        posted = await soon(posting)
    assert ([posted.id], posted.offset) == (list(first.messages.ids), 4)
    assert [server.requests for server in servers] == [[], [], []], "Status would need the role reader"


async def test_a_new_master_is_found_at_an_address_that_only_a_worker_knows(servers: list[ScriptedServer]) -> None:
    servers[0].epoch = 3
    servers[1].reject_streams = NotMaster("a worker", master_address=servers[2].address)
    leads(servers[2], 4)
    async with client_of(servers[:2]) as client:
        assert (await client.post(b"x")).offset == 4


@pytest.mark.parametrize("epoch", [2, 3])
async def test_the_client_waits_for_a_silent_master_until_a_newer_one_exists(
    servers: list[ScriptedServer], epoch: int
) -> None:
    """The master may itself be waiting for an unreachable node."""
    servers[0].epoch = 3
    servers[1].reject_streams = NotMaster("a worker", master_address=servers[0].address)
    leads(servers[2], epoch)
    async with client_of(servers) as client:
        posting = asyncio.create_task(client.post(b"x"))
        call = await servers[0].call()
        frame = await call.frame()
        await is_asked_again(servers[2])
        call.accept(frame, first_offset=5)
        assert (await soon(posting)).offset == 5


async def test_an_idle_stream_triggers_no_status_requests(servers: list[ScriptedServer]) -> None:
    leads(servers[0], 3)
    async with client_of(servers) as client:
        await client.post(b"x")
        await asyncio.sleep(STAYS_S)
    assert [server.streams for server in servers] == [1, 0, 0]


async def test_client_leaves_replaced_master_that_still_responds_to_posts(
    servers: list[ScriptedServer],
) -> None:
    servers[0].epoch = 3
    servers[0].on_frame = lambda call, frame: call.accept(frame) if frame.write_concern == "1" else None
    leads(servers[2], 4)
    async with client_of(servers) as client:
        posting = asyncio.create_task(client.post(b"x", write_concern=2))
        while not posting.done():
            await client.post(b"here alone", write_concern=1)
        assert posting.result().offset == 4
