"""gRPC connections to nodes, with gRPC errors translated to :class:`replicad.errors.ServiceError`.

A :class:`Connection` sends requests to a single node and does not retry them. :mod:`replicad.client.nodes` handles node
selection and retries.

A forked process cannot use gRPC, which affects this module in two ways. First, RPCs are expressed only as method paths
and raw bytes, so that a forked process can relay them through a helper process (:mod:`replicad.client.fork.relay`).
Second, gRPC objects are passed to ``never_free``, so that a child never frees the objects inherited from its parent.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from typing import Protocol, Self, TypeVar, cast
from weakref import WeakSet

import grpc
import grpc.aio

from replicad.address import is_local
from replicad.client.os_fork import never_free
from replicad.client.tls import ClientTls
from replicad.errors import (
    BadRequest,
    ErrorVariant,
    Forbidden,
    InternalError,
    InvariantError,
    ServiceError,
    TooLarge,
    Unauthorized,
    Unavailable,
)
from replicad.log.parsing import parse_peer
from replicad.net.calls import StreamingCall, is_cancelled, next_message
from replicad.net.dial import Dial, first_success, plain
from replicad.wire.errors import error_of_call
from replicad.wire.rpcs import RequestT, ResponseT, Rpc

T = TypeVar("T")

Options = Sequence[tuple[str, int]]  # gRPC channel options

WRONG_PORT_S = 10.0  # retry interval for a port that speaks another protocol, because gRPC logs every attempt

_OPTIONS: Options = [
    ("grpc.enable_retries", 0),  # the client does its own retries, with the same IDs
    # This is effectively the connect timeout. TCP retransmissions back off, so starting a new attempt is faster.
    ("grpc.min_reconnect_backoff_ms", 2000),
]


def _as_is(data: bytes) -> bytes:
    """Identity serializer: requests and responses are already bytes."""
    return data


class ResponseStream(StreamingCall, Protocol):
    """A server-streaming grpc.aio call."""

    def cancel(self) -> bool: ...


class DuplexStream(ResponseStream, Protocol):
    """A bidirectional streaming grpc.aio call."""

    def write(self, request: bytes) -> Awaitable[None]: ...
    def done_writing(self) -> Awaitable[None]: ...


class Connection:
    """A connection to one node, bound to the event loop that created it.

    1. :meth:`ready` connects or reconnects, resolving the host name each time.
    2. :meth:`close` cancels all RPCs explicitly, because some gRPC releases do not.
    """

    def __init__(self, address: str, token: str, tls: ClientTls | None = None, options: Options = ()) -> None:
        self.address = address
        self._options = [*_OPTIONS, *options]
        self._dial: Dial | None = None  # the latest connection attempt
        self._last_obstacle = ""  # the error from the last completed attempt
        self._next_attempt_at = 0.0  # event loop time
        self._channel: grpc.aio.Channel | None = None  # None until an attempt has succeeded
        self._connecting: asyncio.Task[str] | None = None  # the latest _connect(), shared by all callers
        self._token = token
        # The settings reject a token without TLS for remote addresses, but a node can still redirect us to one.
        self._is_private = tls is not None or is_local(address)
        self._tls = tls
        self._calls: WeakSet[ResponseStream | grpc.aio.UnaryUnaryCall[bytes, bytes]] = WeakSet()

    @property
    def is_ready(self) -> bool:
        return self._channel is not None and self._channel.get_state() is grpc.ChannelConnectivity.READY

    async def prepare(self) -> None:
        """Complete any setup needed before connecting, such as starting a helper process. Raises Unavailable."""

    async def ready(self) -> Self:
        """Wait until connected and return self. Raises Unavailable.

        If the caller is canceled, the connection attempt continues in the background. Otherwise, on a slow network,
        every attempt might be canceled before it could complete.
        """
        if not self.is_ready:
            if self._connecting is None or self._connecting.done():
                self._connecting = asyncio.create_task(self._connect())
            connecting = self._connecting
            await asyncio.wait([connecting])  # unlike a plain await, this does not propagate cancellation
            if connecting.cancelled():
                raise closed_error(self.address)
            if obstacle := connecting.result():
                raise Unavailable(obstacle)
        return self

    async def _connect(self) -> str:
        """Try to connect. Return an empty string on success, or a description of the failure."""
        loop = asyncio.get_running_loop()
        if loop.time() < self._next_attempt_at:
            return self._last_obstacle
        _keep_old_poller_running()
        tls = self._tls
        dial = Dial(
            self.address,
            credentials=tls.credentials if tls else None,
            shows_certificate=tls is not None and tls.shows_certificate,
            options=self._options,
            on_created=never_free,
        )
        self._dial = dial
        with suppress(ConnectionError):  # the reason is in dial.obstacle
            self._channel = await dial.connect()  # RPCs on the old channel keep running
        self._last_obstacle = dial.obstacle
        if dial.is_wrong_port:
            self._next_attempt_at = loop.time() + WRONG_PORT_S
        return dial.obstacle

    @property
    def obstacle(self) -> str:
        """The reason why the connection is down, or "" if unknown."""
        return self._last_obstacle or (self._dial.obstacle if self._dial else "")

    async def call(
        self, rpc: Rpc[RequestT, ResponseT], request: RequestT, *, timeout_s: float, token: str | None = None
    ) -> ResponseT:
        """Connect if necessary, send one request and return the response.

        Args:
            rpc: The method, from :mod:`replicad.wire.rpcs`.
            request: The request message.
            timeout_s: The total timeout, including the time to connect.
            token: Overrides the client's token.

        Raises:
            ServiceError: The node rejected the request or did not respond.
            PeerError: The response is malformed.
        """
        data = await self.unary(rpc.path, request.SerializeToString(), timeout_s=timeout_s, token=token)
        return parse_peer(rpc.response, data)

    async def unary(self, path: str, request: bytes, *, timeout_s: float, token: str | None = None) -> bytes:
        """Like :meth:`call`, but with a method path and encoded messages."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        await first_ready([self], timeout_s)
        return await self._unary(path, request, deadline - asyncio.get_running_loop().time(), token)

    async def _unary(self, path: str, request: bytes, timeout_s: float, token: str | None) -> bytes:
        """Perform the RPC. The connection must be ready."""
        call = self._open_channel.unary_unary(path, _as_is, _as_is)(
            request, timeout=timeout_s, metadata=self._auth(token)
        )
        self._calls.add(never_free(call))
        return await _await_response(call, self.address)

    @contextmanager
    def stream(self, path: str, request: bytes, *, token: str | None = None) -> Iterator[ResponseStream]:
        """Start a server-streaming RPC and cancel it when the context exits."""
        stream = self.start(path, request, token)
        try:
            yield stream
        finally:
            stream.cancel()

    def duplex(self, path: str) -> DuplexStream:
        """Start a bidirectional streaming RPC."""
        return cast(DuplexStream, self.start(path, None))

    def start(self, path: str, request: bytes | None, token: str | None = None) -> ResponseStream:
        """Start a server-streaming RPC, or a bidirectional one if ``request`` is None. The caller must cancel it."""
        call: object
        if request is None:
            call = self._open_channel.stream_stream(path)(metadata=self._auth(token))
        else:
            call = self._open_channel.unary_stream(path, _as_is, _as_is)(request, metadata=self._auth(token))
        stream = cast(ResponseStream, never_free(call))
        self._calls.add(stream)
        return stream

    def _auth(self, token: str | None) -> tuple[tuple[str, str], ...]:
        """Return the authorization metadata for ``token``, which defaults to the client's token.

        The token is omitted if it would be sent to another machine unencrypted.
        """
        token = self._token if token is None else token
        if token and self._is_private:
            return (("authorization", f"Bearer {token}"),)
        return ()

    @property
    def _open_channel(self) -> grpc.aio.Channel:
        if self._channel is None:
            raise InvariantError(f"RPC to {self.address} started before ready()")
        return self._channel

    async def close(self) -> None:
        if self._connecting is not None:
            self._connecting.cancel()
        for call in list(self._calls):
            call.cancel()
        if self._channel is not None:
            await self._channel.close()


