"""The paths of the metrics port, and who may read them."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Coroutine, Mapping, Sequence
from concurrent.futures import CancelledError
from functools import lru_cache
from http import HTTPStatus
from typing import Any, TypeVar

from replicad.address import split_address
from replicad.config.model import Metrics
from replicad.daemon.metrics.catalog import METRICS
from replicad.daemon.metrics.http import HttpServer, Request, Response, server_context
from replicad.daemon.metrics.meter import Meter
from replicad.daemon.server import Server
from replicad.errors import NotFound, ServiceError, Unavailable
from replicad.net.guard import AUTH_DELAY_S
from replicad.net.listening import listening_socket
from replicad.process import exposition
from replicad.process.logger import Logger
from replicad.process.metric import Values
from replicad.security.certificates import Identity
from replicad.security.roles import METRICS_RULE
from replicad.transport.tls import NodeTls
from replicad.wire.health import POSTS, SYNC

LOOP_S = 4.0  # without an answer in this time, the event loop counts as hung; probes often wait 5 s

_PROBES = {
    "/livez": "",
    "/readyz": POSTS,
    "/syncz": SYNC,
}  # with the service of the gRPC health check that means the same

T = TypeVar("T")


class MetricsPort:
    """Answers the requests of the metrics port in threads, which read the node's state only on the event loop."""

    def __init__(self, config: Metrics, meter: Meter, server: Server, *, tls: NodeTls | None, log: Logger) -> None:
        """Listen and serve. Call this on the event loop. Raises BusyError."""
        self._meter, self._server, self._log = meter, server, log
        self._loop = asyncio.get_running_loop()
        self._is_local = config.is_local
        context_of = lru_cache(maxsize=1)(self._context)
        context = (lambda: context_of(tls.identity)) if tls and not config.is_local else None
        listener = listening_socket(*split_address(config.listen) or ("", 0), key="metrics.listen")
        self.http = HttpServer(listener, self._answer, context)

    def _context(self, identity: Identity) -> ssl.SSLContext:
        try:
            return server_context(identity)
        except ssl.SSLError as exc:  # the system's OpenSSL may be stricter than the library of gRPC
            text = f"the metrics port cannot use the certificate: {exc.reason}; issue one with a stronger key or hash"
            self._log.error("certificate_refused", text)
            return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)  # without a certificate, every handshake fails

    def _answer(self, request: Request) -> Response:
        try:
            if request.path in _PROBES:
                self._on_loop(self._probe(_PROBES[request.path]), LOOP_S)
                return Response(HTTPStatus.OK, b"ok\n")
            if request.path != "/metrics":
                raise NotFound("no such path; use /metrics, /livez, /readyz or /syncz")
            values = self._on_loop(self._values(request), LOOP_S + AUTH_DELAY_S)
            return Response(HTTPStatus.OK, exposition.text_of(METRICS, values), exposition.CONTENT_TYPE)
        except ServiceError as exc:
            return Response(exc.code, f"{exc.message}\n".encode())
        except Exception as exc:  # its text is for the log, not for the caller
            self._log.error("call_failed", f"{type(exc).__name__} while handling {request.path}", exc=exc)
            return Response(HTTPStatus.INTERNAL_SERVER_ERROR, b"internal error of the node; see its log\n")

    def _on_loop(self, work: Coroutine[Any, Any, T], timeout_s: float) -> T:
        """Return the result of ``work`` on the event loop. Raises its ServiceError, or Unavailable."""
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
            raise Unavailable(f"the event loop did not answer within {timeout_s:g} s") from None

    async def _probe(self, service: str) -> None:
        if why := self._server.health.why_not_serving(service):
            raise Unavailable(why)

    async def _values(self, request: Request) -> Values:
        if not self._is_local:
            await self._server.authenticate(_Call(request), METRICS_RULE)
        return self._meter.values()


class _Call:
    """A request over TLS with the methods of a gRPC context, so that both ports have one authentication."""

    def __init__(self, request: Request) -> None:
        self._request = request

    def peer(self) -> str:
        return self._request.peer

    def invocation_metadata(self) -> Sequence[tuple[str, str]]:
        return [("authorization", value) for value in self._request.authorization]

    def auth_context(self) -> Mapping[str, Sequence[bytes]]:
        return {"transport_security_type": [b"tls"], "x509_pem_cert": [self._request.certificate]}
