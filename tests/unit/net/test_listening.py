"""Tests for listening sockets, including the connection limit that reserves file descriptors for the node."""

from __future__ import annotations

import resource
import socket

import pytest

from replicad.net import listening
from replicad.net.listening import max_connections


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
