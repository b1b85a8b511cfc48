"""Test which connections count as abusive, and the order in which queued RPCs start."""

from __future__ import annotations

import asyncio

import pytest
from grpc import StatusCode, aio

from replicad.server.transport import accept
from replicad.server.transport.accept import QUEUED_CALLS, FairQueue
from replicad.server.transport.connections import ADDRESS_STRIKES, FORGET_S, PROBATION_S, Connections, largest_buffers

MIB = 1 << 20
HOSTILE = "ipv4:192.0.2.1:1"
NEIGHBOR = "ipv4:192.0.2.1:2"
ELSEWHERE = "ipv4:192.0.2.2:1"


def serve(connections: Connections, peer: str, principal: str) -> None:
    assert connections.should_serve(peer)
    connections.of(peer).call_started(principal)
    connections.of(peer).call_ended(principal)


def survives_flood(connections: Connections, peer: str) -> bool:
    return all(connections.should_serve(peer) for _ in range(2 * ADDRESS_STRIKES))


def test_flood_closes_only_its_own_connection_and_probation_ends() -> None:
    connections = Connections()
    serve(connections, HOSTILE, "web-1")
    assert not survives_flood(connections, HOSTILE)
    for _ in range(10_000):
        serve(connections, NEIGHBOR, "web-1")
    connections.step(0.1)
    address = connections.of(HOSTILE).address
    assert (address.admissions, connections.of(ELSEWHERE).address.probation_s) == (0, 0)
    connections.step(0.1)
    assert (address.admissions, connections.has_probation) == (1, True)
    connections.step(PROBATION_S)
    assert not connections.has_probation


def test_occasional_rejections_never_add_up() -> None:
    connections = Connections()
    for _ in range(1000):
        assert all(connections.should_serve(HOSTILE) for _ in range(50))
        connections.step(1.0)
        assert not connections.has_probation


def test_many_addresses_share_the_drain_rate() -> None:
    connections = Connections()
    for _ in range(20):
        for number in range(10 * 50):
            connections.should_serve(f"ipv4:192.0.2.{number % 10}:1")
        connections.step(1.0)
    assert connections.of(HOSTILE).is_closed


def test_connection_of_a_proxy_survives_one_clients_flood() -> None:
    connections = Connections()
    serve(connections, HOSTILE, "web-1")
    serve(connections, HOSTILE, "web-2")
    assert survives_flood(connections, HOSTILE)


def test_proxy_with_one_connection_per_rpc_is_not_put_on_probation() -> None:
    connections = Connections()
    assert all(connections.should_serve(f"ipv4:192.0.2.1:{port}") for port in range(2 * ADDRESS_STRIKES))
    connections.step(0.1)
    assert not connections.has_probation


def test_reused_port_starts_afresh_and_closed_connections_are_forgotten() -> None:
    connections = Connections()
    connections.of_socket(HOSTILE, 1, open_inodes=())
    assert not survives_flood(connections, HOSTILE)
    reused = connections.of_socket(HOSTILE, 2, open_inodes=())
    serve(connections, HOSTILE, "web-2")
    connections.forget_all_but([reused], elapsed_s=FORGET_S)
    assert connections.of(HOSTILE) is reused
    connections.forget_all_but([], elapsed_s=FORGET_S)
    assert connections.of(HOSTILE) is not reused


def test_protocol_overhead_does_not_accumulate_but_a_stalled_message_stays() -> None:
    connection = Connections().of(HOSTILE)
    connection.call_started("web-1")
    for _ in range(10_000):
        connection.released(300)
        connection.received(400, elapsed_s=1, call_bytes=11 * MIB)
    assert (connection.likely_bytes, connection.possible_bytes) == (0, 1_000_000)
    connection.received(10 * MIB, elapsed_s=1, call_bytes=11 * MIB)
    connection.received(0, elapsed_s=3600, call_bytes=11 * MIB)
    assert connection.likely_bytes > 9 * MIB
    connection.call_ended("web-1")
    connection.received(0, elapsed_s=60, call_bytes=11 * MIB)
    assert connection.possible_bytes < MIB


@pytest.mark.parametrize("principal", ["web-1", ""])
def test_spreading_bytes_over_connections_does_not_shift_the_blame(principal: str) -> None:
    connections = Connections()
    buffered = {connections.of(f"ipv4:198.51.100.{number}:1"): 1.0 for number in range(100)}
    for connection in buffered:
        connection.principal = principal
    honest = connections.of(ELSEWHERE)
    honest.principal = "web-2"
    buffered[honest] = 20
    assert largest_buffers(buffered, 120) == []
    assert [connection.owner for connection in largest_buffers(buffered, 60)] == [principal] * 60


def test_queue_is_bounded_and_others_overtake_a_flood() -> None:
    queue = FairQueue()
    for number in range(2 * QUEUED_CALLS):
        queue.put(HOSTILE, number)
    queue.put(NEIGHBOR, "neighbor")
    queue.put(ELSEWHERE, "elsewhere")
    assert len(queue) < QUEUED_CALLS
    assert [rpc for _, rpc in (queue.pop() for _ in range(5))] == [0, "elsewhere", "neighbor", 1, 2]


@pytest.mark.parametrize("is_supported", [True, False])
async def test_server_uses_the_private_api_or_warns_and_works_without_it(
    is_supported: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    peers = []

    def should_serve(peer: str) -> bool:
        peers.append(peer.rpartition(":")[0])
        return True

    if not is_supported:
        monkeypatch.setattr(accept, "_PRIVATE_NAMES", ("AioServer.renamed",))
    server = accept.new_server([], should_serve=should_serve, on_overflow=pytest.fail)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        unknown: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/no/method")
        with pytest.raises(aio.AioRpcError, match="UNIMPLEMENTED"):
            await unknown(b"")
    await server.stop(None)
    assert peers == (["ipv4:127.0.0.1"] if is_supported else [])
    assert ("is not supported" in caplog.text) != is_supported


async def test_every_rpc_that_overflows_the_queue_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accept, "QUEUED_CALLS", 0)
    monkeypatch.setattr(accept, "STARTS", 1)
    overflows: list[str] = []
    server = accept.new_server([], should_serve=lambda _: True, on_overflow=overflows.append)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        unknown: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/no/method")
        codes = await asyncio.gather(*[unknown(b"").code() for _ in range(200)])
    await server.stop(None)
    assert 0 < len(overflows) == len(codes) - codes.count(StatusCode.UNIMPLEMENTED)
