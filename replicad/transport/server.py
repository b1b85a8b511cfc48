"""The node's gRPC server. It serves the handlers that it is given, each behind the gate. Messages are bytes here.

The *gate* authenticates and limits each call. The *forwarder* passes a call on to the master if this node is a worker.
With TLS there are two ports: one for callers with a token, and a *mutual* one for callers with a certificate.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Callable
from typing import Any, cast

import grpc
from grpc import aio

from replicad.config.live import LiveConfig
from replicad.core.settings import BATCH_BYTES, BATCH_RECORDS
from replicad.errors import BusyError
from replicad.net.dial import resolve
from replicad.net.listening import max_connections
from replicad.transport.call import Call, Methods, StreamHandler, UnaryHandler
from replicad.transport.call_limits import CONNECTION_CALLS
from replicad.transport.forwarding import Forwarder
from replicad.transport.gate import Gate, means_client_left
from replicad.transport.tls import NodeTls
from replicad.wire.rpcs import Rpc, Shape

RECORD_OVERHEAD_BYTES = 600  # leaf, salt and framing of one record with the longest id and author
SPARE_MESSAGE_BYTES = 1 << 20  # for all other fields of a message
PENDING_CALLS = 16_384  # that gRPC has not given us yet; it cancels further ones, whoever calls
METADATA_BYTES = 16 << 10  # of a call: a token of at most 4096 characters, and the metadata of proxies and tracing
KEEPALIVE_S = 20.0  # an idle connection gets a ping after this time, so a failed client is detected in half a minute
KEEPALIVE_ANSWER_S = 10.0  # the connection is closed if the ping has no answer by then
STOP_CALLS_S = 0.5  # for the last responses to be sent; tails and replication never end by themselves


class Server:
    """Serves ``methods`` as :mod:`replicad.wire.rpcs` describes them."""

    def __init__(
        self, live: LiveConfig, methods: Methods, *, gate: Gate, forwarder: Forwarder, tls: NodeTls | None
    ) -> None:
        self._live = live
        self._gate = gate
        self._forwarder = forwarder
        self._tls = tls
        for logger in ("grpc._cython.cygrpc", "asyncio"):  # older releases of gRPC log through asyncio
            logging.getLogger(logger).addFilter(_is_relevant)

        self._server = aio.server(options=_options(live))
        by_service: dict[str, dict[str, Any]] = {}
        for rpc, handler in methods.items():
            _, service, method = rpc.path.split("/")
            by_service.setdefault(service, {})[method] = self._grpc_handler(rpc, handler)
        for service, handlers in by_service.items():
            self._server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, handlers),))

    def _grpc_handler(self, rpc: Rpc[Any, Any], handler: UnaryHandler | StreamHandler) -> Any:
        """Return the handler with forwarding and the gate around it, in the form that gRPC takes."""
        if rpc.shape in (Shape.SERVER_STREAM, Shape.BIDIRECTIONAL):
            streaming = cast(StreamHandler, handler)
            if rpc.is_forwarded:
                streaming = self._forwarder.around_stream(streaming)
            return grpc.stream_stream_rpc_method_handler(self._gate.streaming(rpc, streaming))

        unary = cast(UnaryHandler, handler)
        if rpc.is_forwarded:
            unary = self._forwarder.around_unary(unary)
        if rpc.shape is Shape.UNARY_WITH_RECORDS:
            return grpc.stream_stream_rpc_method_handler(self._gate.streaming(rpc, _as_stream(unary)))
        return grpc.stream_unary_rpc_method_handler(self._gate.unary(rpc, unary))

    async def start(self) -> None:
        """Return when the ports accept calls. Raises BusyError."""
        config = self._live.config
        if self._tls is None or config.tls is None:
            await _listen(self._server.add_insecure_port, config.listen, "listen or PORT")
        else:
            for_tokens = self._tls.server_credentials(mutual=False)
            for_certificates = self._tls.server_credentials(mutual=True)
            add_port = self._server.add_secure_port
            await _listen(lambda address: add_port(address, for_tokens), config.listen, "listen or PORT")
            await _listen(
                lambda address: add_port(address, for_certificates), config.tls.mutual_listen, "tls.mutual_listen"
            )
        await self._server.start()

    async def stop(self) -> None:
        """Close the ports, and end all calls."""
        await self._server.stop(STOP_CALLS_S)
        await self._forwarder.close()


def _as_stream(handler: UnaryHandler) -> StreamHandler:
    """Return the handler as a stream of one response, which is the same on the wire.

    gRPC sends a unary response after our code has ended. With a stream the call stays open until the client has taken
    the response, and so long it counts for the caller's memory.
    """

    async def respond_once(call: Call) -> AsyncGenerator[bytes, None]:
        yield await handler(call)

    return respond_once


def _options(live: LiveConfig) -> list[tuple[str, Any]]:
    """Return the channel arguments of the server: https://grpc.github.io/grpc/core/group__grpc__arg__keys.html.

    A release of gRPC ignores arguments that it does not know.
    """
    config = live.config
    tuning = live.tuning
    # The largest message is a master's batch: at most one whole frame of a client, and the leaves of its records.
    payloads_bytes = config.limits.payload_bytes + max(tuning.frame_bytes, BATCH_BYTES)
    message_bytes = payloads_bytes + BATCH_RECORDS * RECORD_OVERHEAD_BYTES + SPARE_MESSAGE_BYTES
    return [
        ("grpc.max_receive_message_length", message_bytes),
        ("grpc.max_send_message_length", -1),  # no limit
        # No compression: a tiny unauthenticated request could otherwise inflate to the full message limit.
        ("grpc.compression_enabled_algorithms_bitset", 1),
        ("grpc.max_concurrent_streams", CONNECTION_CALLS),
        ("grpc.max_allowed_incoming_connections", max_connections(config.limits.sockets)),
        ("grpc.server.max_pending_requests", PENDING_CALLS),
        ("grpc.server.max_pending_requests_hard_limit", PENDING_CALLS),
        ("grpc.max_metadata_size", METADATA_BYTES),
        ("grpc.absolute_max_metadata_size", METADATA_BYTES),
        ("grpc.server_handshake_timeout_ms", int(tuning.handshake_s * 1000)),
        ("grpc.max_connection_idle_ms", int(config.timeouts.idle_connection_s * 1000)),
        ("grpc.so_reuseport", 0),  # a second daemon on the port must fail
        ("grpc.keepalive_time_ms", int(KEEPALIVE_S * 1000)),
        ("grpc.keepalive_timeout_ms", int(KEEPALIVE_ANSWER_S * 1000)),
        ("grpc.http2.min_ping_interval_without_data_ms", int(tuning.ping_interval_s * 1000)),
        ("grpc.http2.max_ping_strikes", tuning.ping_strikes),
    ]


async def _listen(add_port: Callable[[str], int], address: str, key: str) -> None:
    """Listen on every available IP address of HOST:PORT. Raises BusyError, with the config's ``key``, without any."""
    try:
        targets = await resolve(address)
    except ConnectionError as exc:
        raise BusyError(f"cannot listen on {address}: {exc}; or set {key} to an IP address") from exc
    listening = [target for target in targets if _try_to_listen(add_port, target)]
    if not listening:
        why = "another program uses the port, or this host does not have the address"
        raise BusyError(f"cannot listen on {address}: {why}; change {key}")


def _try_to_listen(add_port: Callable[[str], int], target: str) -> bool:
    """Return whether gRPC now listens there."""
    try:
        add_port(target)
    except RuntimeError:
        return False
    return True


def _is_relevant(record: logging.LogRecord) -> bool:
    """Return whether a log record of gRPC should be logged.

    Dropped are clients that left before their response, calls that ended because the node stops, and paths that are not
    UTF-8.
    """
    if record.msg == "Aborting method [%s] due to server stop.":
        return False
    if not record.exc_info:
        return True
    _, error, _ = record.exc_info
    return not means_client_left(error) and not isinstance(error, UnicodeDecodeError)
