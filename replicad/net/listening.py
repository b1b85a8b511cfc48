"""Listening sockets and the open file limit."""

from __future__ import annotations

import asyncio
import errno
import os
import resource
import socket
import struct
from array import array
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from replicad.address import join_address
from replicad.errors import BusyError

OWN_FILES = 512  # file descriptors reserved for the log, links to other nodes and gRPC itself
BACKLOG = 1000  # listen backlog for HTTP ports

HELD_PORT_S = 70.0  # maximum wait for is_held() to clear; a closed connection holds its port for 60 s (TIME_WAIT)

CHECK_INTERVAL_S = 1.0

_ANY_IPV4 = "0.0.0.0"  # noqa: S104 - used only if the operator requested all addresses
_ANY_IPV6 = "::"
_LISTEN = "0A"  # TCP_LISTEN in include/net/tcp_states.h
_SO_ATTACH_FILTER = 26  # see socket(7)
_SO_DETACH_FILTER = 27
#: A socket filter in classic BPF. Connections that are accepted in the meantime inherit it, so it drops nothing else.
_DROP_SYN = array(
    "B",
    struct.pack("HBBI", 0x30, 0, 0, 13)  # load the TCP flags
    + struct.pack("HBBI", 0x45, 0, 1, 0x02)  # unless SYN is set, skip the next instruction
    + struct.pack("HBBI", 0x06, 0, 0, 0)  # drop the packet
    + struct.pack("HBBI", 0x06, 0, 0, 0xFFFFFFFF),  # keep it
)


def raise_file_limit() -> None:
    """Raise the soft open file limit, which shells often set to 1024, to the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def max_connections(sockets: int) -> int:
    """Return the connection limit for each of the node's two gRPC ports.

    This is the configured ``sockets`` limit, reduced if necessary so that connections cannot exhaust file descriptors.
    """
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    for_both_ports = max(files - OWN_FILES, files // 2)  # reserve at most half of a very low limit
    return min(sockets, for_both_ports // 2)


def listening_socket(host: str, port: int, *, key: str) -> socket.socket:
    """Return a socket that listens on the first address that ``host`` resolves to.

    Raises BusyError on failure. The message tells the operator to change the config setting named by ``key``.
    """
    try:
        family, address = _bind_address(host, port)
        server = socket.create_server(address, family=family, backlog=BACKLOG, dualstack_ipv6=address[0] == _ANY_IPV6)
    except OSError as exc:
        raise BusyError(f"cannot listen on {join_address(host, port)}: {exc.strerror}; change {key}") from exc
    server.setblocking(False)
    return server


def defer_connections(listener: socket.socket, is_deferring: bool) -> None:
    """Start or stop dropping connection attempts, which the clients' kernels repeat a second later. Raises OSError."""
    if is_deferring:
        address, _ = _DROP_SYN.buffer_info()
        program = struct.pack("HP", len(_DROP_SYN) // 8, address)  # struct sock_fprog
        listener.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)
    else:
        listener.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)


def bind_error(host: str, port: int) -> int:
    """Try to bind the address and return the errno, or 0 on success.

    The probe socket never listens, so it cannot prevent a server from starting at the same time.
    """
    try:
        family, address = _bind_address(host, port)
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(address)
    except OSError as exc:
        return exc.errno or errno.EINVAL
    return 0


def _bind_address(host: str, port: int) -> tuple[socket.AddressFamily, tuple[Any, ...]]:
    """Return the socket family and address to bind. Raises OSError.

    As in gRPC, either wildcard means all IPv4 and IPv6 addresses, and works even on a machine without IPv6.
    """
    if host in (_ANY_IPV4, _ANY_IPV6):
        host = _ANY_IPV6 if socket.has_dualstack_ipv6() else _ANY_IPV4
    family, _, _, _, address = socket.getaddrinfo(host.encode(), port, type=socket.SOCK_STREAM)[0]
    return family, address


def is_held(host: str, port: int) -> bool:
    """Return whether a port is in use even though nothing is listening on it.

    This can happen because Linux uses ports 32768 to 60999 for outgoing connections. Such a port is usually released
    soon.
    """
    if bind_error(host, port) != errno.EADDRINUSE:
        return False
    return port not in _listening_ports()


async def watch_file_descriptors(report: Callable[[str], None]) -> None:
    """Detect file descriptor exhaustion by periodically opening a file.

    ``report`` is called with the error, or with "" on success. This check is needed because gRPC does not report the
    problem: if it cannot accept a connection for lack of file descriptors, it retries silently.
    """
    while True:
        await asyncio.sleep(CHECK_INTERVAL_S)
        try:
            os.close(os.open(os.devnull, os.O_RDONLY))
        except OSError as exc:
            report(exc.strerror or str(exc))
        else:
            report("")


def _listening_ports() -> Iterator[int]:
    """Yield all listening TCP ports on this host. See proc_pid_net(5) for the table format."""
    for name in ("tcp", "tcp6"):
        with suppress(FileNotFoundError, PermissionError), open(f"/proc/self/net/{name}", encoding="ascii") as table:  # noqa: PTH123
            next(table)  # skip the header
            for line in table:
                _, local, _, state, *_ = line.split()
                if state != _LISTEN:
                    break  # listening sockets come first; see tcp_seq_next() in Linux's net/ipv4/tcp_ipv4.c
                _, _, port_hex = local.rpartition(":")  # ADDRESS:PORT
                yield int(port_hex, 16)
