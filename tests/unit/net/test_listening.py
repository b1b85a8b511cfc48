"""The node's ports: detecting a stuck port, and reserving file descriptors for the node's files."""

from __future__ import annotations

import resource
import socket
from collections.abc import Sequence

import pytest

from replicad.errors import ExitCode, PortError
from replicad.net import listening
from replicad.net.listening import STUCK_CHECKS, is_stuck, max_connections


@pytest.mark.parametrize(
    ("samples", "expected"),
    [
        ([1] * STUCK_CHECKS, True),
        (range(1, STUCK_CHECKS + 1), True),
        ([0] * STUCK_CHECKS, False),
        ([0] + [1] * (STUCK_CHECKS - 1), False),  # the first has not waited long enough yet
        ([1] * (STUCK_CHECKS - 1), False),
        ([4096] * (STUCK_CHECKS // 2) + [4095] + [4096] * (STUCK_CHECKS // 2), False),  # crowded, but one was accepted
        ([1] * (STUCK_CHECKS - 1) + [0], False),  # suspended until just now
    ],
)
def test_a_port_is_stuck_when_connections_wait_and_none_is_accepted(samples: Sequence[int], expected: bool) -> None:
    assert is_stuck(samples) is expected


@pytest.mark.parametrize(
    ("family", "host"),
    [
        (socket.AF_INET, "127.0.0.1"),
        pytest.param(
            *(socket.AF_INET6, "::ffff:127.0.0.1"),  # as gRPC listens on an IPv4 address
            marks=pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this host has no IPv6"),
        ),
    ],
)
async def test_a_stuck_port_ends_the_watch(family: socket.AddressFamily, host: str) -> None:
    with socket.create_server((host, 0), family=family, dualstack_ipv6=family == socket.AF_INET6) as listener:
        port = listener.getsockname()[1]
        with (
            socket.create_connection((host, port)),
            pytest.raises(PortError, match=f"^port {port} no longer") as caught,
        ):
            await listening.watch(lambda _: None, interval_s=0)
    assert caught.value.exit_code is ExitCode.TRY_AGAIN  # the unit starts the node again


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


def test_all_addresses_are_those_of_ipv4_on_a_machine_without_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    with listening.listening_socket("::", 0, key="--listen") as server:
        assert server.family == socket.AF_INET
