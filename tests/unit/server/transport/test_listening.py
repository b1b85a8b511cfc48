"""Tests for binding a node's listen addresses, and for bind errors, which a service manager may retry."""

from __future__ import annotations

import socket
from typing import Any

import pytest

from replicad.errors import BusyError, ExitCode
from replicad.server.transport.server import _listen


@pytest.fixture
def _two_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    def getaddrinfo(host: bytes, port: int, **_: Any) -> list[Any]:
        if host != b"log-1":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port)) for ip in ("192.0.2.1", "127.0.1.1")]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.mark.usefixtures("_two_addresses")
async def test_a_node_listens_on_every_usable_address_of_its_name() -> None:
    asked = []

    def add(address: str) -> int:
        asked.append(address)
        if address.startswith("192.0.2."):
            raise RuntimeError("Failed to bind to address")
        return 50052

    await _listen(add, "log-1:50052", "listen")
    assert asked == ["192.0.2.1:50052", "127.0.1.1:50052"]


@pytest.mark.usefixtures("_two_addresses")
async def test_an_unresolvable_listen_address_is_reported() -> None:
    with pytest.raises(
        BusyError, match=r"cannot resolve log-9: Name or .*; alternatively, set listen to an IP address"
    ):
        await _listen(lambda _: 1, "log-9:1", "listen")


@pytest.mark.parametrize("address", ["127.0.0.1:50052", "[2001:db8::1]:50052"])
async def test_an_error_names_both_reasons_why_an_address_cannot_be_used(address: str) -> None:
    def fail_to_bind(_: str) -> int:
        raise RuntimeError("Failed to bind to address")

    with pytest.raises(BusyError) as caught:
        await _listen(fail_to_bind, address, "listen")
    why = "the port is already in use, or the address does not belong to this host"
    assert str(caught.value) == f"cannot listen on {address}: {why}; set listen to a different address"
    assert caught.value.exit_code is ExitCode.TRY_AGAIN
