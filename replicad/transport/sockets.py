"""Count the connections to this node's ports, and close idle ones if a port is crowded.

gRPC reports no connection before its first call, and cannot close a single one. So this module finds the sockets among
the open files of the process, and shuts them down. gRPC then sees a client that has left.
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
# If gRPC 1.51 has to clean up thousands of connections at once, it delays the heartbeats for more than a second.
CLOSED_AT_A_TIME, CLOSE_PAUSE_S = 16, 0.02


class Callers(NamedTuple):
    """What is known of the connections, by gRPC's name of their peer."""

    busy: Collection[str]  # those with an open call
    principals: Mapping[str, str]  # of the last authenticated call


class _Socket(NamedTuple):
    descriptor: int
    inode: int
    port: int  # the local one; 0 unless it is a TCP connection
    peer: tuple[str, str]


class Sockets:
    """Keeps a quarter of each port's ``limit`` free, at the cost of the callers with the most idle connections."""

    def __init__(self, ports: Collection[int], limit: int, callers: Callable[[], Callers], log: LimitLog) -> None:
        self._ports, self.limit, self._callers, self._log = ports, limit, callers, log
        self.count = 0  # of the port with the most
        self._known: dict[int, _Socket] = {}  # by inode, from the last check

    async def run(self) -> None:
        """Check the sockets until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            with suppress(OSError):  # no free file descriptor to list them; net.listening reports that
                await self._check()

    async def _check(self) -> None:
        before, self._known = self._known, await self._scan()
        by_port = [[each for each in self._known.values() if each.port == port] for port in self._ports]
        self.count = max(map(len, by_port))
        for found in by_port:
            if len(found) > SHARE * self.limit:
                await self._make_room(len(found), [each for each in found if each.inode in before])

    async def _scan(self) -> dict[int, _Socket]:
        found = {}
        for count, descriptor in enumerate(map(int, os.listdir("/proc/self/fd")), start=1):  # noqa: PTH208 - names alone
            with suppress(OSError):  # closed by now
                if stat.S_ISSOCK((file := os.fstat(descriptor)).st_mode):
                    found[file.st_ino] = self._known.get(file.st_ino) or _describe(descriptor, file.st_ino)
            if not count % FILES_AT_A_TIME:
                await asyncio.sleep(0)
        return found

    async def _make_room(self, count: int, candidates: list[_Socket]) -> None:
        callers = self._callers()
        busy, principals = set(map(_key, callers.busy)), {_key(peer): name for peer, name in callers.principals.items()}
        idle: defaultdict[tuple[str, str], list[_Socket]] = defaultdict(list)  # by principal, or by address
        for each in candidates:
            if each.peer not in busy:
                idle[(principals[each.peer], "") if each.peer in principals else ("", each.peer[0])].append(each)
        for (principal, address), own in sorted(idle.items(), key=lambda item: -len(item[1])):
            if count <= SHARE * self.limit:
                return
            text = (
                f"closing {len(own)} idle connections of {principal or address}: a port has {count} of {self.limit} "
                "connections (limits.sockets); stop that caller, or block its address in a firewall"
            )
            self._log.reached("sockets", text, principal=principal, peer=address)
            for start in range(0, len(own), CLOSED_AT_A_TIME):
                busy = set(map(_key, self._callers().busy))
                for each in own[start : start + CLOSED_AT_A_TIME]:
                    if each.peer not in busy:
                        _shut_down(each)
                await asyncio.sleep(CLOSE_PAUSE_S)
            count -= len(own)


@lru_cache(maxsize=2 * TRUSTED)
def _key(peer: str) -> tuple[str, str]:
    """Return address and port of a peer. gRPC's releases write an IPv6 address in different ways."""
    return host_of(peer), peer.rpartition(":")[2]


@contextmanager
def _borrowed(descriptor: int) -> Iterator[socket.socket]:
    """Use a socket that gRPC owns. Not a duplicate: if the number were a database's by now, closing would unlock it."""
    borrowed = socket.socket(fileno=descriptor)
    try:
        yield borrowed
    finally:
        borrowed.detach()


def _describe(descriptor: int, inode: int) -> _Socket:
    with suppress(OSError), _borrowed(descriptor) as borrowed:  # OSError: it is not connected
        if borrowed.family in (socket.AF_INET, socket.AF_INET6):
            peer = _key(f"ipv6:{join_address(*borrowed.getpeername()[:2])}")
            return _Socket(descriptor, inode, borrowed.getsockname()[1], peer)
    return _Socket(descriptor, inode, 0, ("", ""))


def _shut_down(found: _Socket) -> None:
    with suppress(OSError), _borrowed(found.descriptor) as borrowed:
        if os.fstat(found.descriptor).st_ino == found.inode:  # otherwise the number was reused
            borrowed.shutdown(socket.SHUT_RDWR)
