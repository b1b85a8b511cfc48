"""Tests for connecting to a host name by resolving it and trying each address in turn."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from queue import SimpleQueue
from threading import Event
from typing import Any

import grpc
import pytest

from replicad.net.dial import Dial, clear_lookups, first_success, plain, resolve
from tests.support.scripted_server import ScriptedServer, forever, soon
from tests.support.silent_port import silent_port
from tests.support.waiting import eventually

Resolved = dict[str, list[str] | OSError]


@pytest.fixture
async def server() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as made:
        yield made


@pytest.fixture(autouse=True)
def _new_process() -> Iterator[None]:
    clear_lookups()
    yield
    clear_lookups()


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Resolved:
    """Fake the system resolver's results for each name. Tests may modify them."""
    said: Resolved = {}

    def getaddrinfo(host: bytes, port: int, **_: Any) -> list[Any]:
        found = said[host.decode()]
        if isinstance(found, OSError):
            raise found
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port)) for ip in found]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return said


async def test_a_name_is_resolved_by_the_system_and_its_addresses_stay_in_order(names: Resolved) -> None:
    names["log-1"] = ["192.0.2.2", "192.0.2.1", "192.0.2.2"]
    assert await soon(resolve("log-1:50052")) == ["192.0.2.2:50052", "192.0.2.1:50052"]


@pytest.mark.parametrize("address", ["127.0.0.1:1", "[::1]:1"])
async def test_an_ip_address_is_not_resolved(address: str) -> None:
    assert await soon(resolve(address)) == [address]


async def test_an_unresolvable_name_is_reported_with_a_remedy(names: Resolved) -> None:
    names["log-1"] = socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
    dial = Dial("log-1:50052")
    with pytest.raises(ConnectionError) as caught:
        await soon(dial.connect())
    assert dial.obstacle == str(caught.value)
    assert dial.obstacle == (
        "cannot resolve log-1: Temporary failure in name resolution; check the name, /etc/hosts and the nameservers in "
        "/etc/resolv.conf"
    )


async def test_a_hung_resolver_is_reported_and_blocks_neither_caller_nor_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked, answer = Event(), Event()

    def hangs(*_: object, **__: object) -> list[Any]:
        asked.set()
        answer.wait()
        return []

    monkeypatch.setattr(socket, "getaddrinfo", hangs)
    dial = Dial("log-1:50052")
    attempt = asyncio.create_task(dial.connect())
    try:
        await soon(asyncio.to_thread(asked.wait))
        assert dial.obstacle.startswith("cannot resolve log-1: no response; check ")
        attempt.cancel()
        await soon(asyncio.wait([attempt]))
        await soon(asyncio.get_running_loop().shutdown_default_executor())
    finally:
        answer.set()
    assert attempt.cancelled()


async def test_a_slow_resolver_delays_only_the_first_call(monkeypatch: pytest.MonkeyPatch) -> None:
    answers, asked = SimpleQueue[str](), list[bytes]()

    def waits(host: bytes, *_: object, **__: object) -> list[Any]:
        asked.append(host)
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (answers.get(), 0))]

    async def resolves_to(target: str) -> bool:
        return await resolve("log-1:1") == [target]

    monkeypatch.setattr(socket, "getaddrinfo", waits)
    for _ in range(3):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(resolve("log-1:1"), 0.01)
    answers.put("192.0.2.1")
    assert await soon(resolves_to("192.0.2.1:1"))
    assert await soon(resolve("log-1:2")) == ["192.0.2.1:2"]
    answers.put("192.0.2.2")
    await eventually(lambda: resolves_to("192.0.2.2:1"), what="the new address is used")
    assert len(asked) <= 3, "calls share the lookup that is running"
    answers.put("192.0.2.2")


async def test_cached_address_survives_nameserver_outage_but_not_name_removal(names: Resolved) -> None:
    for names["log-1"] in ["192.0.2.1"], socket.gaierror(socket.EAI_AGAIN, "Temporary failure"):
        assert await soon(resolve("log-1:1", fresh_lookup_s=3600)) == ["192.0.2.1:1"]
    names["log-1"] = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    with pytest.raises(ConnectionError, match="not known"):
        await soon(resolve("log-1:1", fresh_lookup_s=3600))


