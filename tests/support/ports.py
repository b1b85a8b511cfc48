"""Ports for nodes of this test process.

With ``pytest -n``, each process uses a range of its own, because the port of a stopped node looks free to the others.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from replicad import dev
from replicad.dev.layout import TEST_PORTS

_SHARE = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_SHARES = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))


def free_ports(count: int) -> list[int]:
    """As :func:`replicad.dev.free_ports`."""
    return dev.free_ports(count, among=TEST_PORTS[_SHARE::_SHARES])


def free_base_port(count: int) -> int:
    """Return the first of ``count`` consecutive ports that are free now, for ``replicad dev --base-port``."""
    return dev.layout.free_base_port(count, among=TEST_PORTS[_SHARE::_SHARES])


@contextmanager
def held_by_a_connection(address: str) -> Iterator[None]:
    """Use HOST:PORT for an outgoing connection. Its server resets it at the end, so the port is free at once."""
    host, _, port = address.rpartition(":")
    with socket.socket() as client, socket.create_server((host, 0)) as server:
        client.bind((host, int(port)))
        client.connect(server.getsockname())
        yield
