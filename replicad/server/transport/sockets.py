"""Close connections that flood the node, exhaust its memory or crowd a port, and slow down their reconnecting.

:mod:`~replicad.server.transport.connections` keeps the accounts. gRPC does not expose a connection before its first RPC
and cannot close individual connections. This module therefore finds the sockets among the process's open files and
shuts them down, which gRPC treats as a client disconnect.

gRPC cannot delay a new connection either. While any address is on probation, we raise SO_RCVLOWAT on the listening
socket. Accepted sockets inherit it, so the kernel does not report their TLS ClientHello to gRPC until we lower it.

A burst of connections can fill a port faster than we inspect them, and gRPC then refuses honest clients too. We
therefore count the open files more often, and make new connections wait until we have caught up.
"""

from __future__ import annotations

import asyncio
import os
import socket
import stat
import struct
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import NamedTuple, TypeVar

from replicad.address import join_address
from replicad.config.live import LiveConfig
from replicad.errors import RateLimited
from replicad.limits.callers import entry_of
from replicad.limits.shares import SHARE
from replicad.net.listening import defer_connections, max_connections
from replicad.process.resources import memory_limit_bytes, rss_bytes
from replicad.server.transport.connections import Address, Connection, largest_buffers
from replicad.server.transport.gate import Gate
from replicad.server.transport.limit_log import Limit
from replicad.server.transport.listeners import cluster_ports, host_and_port
from replicad.server.transport.server import max_message_bytes

T = TypeVar("T")

STEP_S = 0.1  # check interval during an attack
CHECK_INTERVAL_S = 1.0  # the usual interval, and the minimum grace period for a new connection's first RPC
GROWTH_BYTES = 16 << 20  # memory growth that causes an early check
FILES_AT_A_TIME = 128  # blocks the event loop for about a millisecond
# Close idle connections gradually, because cleaning up thousands at once can delay heartbeats.
CLOSED_AT_A_TIME = 16
CLOSE_PAUSE_S = 0.02

#: For the unfinished requests of all clients. It exceeds what flow control lets one principal's unary RPCs buffer.
BUFFERED_BYTES = 256 << 20
BUFFERED_MESSAGES = 4  # the limit is raised to fit this many messages of the maximum size
HOLD_BYTES = 48 << 10  # more than a ClientHello, but too little to make the kernel enlarge the receive buffer
BLOCK_ADVICE = "stop that client or block its address"

_BYTES_RECEIVED = struct.Struct("=128xQ")  # tcpi_bytes_received in Linux's struct tcp_info


@dataclass(slots=True)
class _Socket:
    """An accepted socket on one of the gRPC ports."""

    descriptor: int
    inode: int  # identifies the socket, since descriptor numbers can be reused
    port: int  # the local port
    connection: Connection
    is_held: bool  # its handshake waits for admission
    started_at: float  # when it was found or admitted, in monotonic time
    received_bytes: int = 0
    is_shut_down: bool = False


class _Owner(NamedTuple):
    """The client that a connection belongs to, identified by principal or, if unauthenticated, by address."""

    principal: str = ""
    host: str = ""


