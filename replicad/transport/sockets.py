"""Count the connections to this node's ports, and close idle ones if a port is crowded.

gRPC reports no connection before its first call, and cannot close a single one. So this module finds the sockets among
the open files of the process, and shuts them down. gRPC then sees a client that has left.

Without that, one caller could open connections up to the limit, send nothing, and lock out all others. A *principal* is
the name of an authenticated caller.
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
from replicad.core.shares import SHARE
from replicad.net.guard import TRUSTED, host_of
from replicad.transport.limit_log import LimitLog

CHECK_INTERVAL_S = 1.0  # a new connection has at least this time for its first call
FILES_AT_A_TIME = 128  # about a millisecond of the event loop
# Close connections gradually, because cleaning up thousands at once can delay heartbeats.
CLOSED_AT_A_TIME = 16
CLOSE_PAUSE_S = 0.02


class Callers(NamedTuple):
    """What is known of the connections, by gRPC's name of their peer."""

    busy: Collection[str]  # those with an open call
    principals: Mapping[str, str]  # of the last authenticated call


class _Endpoint(NamedTuple):
    """The caller's end of a connection."""

    host: str
    port: str


class _Socket(NamedTuple):
    descriptor: int
    inode: int  # identifies the socket, while the number of its descriptor may be used again
    port: int  # the local one; 0 unless it is a TCP connection
    peer: _Endpoint


class _Owner(NamedTuple):
    """For whom a connection counts: its principal, or its address if nobody has authenticated on it."""

    principal: str = ""
    host: str = ""


class Sockets:
    """Keeps a quarter of each port's ``limit`` free, at the cost of the callers with the most idle connections."""

    def __init__(self, ports: Collection[int], limit: int, callers: Callable[[], Callers], limit_log: LimitLog) -> None:
        self._ports = ports
        self._get_callers = callers
        self._limit_log = limit_log
        self.limit = limit
        self._crowded_above = SHARE * limit
        self.count = 0  # the connections of the port that has the most
        self._known: dict[int, _Socket] = {}  # by inode, from the last check

    async def run(self) -> None:
        """Check the sockets until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            with suppress(OSError):  # no free file descriptor to list them; net.listening reports that
                await self._check()

    async def _check(self) -> None:
        """Update ``count``, and make room on each port that has more than three quarters of its limit."""
        known_before = self._known
        self._known = await self._scan()
        by_port: dict[int, list[_Socket]] = {port: [] for port in self._ports}
        for connection in self._known.values():
            if connection.port in by_port:
                by_port[connection.port].append(connection)
        self.count = max(map(len, by_port.values()))

        for connections in by_port.values():
            if len(connections) > self._crowded_above:
                # A connection that is new since the last check has had no time for its first call.
                candidates = [connection for connection in connections if connection.inode in known_before]
                await self._make_room(len(connections), candidates)

    async def _scan(self) -> dict[int, _Socket]:
        """Return all sockets of this process, by inode."""
        sockets = {}
        descriptors = map(int, os.listdir("/proc/self/fd"))  # noqa: PTH208 - names alone
        for count, descriptor in enumerate(descriptors, start=1):
            with suppress(OSError):  # closed by now
                file = os.fstat(descriptor)
                if stat.S_ISSOCK(file.st_mode):
                    sockets[file.st_ino] = self._known.get(file.st_ino) or _describe(descriptor, file.st_ino)
            if count % FILES_AT_A_TIME == 0:
                await asyncio.sleep(0)  # let other tasks run
        return sockets

    async def _make_room(self, count: int, candidates: list[_Socket]) -> None:
        """Close the idle candidates of one owner after another, until a port with ``count`` connections has room."""
        idle = self._idle_by_owner(candidates)
        for owner in sorted(idle, key=lambda owner: len(idle[owner]), reverse=True):
            if count <= self._crowded_above:
                return
            text = (
                f"closing {len(idle[owner])} idle connections of {owner.principal or owner.host}: a port has {count} "
                f"of {self.limit} connections (limits.sockets); stop that caller, or block its address in a firewall"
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
            busy = set(map(_endpoint_of, self._get_callers().busy))  # calls may have begun during the pause
            for connection in connections[start : start + CLOSED_AT_A_TIME]:
                if connection.peer not in busy:
                    _shut_down(connection)
            await asyncio.sleep(CLOSE_PAUSE_S)


@lru_cache(maxsize=2 * TRUSTED)  # each check of a crowded port converts all connections that the guard remembers
def _endpoint_of(peer: str) -> _Endpoint:
    """Return gRPC's name of a peer in a form that can be compared: its releases write IPv6 addresses differently."""
    _, _, port = peer.rpartition(":")
    return _Endpoint(host_of(peer), port)


@contextmanager
def _borrow_socket(descriptor: int) -> Iterator[socket.socket]:
    """Use a socket that gRPC owns.

    A duplicate of the descriptor would be unsafe. gRPC may have closed the socket, and SQLite may have got its number.
    Closing any duplicate of a file drops all POSIX locks that the process has on it.
    """
    borrowed = socket.socket(fileno=descriptor)
    try:
        yield borrowed
    finally:
        borrowed.detach()


def _describe(descriptor: int, inode: int) -> _Socket:
    """Return the local port and the caller of a socket; port 0, which matches no port of ours, if it has no caller."""
    with suppress(OSError), _borrow_socket(descriptor) as borrowed:  # OSError: it is not connected
        if borrowed.family in (socket.AF_INET, socket.AF_INET6):
            peer_host, peer_port, *_ = borrowed.getpeername()
            _, local_port, *_ = borrowed.getsockname()
            peer = f"ipv6:{join_address(peer_host, peer_port)}"  # in gRPC's form, whose prefix is ignored
            return _Socket(descriptor, inode, local_port, _endpoint_of(peer))
    return _Socket(descriptor, inode, port=0, peer=_Endpoint("", ""))


def _shut_down(connection: _Socket) -> None:
    with suppress(OSError), _borrow_socket(connection.descriptor) as borrowed:
        if os.fstat(connection.descriptor).st_ino == connection.inode:  # otherwise the number was reused
            borrowed.shutdown(socket.SHUT_RDWR)
