"""Check that another node still accepts new connections.

A new firewall rule does not affect established connections, so without this check a blocked port would go unnoticed
until the next failover. The check only opens a TCP connection. Because the remote kernel completes the handshake, the
check succeeds even if clients are overloading the node.
"""

from __future__ import annotations

import asyncio
import errno
import time

from replicad.config.model import NodeEntry
from replicad.core.effects import PortChecked
from replicad.net.dial import resolve, try_connect
from replicad.server.node.runtime import Runtime

PORT_CHECK_S = 1.5  # check interval and timeout; TCP retransmits a lost SYN after 1 s
PORT_FAILURES = 2  # consecutive failures before the port is considered closed

#: Errors attributable to the remote host, where None is a timeout. Any other error is local to this process.
_CLOSED = (None, errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EPERM)


class PortWatch:
    """Monitors one peer's ports and reports each result to the runtime."""

    def __init__(self, node: NodeEntry, runtime: Runtime, *, has_tls: bool) -> None:
        self._node = node
        self._runtime = runtime
        self._has_tls = has_tls
        self._has_reached_client_port = False  # at any time since startup

    async def run(self) -> None:
        """Monitor the peer's ports until canceled: both ports if TLS is enabled, otherwise its only port."""
        if self._has_tls:
            await asyncio.gather(
                self._watch(self._node.mutual_address, for_clients=False),
                self._watch(self._node.address, for_clients=True),
            )
        else:
            await self._watch(self._node.address, for_clients=False)

    async def _watch(self, address: str, *, for_clients: bool) -> None:
        """Probe one port periodically.

        Return if the hostname does not resolve, since the state of the port cannot be determined.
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
                return  # a firewall may deliberately block nodes from the client port
            self._runtime.feed(PortChecked(self._node.name, is_open, for_clients))
            await asyncio.sleep(next_check_at - time.monotonic())