async def test_a_silent_address_is_skipped(names: Resolved, server: ScriptedServer) -> None:
    """For example, a name with an IPv6 address that drops all packets."""
    port = int(server.address.rpartition(":")[2])
    with silent_port("127.0.0.2", port):
        names["log-1"] = ["127.0.0.2", "127.0.0.1"]
        async with await soon(Dial(f"log-1:{port}").connect()) as channel:
            assert channel.get_state() is grpc.ChannelConnectivity.READY


async def test_a_refused_connection_reports_its_reason() -> None:
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # and nobody listens
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(ConnectionError, match=f"^{address}: cannot be reached: Connection refused"):
            await soon(Dial(address).connect())


async def test_dropped_packets_are_reported_when_the_caller_gives_up() -> None:
    with silent_port() as address:
        dial = Dial(address)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(dial.connect(), 0.3)
        assert dial.obstacle == f"{address}: no response to the connection attempt"


@pytest.mark.parametrize(
    "code",
    [
        "UNKNOWN: ipv4:127.0.0.1:1: Failed to connect to remote host",
        "UNKNOWN: ipv4:127.0.0.1:1: Failed to connect to remote host: connect",
        "UNAVAILABLE: ipv4:127.0.0.1:1",
    ],
)
def test_grpc_internals_are_omitted_from_errors(code: str) -> None:
    told = f"failed to connect to all addresses; last error: {code}: Connection refused"
    assert plain(told) == "cannot be reached: Connection refused"


def test_handshake_timeout_is_explained() -> None:
    assert plain("Handshake read failed (FD Shutdown (endpoint shutdown))") == "the TLS handshake timed out"


# --- one attempt after the other --------------------------------------------------------------------------------------


class Attempts:
    """Attempts that fail, succeed or hang, and which of them began and were cancelled."""

    def __init__(self) -> None:
        self.begun: list[str] = []
        self.cancelled: list[str] = []

    def __call__(self, name: str) -> Callable[[], Any]:
        async def attempt() -> str:
            self.begun.append(name)
            if name.startswith("bad"):
                raise ConnectionError(name)
            if name.startswith("hangs"):
                try:
                    await forever()
                finally:
                    self.cancelled.append(name)
            return name

        return attempt


@pytest.mark.parametrize(
    ("names", "first", "begun"),
    [
        (["good", "good-2"], "good", ["good"]),
        (["bad", "good"], "good", ["bad", "good"]),
        (["hangs", "bad", "good", "good-2"], "good", ["hangs", "bad", "good"]),
        (["hangs", "hangs-2", "good"], "good", ["hangs", "hangs-2", "good"]),
    ],
)
async def test_the_first_successful_attempt_wins_and_the_others_are_cancelled(
    names: list[str], first: str, begun: list[str]
) -> None:
    attempt = Attempts()
    assert await soon(first_success([attempt(name) for name in names])) == first
    await asyncio.sleep(0)
    assert attempt.begun == begun
    assert attempt.cancelled == [name for name in begun if name.startswith("hangs")]


async def test_the_first_error_is_raised_if_all_attempts_fail() -> None:
    attempt = Attempts()
    with pytest.raises(ConnectionError, match="bad-1"):
        await soon(first_success([attempt("bad-1"), attempt("bad-2")]))
    assert attempt.begun == ["bad-1", "bad-2"]


async def test_cancelling_the_caller_cancels_all_attempts() -> None:
    attempt = Attempts()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(first_success([attempt("hangs")]), 0.05)
    await asyncio.sleep(0)
    assert attempt.cancelled == ["hangs"]


async def test_if_two_addresses_connect_together_the_unused_channel_is_closed(names: Resolved) -> None:
    names["node"] = ["127.0.0.1", "127.0.0.2"]
    together = asyncio.Barrier(2)
    channels: list[grpc.aio.Channel] = []

    class TiedDial(Dial):
        async def _connect(self, target: str) -> grpc.aio.Channel:
            channel = grpc.aio.insecure_channel(target)
            channels.append(channel)
            await together.wait()
            return channel

    async with await soon(TiedDial("node:1").connect()) as winner:
        [loser] = [channel for channel in channels if channel is not winner]
        assert loser.get_state() is grpc.ChannelConnectivity.SHUTDOWN
        assert winner.get_state() is not grpc.ChannelConnectivity.SHUTDOWN