@cache
def _keep_old_poller_running() -> None:
    """Keep the poller thread of an older gRPC running until the process exits. Call this in an event loop.

    When the last channel is freed, gRPC blocks the loop until that thread has stopped. After hundreds of canceled
    calls, this deadlocks in 1.71 to 1.76.
    """
    release = tuple(int(part) for part in grpc.__version__.split(".")[:2])
    if release < (1, 78):
        grpc.aio.init_grpc_aio()  # increments a reference count


async def _await_response(call: Awaitable[T], address: str) -> T:
    """Await an RPC result, translating failures to ServiceError."""
    try:
        return await call
    except grpc.aio.AioRpcError as exc:
        raise service_error(exc, address) from exc
    except asyncio.CancelledError:
        if is_cancelled():
            raise
        raise closed_error(address) from None  # close() canceled the RPC, not the caller's task


async def read_response(stream: ResponseStream, address: str) -> bytes | None:
    """Return the next response from ``address``, or None at the end of the stream. Raises ServiceError."""
    response = await _await_response(next_message(stream), address)
    return None if response is grpc.aio.EOF else cast(bytes, response)


def closed_error(address: str) -> Unavailable:
    """Return the error for an RPC whose connection was closed."""
    return Unavailable(f"{address}: the connection was closed")


async def first_ready(connections: Sequence[Connection], timeout_s: float | None = None) -> Connection:
    """Return ``connections[0]`` if it is ready, otherwise whichever connection becomes ready first.

    If all connection attempts fail, raise the Unavailable error from ``connections[0]``.
    """
    if connections[0].is_ready:
        return connections[0]
    try:
        async with asyncio.timeout(timeout_s):
            # Start a forked client's helper process before the race below, so that the preferred node keeps its head
            # start.
            await connections[0].prepare()
            return await first_success([connection.ready for connection in connections])
    except TimeoutError:
        raise Unavailable(connections[0].obstacle) from None


