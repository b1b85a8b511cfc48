"""Endpoints and access control for the metrics port.

/metrics is scraped by Prometheus. The probes do not require a token and respond with 200 or 503: /livez reports whether
the node is running, /readyz whether a post sent to it can commit, and /syncz whether it is in sync.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Coroutine, Mapping, Sequence
from concurrent.futures import CancelledError
from functools import lru_cache
from http import HTTPStatus
from typing import Any, TypeVar

from replicad.config.model import Metrics
from replicad.config.role import Role
from replicad.errors import (
    NotFound,
    ServiceError,
    Unavailable,
)
from replicad.net.listening import listening_socket
from replicad.process import exposition
from replicad.process.metric import Values
from replicad.security.certificates import Identity
from replicad.security.ssl_context import server_context
from replicad.server.daemon.metrics.http import HttpServer, Request, Response
from replicad.server.services.context import NodeContext
from replicad.server.services.health import HealthService
from replicad.server.services.service import Service
from replicad.server.transport.gate import Gate
from replicad.server.transport.listeners import host_and_port
from replicad.server.transport.tls import NodeTls
from replicad.wire.health import POSTS, SYNC

#: Maps each probe path to the equivalent gRPC health service name.
_PROBES = {"/livez": "", "/readyz": POSTS, "/syncz": SYNC}
PATHS = ("/metrics", *_PROBES)

T = TypeVar("T")


class MetricsPort:
    """Serves the metrics port from threads, accessing node state only through the event loop."""

    def __init__(
        self, config: Metrics, node: NodeContext, services: Sequence[Service], *, gate: Gate, health: HealthService
    ) -> None:
        """Start listening. Must be called on the event loop. Raises BusyError if the port cannot be bound."""
        self._services = services
        self._metrics = [metric for service in services for metric in service.METRICS]
        self._gate = gate
        self._health = health
        self._log = node.logger
        self._tuning = node.tuning
        self._loop = asyncio.get_running_loop()
        self._is_local = config.is_local

        current_context = None
        if node.tls is not None and not config.is_local:
            current_context = self._context_getter(node.tls)
        listener = listening_socket(*host_and_port(config.listen), key="metrics.listen")
        self.http = HttpServer(listener, self._respond, current_context, timeout_s=node.tuning.http_timeout_s)

    def _context_getter(self, tls: NodeTls) -> Callable[[], ssl.SSLContext]:
        """Return a getter for the current TLS context, which is cached until the certificate is rotated."""
        context_of = lru_cache(maxsize=1)(self._context)
        return lambda: context_of(tls.identity)

    def _context(self, identity: Identity) -> ssl.SSLContext:
        try:
            return server_context(identity)
        except ssl.SSLError as exc:  # the system's OpenSSL may be stricter than gRPC's TLS library
            text = f"the metrics port cannot use the certificate: {exc.reason}; issue one with a stronger key or hash"
            self._log.error("certificate_refused", text)
            return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)  # without a certificate, every handshake fails

    def _respond(self, request: Request) -> Response:
        """Handle a request. Runs in the connection's thread."""
        tuning = self._tuning
        try:
            if request.path not in PATHS:
                raise NotFound("no such path; use /metrics, /livez, /readyz or /syncz")
            if request.path in _PROBES:
                self._on_loop(self._probe(_PROBES[request.path]), tuning.loop_response_s)
                return Response(HTTPStatus.OK, b"ok\n")
            # The response to an invalid token may be deliberately delayed.
            values = self._on_loop(self._collect_metrics(request), tuning.loop_response_s + tuning.auth_delay_s)
            return Response(HTTPStatus.OK, exposition.text_of(self._metrics, values), exposition.CONTENT_TYPE)
        except ServiceError as exc:
            return Response(exc.code, f"{exc.message}\n".encode())
        except Exception as exc:  # log the details, but do not expose them to the client
            self._log.error("call_failed", f"{type(exc).__name__} while handling {request.path}", exc=exc)
            return Response(HTTPStatus.INTERNAL_SERVER_ERROR, b"internal error; see the node's log\n")

    def _on_loop(self, work: Coroutine[Any, Any, T], timeout_s: float) -> T:
        """Run ``work`` on the event loop and return its result, propagating any ServiceError.

        Raises Unavailable if the node is stopping or ``timeout_s`` expires.
        """
        try:
            future = asyncio.run_coroutine_threadsafe(work, self._loop)
        except RuntimeError:  # the loop is closed
            work.close()
            raise Unavailable("the node is stopping") from None
        try:
            return future.result(timeout_s)
        except CancelledError:
            raise Unavailable("the node is stopping") from None
        except TimeoutError:
            raise Unavailable(f"the event loop did not respond within {timeout_s:g} s") from None

    async def _probe(self, service: str) -> None:
        """Raise Unavailable if the health check fails. This is a coroutine only so that it runs on the event loop."""
        if why := self._health.why_not_serving(service):
            raise Unavailable(why)

    async def _collect_metrics(self, request: Request) -> Values:
        """Return a consistent snapshot of all metrics. A token is required unless the port is bound to loopback."""
        if not self._is_local:
            await self._gate.authenticate(_Call(request), (Role.MONITOR,), method="metrics")
        values: dict[str, Any] = {metric.name: None for metric in self._metrics}  # absent unless a service sets it
        for service in self._services:
            values.update(service.metrics())
        return values


class _Call:
    """Adapts an HTTPS request to the gRPC context interface so that both ports share the authentication code."""

    def __init__(self, request: Request) -> None:
        self._request = request

    def peer(self) -> str:
        return self._request.peer

    def invocation_metadata(self) -> Sequence[tuple[str, str]]:
        return [("authorization", value) for value in self._request.authorization]

    def auth_context(self) -> Mapping[str, Sequence[bytes]]:
        return {"transport_security_type": [b"tls"], "x509_pem_cert": [self._request.certificate]}
