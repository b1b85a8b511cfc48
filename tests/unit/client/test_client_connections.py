"""Tests for node selection and reconnection, using real servers, unresponsive ports and changing DNS records."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from typing import Any

import grpc
import pytest

from replicad.client import AsyncClient, connection
from replicad.client.connection import Connections, service_error
from replicad.errors import Unavailable
from replicad.v1 import log_pb2 as public
from replicad.wire.v1 import log_pb2
from tests.support.builders import LogBuilder
from tests.support.scripted_server import ScriptedServer, list_response, soon
from tests.support.silent_port import silent_port


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as made:
        yield made


@pytest.fixture
def silent() -> Iterator[list[str]]:
    """Three addresses that drop all packets."""
    with ExitStack() as stack:
        yield [stack.enter_context(silent_port()) for _ in range(3)]


@pytest.mark.parametrize("what", ["post", "list", "tail", "status", "outcome"])
@pytest.mark.extended
async def test_silent_addresses_leave_a_new_client_time_to_reach_a_live_one(
    server: ScriptedServer, silent: list[str], what: str
) -> None:
    server.on_frame = lambda call, frame: call.accept(frame)
    server.scripts.append([list_response(LogBuilder().add(1).batch.body)])
    server.unary = lambda request: (
        log_pb2.StatusResponse(node="n4") if isinstance(request, log_pb2.StatusRequest) else public.OutcomeResponse()
    )
    async with AsyncClient([*silent, server.address], token="", timeout_s=3.0) as client:
        match what:
            case "post":
                await client.post("x")
            case "list" | "tail":
                assert (await anext(getattr(client, what)())).offset == 0
            case "status":
                assert (await client.status()).node == "n4"
            case "outcome":
                assert (await client.outcome("x")).offset == 0


@pytest.mark.parametrize("what", ["post", "list", "tail", "status", "outcome"])
@pytest.mark.extended
async def test_a_timeout_of_all_addresses_is_reported(silent: list[str], what: str) -> None:
    async with AsyncClient(silent[0], token="", timeout_s=0.3) as client:
        calls: dict[str, Any] = {
            "post": lambda: client.post("x"),
            "list": lambda: anext(client.list()),
            "tail": lambda: anext(client.tail()),
            "status": client.status,
            "outcome": lambda: client.outcome("x"),
        }
        with pytest.raises(Unavailable, match=f"{silent[0]}: no response to the connection attempt"):
            await soon(calls[what]())


async def test_a_name_is_resolved_again_when_its_node_has_moved(
    server: ScriptedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    host, port = server.address.split(":")

    def getaddrinfo(*_: object, **__: object) -> list[Any]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (host, int(port)))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    async with AsyncClient(f"localhost:{port}", token="") as client:
        await soon(client.status())
        await server.stop()
        host = "127.0.0.2"
        server.address = f"{host}:{port}"
        await server.start()
        await soon(client.status())


async def test_a_connection_attempt_continues_after_its_caller_gives_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, on a slow network, every caller would time out and the next would start over."""
    made: list[SlowDial] = []

    class Channel:
        def get_state(self) -> grpc.ChannelConnectivity:
            return grpc.ChannelConnectivity.READY

        async def close(self) -> None:
            pass

    class SlowDial:
        obstacle = "no answer"
        is_wrong_port = False

        def __init__(self, *_: object, **__: object) -> None:
            self.connected = asyncio.Event()
            made.append(self)

        async def connect(self) -> Channel:
            await self.connected.wait()
            self.obstacle = ""
            return Channel()

    monkeypatch.setattr(connection, "Dial", SlowDial)
    connections = Connections("")
    to_it = connections.to("127.0.0.1:1")
    with pytest.raises(Unavailable, match="no answer"):
        await connection.first_ready([to_it], 0.01)
    made[0].connected.set()
    assert await soon(to_it.ready()) is to_it
    assert len(made) == 1
    await connections.close()


@pytest.mark.parametrize(
    ("status", "details", "expected"),
    [
        (grpc.StatusCode.DEADLINE_EXCEEDED, "Stream removed (Deadline Exceeded)", "node:1 did not respond in time"),
        (grpc.StatusCode.UNAVAILABLE, "Stream removed (Socket closed)", "the connection to node:1 was lost"),
    ],
)
def test_transport_errors_are_reported_in_plain_words(status: grpc.StatusCode, details: str, expected: str) -> None:
    failure = grpc.aio.AioRpcError(status, grpc.aio.Metadata(), grpc.aio.Metadata(), details, "")
    assert service_error(failure, "node:1").message.startswith(f"{expected};")