class Sockets:
    """Watches the sockets of a node's gRPC ports."""

    def __init__(self, live: LiveConfig, gate: Gate) -> None:
        config = live.config
        self._gate = gate
        self._connections = gate.connections
        self._ports = {port for _, port in map(host_and_port, cluster_ports(config).values())}
        # Other nodes must never wait for admission, and only with TLS do they have a port of their own.
        _, self._token_port = host_and_port(config.listen)
        self._holding_port = self._token_port if config.tls else None
        self._message_bytes = max_message_bytes(live)
        self._scarce_memory_bytes = memory_limit_bytes() // 2
        self.limit = max_connections(config.limits.sockets)
        self.count = 0  # the highest connection count of any port
        self._sockets: dict[int, _Socket] = {}  # by inode, oldest first
        self._is_holding = False
        self._listeners: dict[int, int] = {}  # the token port's descriptors, by inode
        self._is_paused = False
        self._scanned_files = 0  # open at the last scan
        self._other_files = 0  # of those, all but the fullest port's connections

    async def run(self) -> None:
        """Check the sockets periodically until canceled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_for_abuse())
            tasks.create_task(self._watch_for_bursts())
            tasks.create_task(self._watch_for_crowding())

    async def _watch_for_abuse(self) -> None:
        stepped_at = checked_at = time.monotonic()
        checked_bytes = 0
        while True:
            await asyncio.sleep(STEP_S)
            now = time.monotonic()
            self._connections.step(now - stepped_at)
            stepped_at = now
            memory_bytes = rss_bytes()
            was_paused = self._is_paused
            has_grown = memory_bytes > checked_bytes + GROWTH_BYTES
            is_urgent = self._connections.has_probation or self._is_holding or was_paused or has_grown
            if is_urgent or now - checked_at >= CHECK_INTERVAL_S:
                with suppress(OSError):  # out of file descriptors, which net.listening reports
                    await self._scan()
                _repeat_shutdowns(self._sockets.values())
                await self._measure(elapsed_s=now - checked_at)
                self._limit_memory(is_scarce=memory_bytes > self._scarce_memory_bytes)
                self._close_floods()
                self._close_silent()
                self._admit()
                if was_paused:
                    self._set_paused(False)
                checked_at = now
                checked_bytes = memory_bytes

    async def _scan(self) -> None:
        """Find the new sockets among this process's files, and forget the closed ones."""
        self._is_holding = self._connections.has_probation
        descriptors = {}  # by inode
        names = _descriptor_names()
        async for name in _gradually(names):
            with suppress(OSError):  # closed in the meantime
                file = os.fstat(int(name))
                if stat.S_ISSOCK(file.st_mode):
                    descriptors[file.st_ino] = int(name)
        for inode in self._sockets.keys() - descriptors.keys():
            connection = self._sockets.pop(inode).connection
            if connection.address.probation_s:  # drop any RPCs that it has left in the queue
                connection.is_closed = True
        async for inode in _gradually(sorted(descriptors.keys() - self._sockets.keys())):
            with suppress(OSError), _borrow_socket(descriptors[inode], inode) as borrowed:
                self._inspect(borrowed, inode)
        self._other_files = len(names) - max(map(len, self._by_port(self._sockets.values())))
        self._scanned_files = len(names)

    def _by_port(self, sockets: Collection[_Socket]) -> list[list[_Socket]]:
        return [[known for known in sockets if known.port == port] for port in self._ports]

    async def _watch_for_bursts(self) -> None:
        """Pause the token port if new connections could fill it before the next check has made room."""
        while True:
            await asyncio.sleep(STEP_S)
            with suppress(OSError):
                files = len(_descriptor_names())
                room = self.limit - (files - self._other_files)
                if room < min(files - self._scanned_files, self.limit // 2) and not self._is_paused:
                    self._set_paused(True)

    def _set_paused(self, is_paused: bool) -> None:
        self._is_paused = is_paused
        for inode, descriptor in self._listeners.items():
            with suppress(OSError), _borrow_socket(descriptor, inode) as listener:
                defer_connections(listener, is_paused)

    def _inspect(self, borrowed: socket.socket, inode: int) -> None:
        """Track a socket that a gRPC port has accepted. For the listener, start or stop holding. Raises OSError."""
        if borrowed.family not in (socket.AF_INET, socket.AF_INET6):
            return
        _, port, *_ = borrowed.getsockname()
        if port not in self._ports:
            return
        if borrowed.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            if port == self._token_port:
                self._listeners[inode] = borrowed.fileno()
            if port == self._holding_port:
                borrowed.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, HOLD_BYTES if self._is_holding else 1)
            return
        peer_host, peer_port, *_ = borrowed.getpeername()
        peer = f"ipv6:{join_address(peer_host, peer_port)}"  # gRPC peer format; the prefix is ignored
        connection = self._connections.of_socket(peer, inode, open_inodes=self._sockets)
        is_held = borrowed.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) > 1
        self._sockets[inode] = _Socket(borrowed.fileno(), inode, port, connection, is_held, time.monotonic())

    def _open_sockets(self) -> list[_Socket]:
        return [known for known in self._sockets.values() if not known.is_shut_down]

    async def _measure(self, *, elapsed_s: float) -> None:
        """Tell each connection how many bytes its socket has received."""
        self._connections.forget_all_but((known.connection for known in self._sockets.values()), elapsed_s=elapsed_s)
        async for known in _gradually(self._open_sockets()):
            # Sandboxes such as gVisor may return a shorter structure.
            with suppress(OSError, struct.error), _borrow_socket(known.descriptor, known.inode) as borrowed:
                info = borrowed.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BYTES_RECEIVED.size)
                [total_bytes] = _BYTES_RECEIVED.unpack(info)
                new_bytes = total_bytes - known.received_bytes
                known.received_bytes = total_bytes
                known.connection.received(new_bytes, elapsed_s=elapsed_s, call_bytes=self._message_bytes)

    def _limit_memory(self, *, is_scarce: bool) -> None:
        """Evict the clients with the most bytes of unfinished requests, if all clients together exceed the limit."""
        limit_bytes = max(BUFFERED_BYTES, BUFFERED_MESSAGES * self._message_bytes)
        sockets = {known.connection: known for known in self._open_sockets() if not known.connection.is_from_node}
        evicted = largest_buffers({connection: connection.unfinished_bytes for connection in sockets}, limit_bytes)
        is_last_resort = is_scarce and not evicted
        if is_last_resort:
            evicted = largest_buffers({connection: connection.possible_bytes for connection in sockets}, limit_bytes)
        why = f"unfinished requests exceed {limit_bytes >> 20} MiB"
        advice = BLOCK_ADVICE
        if is_last_resort:  # the requests may be complete and honest
            why = f"the node is short of memory, and buffered requests may exceed {limit_bytes >> 20} MiB"
            advice = "if this load is expected, give the node more memory"
        for connection in evicted:
            self._report("memory", connection, f"{why}, and it has sent the most; {advice}")
            if connection.is_shared and not is_last_resort:
                fault = RateLimited(f"{why}; send fewer large requests at a time", retry_after_s=1.0)
                self._gate.open_streams.end_on(connection, principal=connection.owner, fault=fault)
                connection.likely_bytes = 0.0
            else:
                connection.address.penalize()
                _shut_down(sockets[connection])

    def _close_floods(self) -> None:
        for known in self._open_sockets():
            if known.connection.is_closed:
                self._report(
                    "flood",
                    known.connection,
                    f"it keeps sending requests that are rejected or canceled; {BLOCK_ADVICE}",
                )
                _shut_down(known)

    def _close_silent(self) -> None:
        """Close connections that have sent nothing, once they take half the room that the others leave on a port.

        gRPC clients speak first, so these need no grace period, during which they could fill the port.
        """
        for sockets in self._by_port(self._open_sockets()):
            silent: defaultdict[Address, list[_Socket]] = defaultdict(list)
            for known in sockets:
                if not (known.received_bytes or known.is_held or known.connection.principal):
                    silent[known.connection.address].append(known)
            count = sum(map(len, silent.values()))
            if count <= self.limit - len(sockets):
                continue
            for address, crowd in silent.items():
                if 2 * len(crowd) * len(silent) >= count:  # spare the addresses with far fewer than the average
                    self._report_crowding(_Owner(host=address.host), f"{len(crowd)} silent", total=len(sockets))
                    address.penalize()
                    for known in crowd:
                        _shut_down(known)

    def _report_crowding(self, owner: _Owner, closed: str, *, total: int) -> None:
        text = (
            f"closing {closed} connections from {owner.principal or owner.host}: a port has {total} "
            f"of {self.limit} connections (limits.sockets); stop that client or block its address in a firewall"
        )
        self._gate.limit_log.reached("sockets", text, principal=owner.principal, peer=owner.host)

    def _report(self, limit: Limit, connection: Connection, why: str) -> None:
        host = connection.address.host
        text = f"disconnecting {connection.owner or 'a client'} at {host}: {why}"
        self._gate.limit_log.reached(limit, text, principal=connection.owner, peer=host)

    def _admit(self) -> None:
        """Let held connections proceed: all at once, or oldest first if their address is on probation."""
        held: defaultdict[Address, list[_Socket]] = defaultdict(list)
        for known in self._open_sockets():
            if known.is_held:
                held[known.connection.address].append(known)
        for address, waiting in held.items():
            waiting.sort(key=lambda known: not known.received_bytes)  # silent ones must not delay their neighbors
            admissions = address.admissions if address.probation_s else len(waiting)
            for known in waiting[:admissions]:
                known.is_held = False
                known.started_at = time.monotonic()
                with suppress(OSError), _borrow_socket(known.descriptor, known.inode) as borrowed:
                    borrowed.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
            if len(waiting) > admissions:
                text = f"delaying or closing new connections from {address.host}: a client there has reached a limit"
                self._gate.limit_log.reached("connections", text, peer=address.host)
            queue_length = int((1 - SHARE) * self.limit) // len(held)  # waiting connections must not fill the port
            for known in waiting[admissions + queue_length :]:
                _shut_down(known)

    async def _watch_for_crowding(self) -> None:
        """Update ``count`` and close idle connections on any port above three quarters of its limit."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            by_port = self._by_port(self._open_sockets())
            self.count = max(map(len, by_port))
            if self.count >= self.limit:  # gRPC does not report the connections that it refuses
                text = f"refusing new connections: a port has all {self.limit} that limits.sockets allows"
                self._gate.limit_log.reached("sockets", text)
            for sockets in by_port:
                if len(sockets) > SHARE * self.limit:
                    await self._make_room(sockets)

    async def _make_room(self, sockets: list[_Socket]) -> None:
        """Close a port's idle connections until it has room, starting with the client that has the most."""
        idle: defaultdict[_Owner, list[_Socket]] = defaultdict(list)
        for known in sockets:
            connection = known.connection
            if not connection.calls and time.monotonic() - known.started_at >= CHECK_INTERVAL_S:
                principal = entry_of(connection.principal)
                owner = _Owner(principal) if principal else _Owner(host=connection.address.host)
                idle[owner].append(known)
        count = len(sockets)
        for owner in sorted(idle, key=lambda owner: len(idle[owner]), reverse=True):
            if count <= SHARE * self.limit:
                return
            self._report_crowding(owner, f"{len(idle[owner])} idle", total=count)
            for number, known in enumerate(idle[owner], start=1):
                if not known.connection.calls:  # an RPC may have started during a pause
                    _shut_down(known)
                if number % CLOSED_AT_A_TIME == 0:
                    if owner.host:
                        known.connection.address.penalize()
                    await asyncio.sleep(CLOSE_PAUSE_S)
            count -= len(idle[owner])


