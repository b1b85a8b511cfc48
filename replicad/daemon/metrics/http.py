"""A small HTTP server for unauthenticated GET requests: one request for each connection, with limits on everything.

It runs in threads, so that TLS handshakes do not delay the event loop, and a loop that hangs can be reported.
"""

from __future__ import annotations

import fcntl
import io
import os
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import Any

from cryptography.hazmat.primitives.serialization import Encoding

from replicad.address import join_address
from replicad.net.guard import host_of
from replicad.security.certificates import Identity

CONNECTIONS = 64  # each has a thread
ADDRESS_CONNECTIONS = 8  # of one address: two Prometheus servers and some probes behind one NAT
HEAD_BYTES = 16 << 10  # a token has at most 4096 characters; the standard library alone would read 6 MiB
ACCEPT_RETRY_S = 0.1  # after the process had no free file descriptor


@dataclass(frozen=True, slots=True)
class Request:
    """A GET, HEAD or OPTIONS request."""

    path: str  # without the query
    peer: str  # the caller's address as gRPC names it, with port 0
    authorization: tuple[str, ...]  # the values of this header
    certificate: bytes  # PEM, verified by the handshake; empty without one


@dataclass(frozen=True, slots=True)
class Response:
    """The answer to a request."""

    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"


class HttpServer:
    """An HTTP server with a thread for each connection. A connection beyond the limits is closed at once."""

    def __init__(
        self,
        listener: socket.socket,
        answer: Callable[[Request], Response],
        tls: Callable[[], ssl.SSLContext] | None,
        *,
        timeout_s: float,
    ) -> None:
        """Serve on ``listener``. Each connection calls ``tls`` and ``answer`` in its own thread.

        A caller has ``timeout_s`` for each of the TLS handshake, the request, and the response.
        """
        self.listener = listener
        self.answer = answer
        self.timeout_s = timeout_s
        self._tls = tls
        self._connected_hosts: list[str] = []  # the address of each connection; only the accepting thread adds to it
        self._closed = threading.Event()
        listener.setblocking(True)
        threading.Thread(target=self._accept, name="replicad-metrics", daemon=True).start()

    def close(self) -> None:
        """Stop accepting. Does not wait for open connections."""
        self._closed.set()
        with suppress(OSError):  # the accepting thread has closed it
            self.listener.shutdown(socket.SHUT_RDWR)  # ends accept()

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
        """Serve the connection in a new thread, or close it if there are too many."""
        address = host_of(peer)
        if len(self._connected_hosts) >= CONNECTIONS or self._connected_hosts.count(address) >= ADDRESS_CONNECTIONS:
            connection.close()
            return
        self._connected_hosts.append(address)
        try:
            threading.Thread(target=self._serve, args=(connection, peer), name="replicad-metrics", daemon=True).start()
        except RuntimeError:  # the system allows no more threads
            connection.close()
            self._connected_hosts.remove(address)

    def _serve(self, connection: socket.socket, peer: str) -> None:
        try:
            with suppress(OSError):  # the caller is gone, too slow, or does not speak TLS
                connection.settimeout(self.timeout_s)
                if self._tls is not None:
                    connection = self._tls().wrap_socket(connection, server_side=True)
                # Its constructor reads the request and sends the response.
                _Handler(connection, (peer, 0), self)  # type: ignore[arg-type]
        finally:
            self._connected_hosts.remove(host_of(peer))
            connection.close()


class _Handler(BaseHTTPRequestHandler):
    """The standard library's parser. It works on buffers, so that our limits apply to all use of the socket."""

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
        response = self.server.answer(request)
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
        """Log nothing."""


def _read_head(connection: socket.socket, timeout_s: float) -> bytes:
    """Return the head of a request. Raises OSError if it is incomplete, too long, or takes ``timeout_s`` in total."""
    head = b""
    deadline = time.monotonic() + timeout_s
    while b"\n\r\n" not in head and b"\n\n" not in head:  # an empty line ends it
        left_s = deadline - time.monotonic()
        if len(head) >= HEAD_BYTES or left_s <= 0:
            raise ConnectionAbortedError
        connection.settimeout(left_s)
        if not (more := connection.recv(HEAD_BYTES - len(head))):
            raise ConnectionAbortedError
        head += more
    return head


def server_context(identity: Identity) -> ssl.SSLContext:
    """Return a TLS context with this certificate. Callers may show a certificate of one of its CAs. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the bundle may have an intermediate without its root
    context.options |= ssl.OP_NO_TICKET  # a resumed session would not check the caller's certificate again
    context.num_tickets = 0
    context.load_verify_locations(cadata=b"".join(ca.public_bytes(Encoding.DER) for ca in identity.cas))
    with _as_file(identity.certificate_pem) as certificate, _as_file(identity.key_pem) as key:
        context.load_cert_chain(certificate, key)
    return context


@contextmanager
def _as_file(content: bytes) -> Iterator[str]:
    """Yield the path of a pipe with ``content``, at most 1 MiB.

    The ssl module reads keys only from files, and the node's files may be in the middle of a replacement.
    """
    reading, writing = os.pipe()
    try:
        with os.fdopen(writing, "wb") as pipe:
            fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, len(content))  # so that the write needs no reader
            pipe.write(content)
        yield f"/proc/self/fd/{reading}"
    finally:
        os.close(reading)
