"""The node's listening sockets: the limit of open files, and detection of a port that no longer accepts connections.

If accept() once finds no free file descriptor, Debian 12's gRPC (1.51) never calls it again: the port stays open, and
connections wait in the kernel forever. Later releases try again after a second.

gRPC does not report this, so :func:`watch` looks at the kernel's queue of waiting connections. If that never gets
shorter, the node stops, and systemd starts it again (docs/understand/adr/0020).
"""

from __future__ import annotations

import asyncio
import errno
import os
import resource
import socket
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from replicad.address import join_address
from replicad.errors import BusyError, PortError

OWN_FILES = 512  # file descriptors that are reserved for the log, links to other nodes, and gRPC itself
BACKLOG = 1000  # connections that wait for accept() at an HTTP port

HELD_PORT_S = 70.0  # the longest wait while is_held(): a closed connection keeps its port for 60 s (TIME_WAIT)

CHECK_INTERVAL_S = 1.0
# Checks in a row without an accept until a port counts as stuck. gRPC accepts within milliseconds, in its own threads.
# Under a flood of connections, with nine busy threads per processor, there were never more than 2.
STUCK_CHECKS = 30

_LISTEN = "0A"  # TCP_LISTEN in include/net/tcp_states.h


class _ListeningSocket(NamedTuple):
    """A listening socket as the kernel reports it."""

    file: str  # as in /proc/self/fd: "socket:[INODE]"
    port: int
    waiting: int  # connections that wait for accept()


def raise_file_limit() -> None:
    """Raise the limit of open files as far as this process may; shells often set 1024."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def max_connections(sockets: int) -> int:
    """Return the connection limit of each of the node's two gRPC ports.

    It is ``sockets``, the limit in the config, unless connections could then use up the file descriptors.
    """
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    for_both_ports = max(files - OWN_FILES, files // 2)  # of a very low limit, only half is reserved
    return min(sockets, for_both_ports // 2)


def listening_socket(host: str, port: int, *, key: str) -> socket.socket:
    """Return a socket that listens at the host's first address. Raises BusyError, which names the setting ``key``.

    The host "::" means all addresses of both IP versions, also on a machine without IPv6.
    """
    if host == "::" and not socket.has_dualstack_ipv6():
        host = "0.0.0.0"  # noqa: S104 - as asked
    try:
        family, _, _, _, address = socket.getaddrinfo(host.encode(), port, type=socket.SOCK_STREAM)[0]
        server = socket.create_server(address, family=family, backlog=BACKLOG, dualstack_ipv6=host == "::")
    except OSError as exc:
        raise BusyError(f"cannot listen on {join_address(host, port)}: {exc.strerror}; change {key}") from exc
    server.setblocking(False)
    return server


def bind_error(host: str, port: int) -> int:
    """Return the errno that a server would get if it bound this address now, or 0 if it could.

    The test socket never listens, so it does not keep a server from starting meanwhile.
    """
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(address)
    except OSError as exc:
        return exc.errno or errno.EINVAL
    return 0


def is_held(host: str, port: int) -> bool:
    """Return whether a port is in use although nobody listens on it.

    Linux gives the ports from 32768 to 60999 to outgoing connections. Such a port usually becomes free again soon.
    """
    if bind_error(host, port) != errno.EADDRINUSE:
        return False
    return all(listener.port != port for listener in _listening_sockets())


async def watch(
    no_files: Callable[[str], None], *, besides: socket.socket | None = None, interval_s: float = CHECK_INTERVAL_S
) -> None:
    """Check this process's listening sockets until cancelled.

    Args:
        no_files: Is called after each check: with the error if the process has no free file descriptor, else with "".
        besides: A socket that is not checked. Python accepts there, so slowly that a flood could look like a stuck
            port.
        interval_s: The time between two checks.

    Raises:
        PortError: A socket no longer accepts connections.
    """
    watched_files = set(_open_files())
    if besides is not None:
        watched_files.discard(f"socket:[{os.fstat(besides.fileno()).st_ino}]")
    samples: defaultdict[str, deque[int]] = defaultdict(lambda: deque(maxlen=STUCK_CHECKS))
    while True:
        await asyncio.sleep(interval_s)
        try:
            listeners = [listener for listener in _listening_sockets() if listener.file in watched_files]
        except OSError as exc:  # no free file descriptor: no release of gRPC can accept now
            no_files(exc.strerror or str(exc))
            continue
        no_files("")
        for listener in listeners:
            samples[listener.file].append(listener.waiting)
            if is_stuck(samples[listener.file]):
                raise PortError(
                    f"port {listener.port} no longer accepts connections: gRPC 1.51 stops accepting after the "
                    "process had no free file descriptor; restart the node"
                )


def is_stuck(samples: Sequence[int]) -> bool:
    """Return whether a socket accepts nothing. ``samples`` are the lengths of its accept queue, oldest first."""
    if len(samples) < STUCK_CHECKS:
        return False
    has_never_shrunk = list(samples) == sorted(samples)
    return samples[0] > 0 and has_never_shrunk


def _open_files() -> Iterator[str]:
    """Yield the open files of this process; a socket is "socket:[INODE]"."""
    for number in os.listdir("/proc/self/fd"):  # noqa: PTH208 - names alone
        with suppress(FileNotFoundError):  # the directory itself, closed by now
            yield os.readlink(f"/proc/self/fd/{number}")  # noqa: PTH115


def _listening_sockets() -> Iterator[_ListeningSocket]:
    """Yield the listening TCP sockets of all processes of this host. proc_pid_net(5) describes the tables."""
    for name in ("tcp", "tcp6"):
        with suppress(FileNotFoundError, PermissionError), open(f"/proc/self/net/{name}", encoding="ascii") as table:  # noqa: PTH123
            next(table)  # the heading
            for line in table:
                _, local, _, state, queues, _, _, _, _, inode, *_ = line.split()
                if state != _LISTEN:
                    break  # listening sockets come first: tcp_seq_next() in net/ipv4/tcp_ipv4.c of Linux
                _, _, port_hex = local.rpartition(":")  # ADDRESS:PORT
                _, _, waiting_hex = queues.rpartition(":")  # tx_queue:rx_queue
                yield _ListeningSocket(f"socket:[{inode}]", int(port_hex, 16), int(waiting_hex, 16))