def _descriptor_names() -> list[str]:
    return os.listdir("/proc/self/fd")  # noqa: PTH208 - only the names are needed


async def _gradually(items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, letting other tasks run in between."""
    for count, item in enumerate(items, start=1):
        yield item
        if count % FILES_AT_A_TIME == 0:
            await asyncio.sleep(0)


@contextmanager
def _borrow_socket(descriptor: int, inode: int) -> Iterator[socket.socket]:
    """Temporarily wrap a file descriptor that gRPC owns in a socket object, without duplicating it.

    A duplicate would be unsafe, because gRPC may already have closed the socket and SQLite may have reused the
    descriptor number. Closing the duplicate would then release all of the process's POSIX locks on SQLite's file.

    Raises OSError if the descriptor no longer refers to ``inode``.
    """
    borrowed = socket.socket(fileno=descriptor)
    try:
        if os.fstat(descriptor).st_ino != inode:
            raise ConnectionError("the socket was closed")
        yield borrowed
    finally:
        borrowed.detach()


def _repeat_shutdowns(sockets: Iterable[_Socket]) -> None:
    """Shut down again any socket that gRPC has failed to close.

    gRPC polls edge-triggered, and stops reading once the kernel reports no more data. It therefore misses a shutdown
    that coincides with the last data, and would keep the connection's requests in memory until its next ping.
    """
    for known in sockets:
        if known.is_shut_down:
            _shut_down(known)


def _shut_down(known: _Socket) -> None:
    known.is_shut_down = True
    known.connection.is_closed = True
    with suppress(OSError), _borrow_socket(known.descriptor, known.inode) as borrowed:
        borrowed.shutdown(socket.SHUT_RDWR)
