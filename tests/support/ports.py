"""Allocate ports for the nodes that this test process starts.

Under ``pytest -n``, each process draws from a separate set of ports, because a stopped node's port would otherwise
appear free to the other processes.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from replicad import dev
from replicad.dev.layout import TEST_PORTS

_PROCESS_INDEX = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_PROCESS_COUNT = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))


def free_ports(count: int) -> list[int]:
    """Return ``count`` free ports from the set assigned to this process."""
    return dev.free_ports(count, among=TEST_PORTS[_PROCESS_INDEX::_PROCESS_COUNT])


def free_base_port(count: int) -> int:
    """Return the first of ``count`` consecutive ports that are free now, for ``replicad dev --base-port``."""
    return dev.layout.free_base_port(count, among=TEST_PORTS[_PROCESS_INDEX::_PROCESS_COUNT])


@contextmanager
def held_by_a_connection(address: str) -> Iterator[None]:
    """Occupy HOST:PORT with an outgoing connection. The connection is reset on exit, freeing the port immediately."""
    host, _, port = address.rpartition(":")
    with socket.socket() as client, socket.create_server((host, 0)) as server:
        client.bind((host, int(port)))
        client.connect(server.getsockname())
        yield
