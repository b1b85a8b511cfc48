"""Ports for nodes of this test process.

With ``pytest -n``, each process uses a range of its own, because the port of a stopped node looks free to the others.
"""

from __future__ import annotations

import os
import socket
from contextlib import ExitStack, suppress

from replicad import dev
from replicad.dev.layout import TEST_PORTS

_SHARE = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_SHARES = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))


def free_ports(count: int) -> list[int]:
    """As :func:`replicad.dev.free_ports`."""
    return dev.free_ports(count, among=TEST_PORTS[_SHARE::_SHARES])


def free_base_port(count: int) -> int:
    """Return the first of ``count`` consecutive ports that are free now, for ``replicad dev --base-port``."""
    while True:
        [first] = free_ports(1)
        with suppress(OSError), ExitStack() as stack:
            for port in range(first, first + count):
                stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return first
