"""Test what the node does to the sockets of its port, with the test in gRPC's place."""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest

from replicad.process.logger import get_logger
from replicad.process.resources import memory_limit_bytes
from replicad.server.transport import sockets
from replicad.server.transport.connections import FRAME_BYTES, STALLED_S, Connection, Connections
from replicad.server.transport.limit_log import Limit, LimitLog
from tests.support.waiting import eventually


class FullPort(NamedTuple):
    accepted: socket.socket
    connection: Connection
    limit_log: LimitLog


@pytest.fixture
async def port(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FullPort]:
    """A watched port that allows one connection, and has one with an open RPC."""
    monkeypatch.setattr(sockets, "CHECK_INTERVAL_S", sockets.STEP_S)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        accepted, (_, peer_port) = server.accept()
        limits = SimpleNamespace(sockets=1, payload_bytes=0)
        config = SimpleNamespace(listen=f"127.0.0.1:{server.getsockname()[1]}", tls=None, limits=limits)
        live: Any = SimpleNamespace(config=config, tuning=SimpleNamespace(frame_bytes=0))
        limit_log = LimitLog(get_logger("replicad.transport"))
        gate: Any = SimpleNamespace(connections=Connections(), limit_log=limit_log)
        connection = gate.connections.of(f"ipv4:127.0.0.1:{peer_port}")
        connection.call_started("web-1")
        with accepted:
            watching = asyncio.create_task(sockets.Sockets(live, gate).run())
            yield FullPort(accepted, connection, limit_log)
            watching.cancel()
            await asyncio.wait([watching])


async def test_poller_that_misses_a_shutdown_is_woken_again(port: FullPort) -> None:
    with select.epoll() as poller:
        poller.register(port.accepted, select.EPOLLIN | select.EPOLLET)

        async def is_woken() -> bool:
            return bool(poller.poll(0))

        port.connection.is_closed = True
        for _ in range(4):  # one shutdown causes up to two events, because the peer acknowledges it
            await eventually(is_woken, within_s=10, what="the poller is woken")
    assert port.limit_log.counts["flood"] == 1


async def test_full_port_is_reported(port: FullPort) -> None:
    async def is_reported() -> bool:
        return port.limit_log.counts["sockets"] > 0

    await eventually(is_reported, within_s=10, what="the full port is reported")


def test_a_frame_on_a_slow_link_counts_against_its_sender_only_once_it_stalls() -> None:
    connection = Connections().of("ipv4:192.0.2.7:4022")
    connection.call_started("web-1")
    for _ in range(15):
        connection.received(64 << 10, elapsed_s=1, call_bytes=FRAME_BYTES)
    assert connection.unfinished_bytes == 0
    connection.received(0, elapsed_s=STALLED_S, call_bytes=FRAME_BYTES)
    assert connection.unfinished_bytes > FRAME_BYTES / 2


async def test_complete_posts_count_against_their_sender_once_memory_is_short(
    port: FullPort, monkeypatch: pytest.MonkeyPatch
) -> None:
    frames = 2 * sockets.BUFFERED_BYTES // FRAME_BYTES
    for _ in range(frames):
        port.connection.post_read(FRAME_BYTES)
    monkeypatch.setattr(Connection, "received", lambda *_, **__: None)
    port.connection.likely_bytes = port.connection.possible_bytes = frames * FRAME_BYTES

    async def has_reached(limit: Limit) -> bool:
        return port.limit_log.counts[limit] > 0

    await eventually(lambda: has_reached("sockets"), within_s=10, what="the socket has been checked")
    assert not port.connection.is_closed
    monkeypatch.setattr(sockets, "rss_bytes", memory_limit_bytes)
    await eventually(lambda: has_reached("memory"), within_s=10, what="the sender is disconnected")
