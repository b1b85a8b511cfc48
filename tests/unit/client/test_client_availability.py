"""Test that the client logs once when the cluster becomes unavailable and once when it recovers."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator

import pytest

from replicad.client import Applied, AsyncClient, RateLimited, ReplicadError, Unavailable
from replicad.client.post.poster import PostTiming
from tests.support.scripted_server import ScriptedServer, soon
from tests.support.waiting import eventually


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as made:
        made.on_frame = lambda call, frame: call.accept(frame)
        yield made


def logged(caplog: pytest.LogCaptureFixture) -> list[str]:
    """Return "unavailable:" or "available" for each line."""
    return [record.getMessage().split()[5] for record in caplog.records if record.name == "replicad.client"]


async def test_timeouts_log_one_outage_that_only_a_successful_post_ends(
    server: ScriptedServer, caplog: pytest.LogCaptureFixture
) -> None:
    async with AsyncClient(server.address, token="", timeout_s=math.inf) as client:
        await soon(client.status())
        server.reject_streams = Unavailable("no master")
        while not logged(caplog):  # a slow machine may not have the refusal in time
            await asyncio.gather(*(client.post("x", timeout_s=s) for s in (0.05, 0.1)), return_exceptions=True)
        await soon(client.status())
        assert logged(caplog) == ["unavailable:"]
        server.reject_streams = None
        for _ in range(2):
            await soon(client.post("x"))
    assert logged(caplog) == ["unavailable:", "available"]


async def test_a_post_that_waits_long_logs_before_its_timeout(
    server: ScriptedServer, caplog: pytest.LogCaptureFixture
) -> None:
    async def lines() -> list[str]:
        return logged(caplog)

    await server.stop()
    async with AsyncClient(server.address, token="", timeout_s=math.inf) as client:
        client._start_poster(PostTiming(unavailable_s=0.05))
        waiting = asyncio.create_task(client.post("x"))
        await eventually(lines, what="the warning")
        await server.start()
        await soon(waiting)
    assert logged(caplog) == ["unavailable:", "available"]
    assert "Connection refused" in caplog.text


async def test_reads_log_an_outage_too(server: ScriptedServer, caplog: pytest.LogCaptureFixture) -> None:
    await server.stop()
    async with AsyncClient(server.address, token="", timeout_s=0.05) as client:
        for read in (client.status, lambda: anext(client.list())):
            with pytest.raises(Unavailable):
                await read()
        await server.start()
        while len(logged(caplog)) < 2:
            await asyncio.gather(client.status(), return_exceptions=True)
    assert logged(caplog) == ["unavailable:", "available"]


async def test_rejection_is_not_an_outage(server: ScriptedServer, caplog: pytest.LogCaptureFixture) -> None:
    server.on_frame = lambda call, frame: call.reject(frame, RateLimited("slow down", retry_after_s=1000))
    async with AsyncClient(server.address, token="", timeout_s=100) as client:
        with pytest.raises(ReplicadError) as caught:
            await client.post("x")
    applied: Applied = caught.value.applied  # `make types` checks that the base class has it
    assert (applied, logged(caplog)) == (Applied.NO, [])
