"""Count connections to this node's ports, and close idle connections when a port nears its connection limit.

This prevents one caller from locking out all others by opening the maximum number of connections and sending nothing.

gRPC does not expose a connection before its first RPC and cannot close individual connections. This module therefore
finds the sockets among the process's open files and shuts them down, which gRPC treats as a client disconnect.
"""

from __future__ import annotations

import asyncio
import os
import socket
import stat
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import NamedTuple

from replicad.address import join_address
from replicad.limits.shares import SHARE
from replicad.security.guard import TRUSTED, host_of
from replicad.transport.limit_log import LimitLog

CHECK_INTERVAL_S = 1.0  # also the minimum grace period for a new connection's first RPC
FILES_AT_A_TIME = 128  # blocks the event loop for about a millisecond
# Close connections gradually, because cleaning up thousands at once can delay heartbeats.
CLOSED_AT_A_TIME = 16
CLOSE_PAUSE_S = 0.02


class Callers(NamedTuple):
    """Connection details, indexed by gRPC peer name."""

    busy: Collection[str]  # connections with an active RPC
    principals: Mapping[str, str]  # the principal of each connection's last authenticated RPC


class _Endpoint(NamedTuple):
    """The caller's end of a connection."""

    host: str
    port: str


class _Socket(NamedTuple):
    descriptor: int
    inode: int  # identifies the socket, since descriptor numbers can be reused
    port: int  # the local port; 0 unless this is a TCP connection
    peer: _Endpoint


class _Owner(NamedTuple):
    """The client that a connection belongs to, identified by principal or, if unauthenticated, by address."""

    principal: str = ""
    host: str = ""


class Sockets:
    """Closes idle connections so that each port stays within three quarters of its connection limit.

    Callers with the most idle connections are disconnected first.
    """

    def __init__(self, ports: Collection[int], limit: int, callers: Callable[[], Callers], limit_log: LimitLog) -> None:
        self._ports = ports
        self._get_callers = callers
        self._limit_log = limit_log
        self.limit = limit
        self._eviction_threshold = SHARE * limit
        self.count = 0  # the highest connection count of any port
        self._known: dict[int, _Socket] = {}  # by inode, from the last check

    async def run(self) -> None:
        """Check the sockets periodically until canceled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            with suppress(OSError):  # out of file descriptors, which net.listening reports
                await self._check()

    async def _check(self) -> None:
        """Update ``count`` and close idle connections on any port above three quarters of its limit."""
        known_before = self._known
        self._known = await self._scan()
        by_port: dict[int, list[_Socket]] = {port: [] for port in self._ports}
        for connection in self._known.values():
            if connection.port in by_port:
                by_port[connection.port].append(connection)
        self.count = max(map(len, by_port.values()))

        for connections in by_port.values():
            if len(connections) > self._eviction_threshold:
                # Skip connections opened since the last check, which have not had time to send an RPC.
                candidates = [connection for connection in connections if connection.inode in known_before]
                await self._make_room(len(connections), candidates)

    async def _scan(self) -> dict[int, _Socket]:
        """Return this process's sockets, keyed by inode."""
        sockets = {}
        descriptors = map(int, os.listdir("/proc/self/fd"))  # noqa: PTH208 - only the names are needed
        for count, descriptor in enumerate(descriptors, start=1):
            with suppress(OSError):  # closed in the meantime
                file = os.fstat(descriptor)
                if stat.S_ISSOCK(file.st_mode):
                    sockets[file.st_ino] = self._known.get(file.st_ino) or _describe(descriptor, file.st_ino)
            if count % FILES_AT_A_TIME == 0:
                await asyncio.sleep(0)  # let other tasks run
        return sockets

    async def _make_room(self, count: int, candidates: list[_Socket]) -> None:
        """Close idle connections among ``candidates`` until the port is within three quarters of its limit.

        The client with the most idle connections is disconnected first. ``count`` is the port's current number of
        connections.
        """
        idle = self._idle_by_owner(candidates)
        for owner in sorted(idle, key=lambda owner: len(idle[owner]), reverse=True):
            if count <= self._eviction_threshold:
                return
            text = (
                f"closing {len(idle[owner])} idle connections from {owner.principal or owner.host}: a port has {count} "
                f"of {self.limit} connections (limits.sockets); stop that client or block its address in a firewall"
            )
            self._limit_log.reached("sockets", text, principal=owner.principal, peer=owner.host)
            await self._close_gradually(idle[owner])
            count -= len(idle[owner])

    def _idle_by_owner(self, connections: list[_Socket]) -> dict[_Owner, list[_Socket]]:
        callers = self._get_callers()
        busy = set(map(_endpoint_of, callers.busy))
        principals = {_endpoint_of(peer): name for peer, name in callers.principals.items()}
        idle: defaultdict[_Owner, list[_Socket]] = defaultdict(list)
        for connection in connections:
            if connection.peer in busy:
                continue
            if connection.peer in principals:
                owner = _Owner(principal=principals[connection.peer])
            else:
                owner = _Owner(host=connection.peer.host)
            idle[owner].append(connection)
        return idle

    async def _close_gradually(self, connections: list[_Socket]) -> None:
        for start in range(0, len(connections), CLOSED_AT_A_TIME):
            busy = set(map(_endpoint_of, self._get_callers().busy))  # RPCs may have started during the pause
            for connection in connections[start : start + CLOSED_AT_A_TIME]:
                if connection.peer not in busy:
                    _shut_down(connection)
            await asyncio.sleep(CLOSE_PAUSE_S)


@lru_cache(maxsize=2 * TRUSTED)  # each check of a nearly full port converts every peer that the guard tracks
def _endpoint_of(peer: str) -> _Endpoint:
    """Normalize a gRPC peer name for comparison, because gRPC versions format IPv6 addresses differently."""
    _, _, port = peer.rpartition(":")
    return _Endpoint(host_of(peer), port)


@contextmanager
def _borrow_socket(descriptor: int) -> Iterator[socket.socket]:
    """Temporarily wrap a file descriptor that gRPC owns in a socket object, without duplicating it.

    A duplicate would be unsafe, because gRPC may already have closed the socket and SQLite may have reused the
    descriptor number. Closing the duplicate would then release all of the process's POSIX locks on SQLite's file.
    """
    borrowed = socket.socket(fileno=descriptor)
    try:
        yield borrowed
    finally:
        borrowed.detach()


def _describe(descriptor: int, inode: int) -> _Socket:
    """Return a socket's local port and peer. An unconnected socket is given port 0 so that it is never counted."""
    with suppress(OSError), _borrow_socket(descriptor) as borrowed:  # OSError if it is not connected
        if borrowed.family in (socket.AF_INET, socket.AF_INET6):
            peer_host, peer_port, *_ = borrowed.getpeername()
            _, local_port, *_ = borrowed.getsockname()
            peer = f"ipv6:{join_address(peer_host, peer_port)}"  # gRPC peer format; the prefix is ignored
            return _Socket(descriptor, inode, local_port, _endpoint_of(peer))
    return _Socket(descriptor, inode, port=0, peer=_Endpoint("", ""))


def _shut_down(connection: _Socket) -> None:
    with suppress(OSError), _borrow_socket(connection.descriptor) as borrowed:
        if os.fstat(connection.descriptor).st_ino == connection.inode:  # otherwise the descriptor was reused
            borrowed.shutdown(socket.SHUT_RDWR)
