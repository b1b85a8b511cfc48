"""A minimal HTTP server for unauthenticated GET requests, with one request per connection and strict limits.

The server runs in its own threads, so TLS handshakes do not delay the event loop, and health checks still receive a
response if the event loop hangs.
"""

from __future__ import annotations

import io
import socket
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import Any

from replicad.address import join_address
from replicad.security.guard import host_of

CONNECTIONS = 64  # one thread each
ADDRESS_CONNECTIONS = 8  # per address; enough for two Prometheus servers and a few probes behind one NAT
HEAD_BYTES = 16 << 10  # tokens are at most 4096 characters; the standard library would otherwise read 6 MiB
ACCEPT_RETRY_S = 0.1  # backoff after running out of file descriptors


@dataclass(frozen=True, slots=True)
class Request:
    """A GET, HEAD or OPTIONS request."""

    path: str  # without the query string
    peer: str  # the client address in gRPC peer format, with port 0
    authorization: tuple[str, ...]  # all values of the Authorization header
    certificate: bytes  # PEM, verified during the handshake; empty if none was presented


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response."""

    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"


class HttpServer:
    """A thread-per-connection HTTP server. Connections that exceed the limits are closed immediately."""

    def __init__(
        self,
        listener: socket.socket,
        respond: Callable[[Request], Response],
        tls: Callable[[], ssl.SSLContext] | None,
        *,
        timeout_s: float,
    ) -> None:
        """Start serving on ``listener``. ``tls`` and ``respond`` are called in each connection's thread.

        ``timeout_s`` applies separately to the TLS handshake, the request and the response.
        """
        self.listener = listener
        self.respond = respond
        self.timeout_s = timeout_s
        self._tls = tls
        self._connected_hosts: list[str] = []  # one address per connection; only the accept thread appends
        self._closed = threading.Event()
        listener.setblocking(True)
        threading.Thread(target=self._accept, name="replicad-metrics", daemon=True).start()

    def close(self) -> None:
        """Stop accepting connections, without waiting for open ones to finish."""
        self._closed.set()
        with suppress(OSError):  # already closed by the accept thread
            self.listener.shutdown(socket.SHUT_RDWR)  # interrupts accept()

    def _accept(self) -> None:
        with self.listener:
            while not self._closed.is_set():
                try:
                    connection, (host, *_) = self.listener.accept()
                except OSError:
                    self._closed.wait(ACCEPT_RETRY_S)
                else:
                    family = "ipv6" if ":" in host else "ipv4"
                    self._admit(connection, peer=f"{family}:{join_address(host, 0)}")

    def _admit(self, connection: socket.socket, peer: str) -> None:
        """Serve the connection in a new thread, or close it if a connection limit has been reached."""
        address = host_of(peer)
        if len(self._connected_hosts) >= CONNECTIONS or self._connected_hosts.count(address) >= ADDRESS_CONNECTIONS:
            connection.close()
            return
        self._connected_hosts.append(address)
        try:
            threading.Thread(target=self._serve, args=(connection, peer), name="replicad-metrics", daemon=True).start()
        except RuntimeError:  # the system's thread limit was reached
            connection.close()
            self._connected_hosts.remove(address)

    def _serve(self, connection: socket.socket, peer: str) -> None:
        try:
            with suppress(OSError):  # the client disconnected, timed out, or does not speak TLS
                connection.settimeout(self.timeout_s)
                if self._tls is not None:
                    connection = self._tls().wrap_socket(connection, server_side=True)
                # The constructor reads the request and sends the response.
                _Handler(connection, (peer, 0), self)  # type: ignore[arg-type]
        finally:
            self._connected_hosts.remove(host_of(peer))
            connection.close()


class _Handler(BaseHTTPRequestHandler):
    """The standard library's request handler, adapted to use in-memory buffers.

    All socket I/O happens in setup() and finish(), where size limits and timeouts are enforced.
    """

    server: HttpServer  # type: ignore[assignment]
    error_content_type = "text/plain; charset=utf-8"
    error_message_format = "%(explain)s\n"

    def setup(self) -> None:
        self.rfile = io.BytesIO(_read_head(self.request, self.server.timeout_s))
        self.wfile = io.BytesIO()

    def finish(self) -> None:
        self.request.settimeout(self.server.timeout_s)
        self.request.sendall(self.wfile.getvalue())  # type: ignore[attr-defined]

    def do_GET(self) -> None:
        der = self.request.getpeercert(binary_form=True) if isinstance(self.request, ssl.SSLSocket) else None
        request = Request(
            path=self.path.partition("?")[0],
            peer=self.client_address[0],
            authorization=tuple(self.headers.get_all("Authorization", ())),
            certificate=ssl.DER_cert_to_PEM_cert(der).encode() if der else b"",
        )
        response = self.server.respond(request)
        self.send_response_only(response.status)
        self.send_header("Content-Type", response.content_type)
        self.send_header("Content-Length", str(len(response.body)))
        if response.status == HTTPStatus.UNAUTHORIZED:
            self.send_header("WWW-Authenticate", "Bearer")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_OPTIONS(self) -> None:
        self.do_GET()  # the default method of HAProxy's checks

    def version_string(self) -> str:
        return "replicad"

    def log_message(self, format: str, *args: Any) -> None:
        """Suppress request logging."""


def _read_head(connection: socket.socket, timeout_s: float) -> bytes:
    """Read the HTTP request line and headers.

    Raises OSError if they are incomplete, too long, or not received within ``timeout_s``.
    """
    head = b""
    deadline = time.monotonic() + timeout_s
    while b"\n\r\n" not in head and b"\n\n" not in head:  # a blank line terminates the head
        left_s = deadline - time.monotonic()
        if len(head) >= HEAD_BYTES or left_s <= 0:
            raise ConnectionAbortedError
        connection.settimeout(left_s)
        if not (more := connection.recv(HEAD_BYTES - len(head))):
            raise ConnectionAbortedError
        head += more
    return head
