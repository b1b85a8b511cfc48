"""Check that another node still accepts new connections.

An open stream does not show that: it survives a new rule of a firewall, and the fault would appear only at the next
failover. The check is a bare TCP connection, which the other host's kernel answers. So clients that occupy the node
cannot make it fail.
"""

from __future__ import annotations

import asyncio
import errno
import time

from replicad.config.model import NodeEntry
from replicad.core.effects import PortChecked
from replicad.net.dial import resolve, try_connect
from replicad.node.runtime import Runtime

PORT_CHECK_S = 1.5  # between two checks of a port, and for each: TCP sends a lost request again after 1 s
PORT_FAILURES = 2  # in a row, until the port counts as closed

#: The errors that say something about the other host; None is a timeout. All others are faults of this process.
_CLOSED = (None, errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EPERM)


class PortWatch:
    """Watches the ports of one other node, and reports each result to the runtime."""

    def __init__(self, node: NodeEntry, runtime: Runtime, *, has_tls: bool) -> None:
        self._node = node
        self._runtime = runtime
        self._has_tls = has_tls
        self._has_reached_client_port = False  # at any time since the start

    async def run(self) -> None:
        """Watch until cancelled. Without TLS, nodes and clients share one port."""
        if self._has_tls:
            await asyncio.gather(
                self._watch(self._node.mutual_address, for_clients=False),
                self._watch(self._node.address, for_clients=True),
            )
        else:
            await self._watch(self._node.address, for_clients=False)

    async def _watch(self, address: str, *, for_clients: bool) -> None:
        """Try one port again and again.

        A name that does not resolve says nothing about the port, and ends the watch.
        """
        if not for_clients:
            await asyncio.sleep(PORT_CHECK_S)  # the stream has just connected to this port
        try:
            targets = await resolve(address)
        except ConnectionError:
            return

        failures = 0
        while True:
            next_check_at = time.monotonic() + PORT_CHECK_S
            try:
                await try_connect(targets, PORT_CHECK_S)
            except OSError as error:
                if error.errno in _CLOSED:
                    failures += 1
            else:
                failures = 0
                if for_clients:
                    self._has_reached_client_port = True

            is_open = failures < PORT_FAILURES
            if for_clients and not is_open and not self._has_reached_client_port:
                return  # a firewall may keep nodes from the port for clients on purpose
            self._runtime.feed(PortChecked(self._node.name, is_open, for_clients))
            await asyncio.sleep(next_check_at - time.monotonic())
