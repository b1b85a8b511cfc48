"""Allocate ports for the nodes that this test process starts.

The port of a node that is stopped, or has not started yet, appears to be free. Each process therefore remembers the
ports that it has allocated, and under ``pytest -n`` it draws them from a separate range.
"""

from __future__ import annotations

import os
import socket
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from replicad.dev import layout
from replicad.dev.layout import TEST_PORTS

_PROCESS_INDEX = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_PORTS_PER_PROCESS = len(TEST_PORTS) // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
PORTS = TEST_PORTS[_PROCESS_INDEX * _PORTS_PER_PROCESS :][:_PORTS_PER_PROCESS]

#: The ports that were returned last. Older ones are reused, so that a long run cannot exhaust the range.
_allocated = deque[int](maxlen=len(PORTS) // 4)


def free_ports(count: int) -> list[int]:
    """Return ``count`` free ports from the range assigned to this process."""
    return [free_base_port(1) for _ in range(count)]


def free_base_port(count: int) -> int:
    """Return the first of ``count`` consecutive ports that are free now, for ``replicad dev --base-port``."""
    while True:
        first = layout.free_base_port(count, among=PORTS[:-count])
        ports = range(first, first + count)
        if not any(port in _allocated for port in ports):
            _allocated.extend(ports)
            return first


@contextmanager
def held_by_a_connection(address: str) -> Iterator[None]:
    """Occupy HOST:PORT with an outgoing connection. The connection is reset on exit, freeing the port immediately."""
    host, _, port = address.rpartition(":")
    with socket.socket() as client, socket.create_server((host, 0)) as server:
        client.bind((host, int(port)))
        client.connect(server.getsockname())
        yield
