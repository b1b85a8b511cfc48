"""The node's listening sockets: the limit of open files, and detection of a port that no longer accepts connections.

If accept() once finds no free file descriptor, Debian 12's gRPC (1.51) never calls it again: the port stays open, and
connections wait in the kernel forever. Later releases try again after a second.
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

from replicad.address import join_address
from replicad.errors import BusyError, PortError

OWN_FILES = 512  # for the log, links to other nodes, and gRPC itself
BACKLOG = 1000  # connections that wait for accept() at an HTTP port

HELD_PORT_S = 70.0  # longest wait for a held port: Linux keeps that of a closed connection for 60 s (TIME_WAIT)

CHECK_INTERVAL_S = 1.0
# Checks in a row without an accept until a port counts as stuck. gRPC accepts within milliseconds, in its own threads.
# Under a flood of connections, with nine busy threads per processor, there were never more than 2.
STUCK_CHECKS = 30

_LISTEN = "0A"  # TCP_LISTEN in include/net/tcp_states.h


def raise_file_limit() -> None:
    """Raise the limit of open files as far as this process may; shells often set 1024."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def max_connections(sockets: int) -> int:
    """Return the connection limit of each of the two ports: at most ``sockets``, with descriptors left for files."""
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return min(sockets, max(files - OWN_FILES, files // 2) // 2)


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
    """Return the errno of a server's bind, 0 for success. The socket never listens, so it blocks no server."""
    try:
        [(family, kind, _, _, address), *_] = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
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
    return bind_error(host, port) == errno.EADDRINUSE and all(port != listening for _, listening, _ in _queues())


async def watch(no_files: Callable[[str], None], *, besides: socket.socket | None = None) -> None:
    """Check this process's listening sockets until cancelled. Raises PortError if one no longer accepts connections.

    After each check, ``no_files`` gets the error if the process has no free file descriptor, else "".
    ``besides`` is not checked: Python accepts there, so slowly that a flood could look like a stuck port.
    """
    own = set(_own_files())
    if besides is not None:
        own.discard(f"socket:[{os.fstat(besides.fileno()).st_ino}]")
    samples: defaultdict[str, deque[int]] = defaultdict(lambda: deque(maxlen=STUCK_CHECKS))
    while True:
        await asyncio.sleep(CHECK_INTERVAL_S)
        try:
            queues = [queue for queue in _queues() if queue[0] in own]
        except OSError as exc:  # no free file descriptor: no release of gRPC can accept now
            no_files(exc.strerror or str(exc))
            continue
        no_files("")
        for file, port, waiting in queues:
            samples[file].append(waiting)
            if is_stuck(samples[file]):
                raise PortError(
                    f"port {port} no longer accepts connections: gRPC 1.51 stops accepting after the "
                    "process had no free file descriptor; restart the node"
                )


def is_stuck(samples: Sequence[int]) -> bool:
    """Return whether a socket accepts nothing. ``samples`` are the lengths of its accept queue, oldest first."""
    return len(samples) >= STUCK_CHECKS and samples[0] > 0 and list(samples) == sorted(samples)


def _own_files() -> Iterator[str]:
    """Yield the open files of this process; a socket is "socket:[INODE]"."""
    for number in os.listdir("/proc/self/fd"):  # noqa: PTH208 - names alone
        with suppress(FileNotFoundError):  # the directory itself, closed by now
            yield os.readlink(f"/proc/self/fd/{number}")  # noqa: PTH115


def _queues() -> Iterator[tuple[str, int, int]]:
    """Yield each listening TCP socket of this host: its name as in /proc/self/fd, its port, and the number of waiting
    connections.

    See proc_pid_net(5). Listening sockets come first: tcp_seq_next() in net/ipv4/tcp_ipv4.c of Linux.
    """
    for name in ("tcp", "tcp6"):
        with suppress(FileNotFoundError, PermissionError), open(f"/proc/self/net/{name}", encoding="ascii") as table:  # noqa: PTH123
            next(table)
            for line in table:
                _, local, _, state, queues, _, _, _, _, inode, *_ = line.split()
                if state != _LISTEN:
                    break
                yield f"socket:[{inode}]", int(local.rpartition(":")[2], 16), int(queues.rpartition(":")[2], 16)
