"""The connection over which one node seeds another.

The receiving node is stopped, so it can listen on its own mutual TLS port, which firewalls already open to its peers.
Each side checks the other's node name in its certificate. The stream consists of headers, which are lines with a name
and a number, and of file contents.
"""

from __future__ import annotations

import os
import re
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import BinaryIO

from replicad.address import HostPort, split_address
from replicad.config.model import Config
from replicad.errors import CommandRejected, ExitCode
from replicad.net.listening import listening_socket
from replicad.security.ssl_context import client_context, peer_certificate, server_context
from replicad.server.transport import tls
from replicad.server.transport.addresses import node_named

PROTOCOL = "replicad-seed/1"  # for ALPN, because the peers' daemons keep connecting to the same port
_HEADER = re.compile(rb"([\w.-]{1,128}) ([0-9]{1,18})\n")  # without slashes, because some names become file names
_HEADER_BYTES = 256
_CHUNK_BYTES = 1 << 20
_HANDSHAKE_S = 5.0
_MAX_HANDSHAKES = 512  # each needs a thread and a file descriptor
_RETRY_S = 0.1
_KEEPALIVE_S = 30  # the connection is idle while the sender copies its log


class SeedLink:
    """An authenticated connection. Network errors raise CommandRejected, and file errors raise OSError."""

    def __init__(self, connection: socket.socket, peer: str) -> None:
        self._connection = connection
        self._input = connection.makefile("rb")
        self._peer = peer

    def close(self) -> None:
        self._input.close()
        self._connection.close()

    def send_header(self, name: str, number: int) -> None:
        with self._network():
            self._connection.sendall(f"{name} {number}\n".encode())

    def receive_header(self) -> tuple[str, int]:
        with self._network():
            line = self._input.readline(_HEADER_BYTES)
        if match := _HEADER.fullmatch(line):
            return match[1].decode(), int(match[2])
        raise self.failure("it sent an invalid header" if line else "it closed the connection")

    def send_file(self, name: str, file: BinaryIO, advance: Callable[[int], None]) -> None:
        """Send a header with the file's size, and then its content. ``advance`` receives the size of each chunk."""
        self.send_header(name, os.fstat(file.fileno()).st_size)
        while chunk := file.read(_CHUNK_BYTES):
            with self._network():
                self._connection.sendall(chunk)
            advance(len(chunk))

    def receive_content(self, path: Path, size_bytes: int, advance: Callable[[int], None]) -> None:
        """Write the content that follows a file's header to a new file with mode 0600, and sync it."""
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            while file.tell() < size_bytes:
                with self._network():
                    chunk = self._input.read(min(_CHUNK_BYTES, size_bytes - file.tell()))
                if not chunk:
                    raise self.failure("it closed the connection")
                file.write(chunk)
                advance(len(chunk))
            file.flush()
            os.fsync(file.fileno())

    def failure(self, reason: str) -> CommandRejected:
        return CommandRejected(
            f"the transfer with {self._peer} failed: {reason}",
            remedy=f"check the arguments and output of `replicad-cli seed` on {self._peer}, then rerun both commands",
        )

    @contextmanager
    def _network(self) -> Iterator[None]:
        try:
            yield
        except OSError as exc:
            raise self.failure(str(exc)) from exc


_Authenticator = Callable[[ssl.SSLSocket], SeedLink]


def open_link(config: Config, peer: str, *, listen: bool, timeout_s: float) -> SeedLink:
    """Wait for ``peer`` to connect, or connect to it. Raises CommandRejected, ConfigError or BusyError."""
    entry = node_named(config, peer)
    if entry is None or peer == config.node:
        remedy = "specify another node that is listed under `nodes`"
        raise CommandRejected(f"{peer} is not a peer of {config.node}", remedy=remedy, exit_code=ExitCode.USAGE)
    identity = tls.load(config, now_s=time.time())
    address = split_address(config.tls.mutual_listen if listen else entry.mutual_address) if config.tls else None
    if identity is None or address is None:
        remedy = "use `replicad-cli backup` and `replicad-cli restore --join` instead"
        raise CommandRejected("seeding over the network requires TLS", remedy=remedy, exit_code=ExitCode.CONFIG)
    context = server_context(identity) if listen else client_context(identity)
    context.verify_mode = ssl.CERT_REQUIRED
    context.set_alpn_protocols([PROTOCOL])

    authenticate = partial(_authenticate, peer=peer, config=config)
    deadline = time.monotonic() + timeout_s
    try:
        return (_accept if listen else _connect)(address, context, authenticate, deadline)
    except OSError as exc:
        text = f"{peer} did not connect" if listen else f"cannot connect to {peer} at {entry.mutual_address}"
        option = "--to" if listen else "--from"
        remedy = f"run `replicad-cli seed {option} {config.node}` on {peer} at the same time"
        raise CommandRejected(f"{text}: {exc}", remedy=remedy) from exc


def _connect(address: HostPort, context: ssl.SSLContext, authenticate: _Authenticator, deadline: float) -> SeedLink:
    while True:
        try:
            with socket.create_connection(address, _HANDSHAKE_S) as connection:
                return authenticate(context.wrap_socket(connection))
        except OSError:
            if time.monotonic() >= deadline:
                raise
            time.sleep(_RETRY_S)


def _accept(address: HostPort, context: ssl.SSLContext, authenticate: _Authenticator, deadline: float) -> SeedLink:
    """Run the handshakes concurrently, so that idle connections do not keep the peer out."""
    links: SimpleQueue[SeedLink] = SimpleQueue()
    slots = threading.Semaphore(_MAX_HANDSHAKES)

    def handshake(connection: socket.socket) -> None:
        with suppress(OSError), connection:
            connection.settimeout(_HANDSHAKE_S)
            links.put(authenticate(context.wrap_socket(connection, server_side=True)))
        slots.release()

    with listening_socket(*address, key="tls.mutual_listen") as listener:
        listener.settimeout(_RETRY_S)
        while links.empty():
            if time.monotonic() >= deadline:
                raise TimeoutError("timed out")
            with suppress(TimeoutError, ConnectionError):
                connection, _ = listener.accept()
                slots.acquire()
                threading.Thread(target=handshake, args=(connection,), daemon=True).start()
    return links.get()


def _authenticate(connection: ssl.SSLSocket, *, peer: str, config: Config) -> SeedLink:
    """Raise ConnectionError unless the other side is the ``seed`` command of that node."""
    try:
        tls.check_peer(peer_certificate(connection), peer, config.revoked_tls_keys)
    except ConnectionError:
        connection.close()
        raise
    if connection.selected_alpn_protocol() != PROTOCOL:
        connection.close()
        raise ConnectionError("its daemon is running")
    connection.settimeout(None)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _KEEPALIVE_S)
    return SeedLink(connection, peer)