class Connections:
    """The client's connection pool, keyed by address.

    When the TLS files change, the pool opens new connections. RPCs in progress can keep using the old connections until
    the files change again.
    """

    def __init__(
        self, token: str, tls: ClientTls | None = None, *, options: Options = (), closed: bool = False
    ) -> None:
        self._token = token
        self._tls = tls
        self._options = options
        self._by_address: dict[str, Connection] = {}
        self._retired: list[Connection] = []  # replaced, but still serving their RPCs
        self._closing: set[asyncio.Task[None]] = set()  # asyncio holds only weak references to tasks
        self._closed = closed
        self._loop: asyncio.AbstractEventLoop | None = None  # the loop that owns the connections

    def to(self, address: str) -> Connection:
        """Return the connection to an address. Raises Unavailable if the client was closed."""
        if self._closed:
            raise Unavailable("the client was closed")
        loop = asyncio.get_running_loop()
        if self._loop is None:
            self._loop = loop
            never_free(self)
        elif self._loop is not loop:
            raise RuntimeError("this client belongs to another event loop; create one client for each loop")
        have_changed = self._refresh_settings()
        if have_changed:
            self._retire()
        connection = self._by_address.get(address)
        if connection is None:
            connection = self._new(address)
            self._by_address[address] = connection
        return connection

    def _refresh_settings(self) -> bool:
        """Reload the TLS files if they have changed. Return whether the connections must be replaced."""
        return self._tls is not None and self._tls.reload_if_changed()

    def _new(self, address: str) -> Connection:
        return Connection(address, self._token, self._tls, self._options)

    def obstacle(self, address: str) -> str:
        """Return the reason why the connection to the address is down, or "" if unknown."""
        connection = self._by_address.get(address)
        return "" if connection is None else connection.obstacle

    async def drop(self, address: str) -> None:
        """Cancel all RPCs to the address. The next RPC reconnects."""
        connections = [*self._by_address.values(), *self._retired]
        dropped = [connection for connection in connections if connection.address == address]
        self._by_address.pop(address, None)
        await asyncio.gather(*(connection.close() for connection in dropped))

    def _retire(self) -> None:
        """Stop using the current connections for new RPCs, but leave them open so that running RPCs can finish.

        Any connections left open by the previous call are closed.
        """
        for connection in self._retired:
            closing = asyncio.get_running_loop().create_task(connection.close())
            self._closing.add(closing)
            closing.add_done_callback(self._closing.discard)
        self._retired = list(self._by_address.values())
        self._by_address = {}

    async def close(self) -> None:
        """Cancel all RPCs and reject new ones."""
        self._closed = True
        connections = [*self._by_address.values(), *self._retired]
        self._by_address = {}
        self._retired = []
        await asyncio.gather(*(connection.close() for connection in connections))


#: Fallback for statuses without replicad error details, which come from gRPC itself or from another server.
_BY_STATUS: dict[grpc.StatusCode, type[ServiceError]] = {
    grpc.StatusCode.UNAVAILABLE: Unavailable,
    grpc.StatusCode.DEADLINE_EXCEEDED: Unavailable,
    grpc.StatusCode.CANCELLED: Unavailable,
    grpc.StatusCode.RESOURCE_EXHAUSTED: Unavailable,
    grpc.StatusCode.UNAUTHENTICATED: Unauthorized,
    grpc.StatusCode.PERMISSION_DENIED: Forbidden,
    grpc.StatusCode.INVALID_ARGUMENT: BadRequest,
}


#: gRPC's messages for an RPC terminated by a proxy. The status code alone would suggest a bug in the node.
_FROM_PROXY = re.compile("Internal error from Core|RST_STREAM|Stream removed|header with status: (413|500)", re.I)
_CONNECTION_LOST = re.compile("Stream removed|Socket closed|recvmsg|sendmsg|Cancelling all calls|ping timeout", re.I)


def service_error(exc: grpc.aio.AioRpcError, address: str) -> ServiceError:
    """Convert a gRPC error to a ServiceError.

    If the node included an error in the RPC's trailing metadata, return that error. Otherwise, derive one from the gRPC
    status code, in which case its ``applied`` attribute is not reliable.
    """
    if error := error_of_call(exc):
        return error
    status = exc.code()
    text = f"{address}: {plain(exc.details() or exc.code().name)}"
    # gRPC has no dedicated status code for oversized messages.
    if status is grpc.StatusCode.RESOURCE_EXHAUSTED and "larger than max" in text:
        return TooLarge(text)
    if status is grpc.StatusCode.UNIMPLEMENTED:
        text += "; the server runs an older release of replicad or is not a replicad node"
        return BadRequest(text, variant=ErrorVariant.OLD_RELEASE)
    if status not in _BY_STATUS and _FROM_PROXY.search(text):
        return Unavailable(f"{text}; if a proxy terminated the request, check its log")
    if status is grpc.StatusCode.DEADLINE_EXCEEDED:
        text = f"{address} did not respond in time; it may be overloaded or unreachable"
    elif _BY_STATUS.get(status) is Unavailable and _CONNECTION_LOST.match(exc.details() or ""):
        text = f"the connection to {address} was lost; the node may have stopped"
    return _BY_STATUS.get(status, InternalError)(text)
