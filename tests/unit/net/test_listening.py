"""Tests for listening sockets, including the connection limit that reserves file descriptors for the node."""

from __future__ import annotations

import errno
import resource
import socket

import pytest

from replicad.net import listening
from replicad.net.listening import defer_connections, max_connections


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (65_536, 4096),  # as in the unit: limits.sockets holds
        (4096, 1792),
        (256, 64),
    ],
)
def test_max_connections_reserves_file_descriptors_for_the_node(
    files: int, expected: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (files, files))
    assert max_connections(4096) == expected


def test_wildcard_address_falls_back_to_ipv4_without_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    with listening.listening_socket("::", 0, key="--listen") as server:
        assert server.family == socket.AF_INET


@pytest.mark.skipif(listening.bind_error("::1", 0) != 0, reason="needs IPv6")
@pytest.mark.parametrize("wildcard", ["0.0.0.0", "::"])  # noqa: S104 - nothing is served
def test_either_wildcard_covers_ipv4_and_ipv6(wildcard: str) -> None:
    with listening.listening_socket(wildcard, 0, key="--listen") as server:
        for host in ("127.0.0.1", "::1"):
            socket.create_connection((host, server.getsockname()[1])).close()
    with listening.listening_socket("::1", 0, key="--listen") as server:
        assert listening.bind_error(wildcard, server.getsockname()[1]) == errno.EADDRINUSE


def test_deferred_connection_is_neither_refused_nor_accepted_until_later() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as client:
        listener.settimeout(0.05)
        defer_connections(listener, True)
        client.setblocking(False)
        client.connect_ex(listener.getsockname())
        with pytest.raises(TimeoutError):
            listener.accept()
        defer_connections(listener, False)
        listener.settimeout(30)
        accepted, address = listener.accept()
        accepted.close()
        assert address == client.getsockname()
