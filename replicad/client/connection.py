"""gRPC connections to the nodes. gRPC errors become :class:`replicad.errors.ServiceError`.

A :class:`Connection` makes single attempts at one node; :mod:`replicad.client.nodes` chooses nodes and retries. gRPC
gets only paths and bytes. So a forked program, which cannot use gRPC, can pass the same calls to a helper process
(:mod:`replicad.client.fork.relay`). ``never_free`` keeps such a child from freeing the gRPC objects of its parent.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Protocol, Self, TypeVar, cast
from weakref import WeakSet

import grpc
import grpc.aio

from replicad.address import is_local
from replicad.client import grpc_poller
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
from replicad.net.os_fork import never_free
from replicad.wire.errors import error_of_call
from replicad.wire.rpcs import RequestT, ResponseT, Rpc

T = TypeVar("T")

Options = Sequence[tuple[str, int]]  # of a gRPC channel

WRONG_PORT_S = 10.0  # between attempts at a port with another protocol: gRPC prints an error for each

_OPTIONS: Options = [
    ("grpc.enable_retries", 0),  # the client retries itself, with the same ids
    # The connect timeout. TCP waits longer and longer before it repeats a lost packet, so a new attempt is faster.
    ("grpc.min_reconnect_backoff_ms", 2000),
]


def _as_is(data: bytes) -> bytes:
    """Serialize nothing: requests and responses are bytes."""
    return data


class ResponseStream(StreamingCall, Protocol):
    """A grpc.aio call that streams responses."""

    def cancel(self) -> bool: ...


class DuplexStream(ResponseStream, Protocol):
    """A grpc.aio call that streams both ways."""

    def write(self, request: bytes) -> Awaitable[None]: ...
    def done_writing(self) -> Awaitable[None]: ...


class Connection:
    """The connection to a node. It belongs to the event loop in which it is created.

    1. :meth:`ready` connects, and connects again if the connection is lost. It resolves the host name each time.
    2. :meth:`close` ends all calls. Some releases of gRPC do not do so themselves.
    """

    def __init__(self, address: str, token: str, tls: ClientTls | None = None, options: Options = ()) -> None:
        self.address = address
        self._options = [*_OPTIONS, *options]
        self._dial: Dial | None = None  # the latest connection attempt
        self._last_obstacle = ""  # the error of the latest attempt that has ended
        self._next_attempt_at = 0.0  # by the loop's clock
        self._channel: grpc.aio.Channel | None = None  # None until an attempt has succeeded
        self._connecting: asyncio.Task[str] | None = None  # the latest _connect(), which all callers share
        self._token = token
        # The settings allow a token without TLS only on this machine, but a node can name another address.
        self._is_private = tls is not None or is_local(address)
        self._tls = tls
        self._calls: WeakSet[ResponseStream | grpc.aio.UnaryUnaryCall[bytes, bytes]] = WeakSet()

    @property
    def is_ready(self) -> bool:
        return self._channel is not None and self._channel.get_state() is grpc.ChannelConnectivity.READY

    async def prepare(self) -> None:
        """Wait until the client can connect at all; a forked one needs its helper. Raises Unavailable."""

    async def ready(self) -> Self:
        """Wait for the connection and return it. Raises Unavailable.

        An attempt continues if the caller stops waiting. Otherwise no caller would ever connect over a slow line.
        """
        if not self.is_ready:
            if self._connecting is None or self._connecting.done():
                self._connecting = asyncio.create_task(self._connect())
            connecting = self._connecting
            await asyncio.wait([connecting])  # unlike a plain await, this does not pass a cancellation on
            if connecting.cancelled():
                raise closed_error(self.address)
            if obstacle := connecting.result():
                raise Unavailable(obstacle)
        return self

    async def _connect(self) -> str:
        """Connect. Return why there is no connection, or "" if there is one."""
        loop = asyncio.get_running_loop()
        if loop.time() < self._next_attempt_at:
            return self._last_obstacle
        grpc_poller.hide_needless_errors()
        tls = self._tls
        dial = Dial(
            self.address,
            credentials=tls.credentials if tls else None,
            shows_certificate=tls is not None and tls.shows_certificate,
            options=self._options,
        )
        self._dial = dial
        with suppress(ConnectionError):  # dial.obstacle has the reason
            self._channel = await dial.connect()  # calls on the old channel continue
        self._last_obstacle = dial.obstacle
        if dial.is_wrong_port:
            self._next_attempt_at = loop.time() + WRONG_PORT_S
        return dial.obstacle

    @property
    def obstacle(self) -> str:
        """Why there is no connection, or "" if no reason is known."""
        return self._last_obstacle or (self._dial.obstacle if self._dial else "")

    async def call(
        self, rpc: Rpc[RequestT, ResponseT], request: RequestT, *, timeout_s: float, token: str | None = None
    ) -> ResponseT:
        """Connect if necessary, send one request and return the response.

        Args:
            rpc: The method, from :mod:`replicad.wire.rpcs`.
            request: Its request.
            timeout_s: For the connection and the call together.
            token: The token to send instead of the client's own.

        Raises:
            ServiceError: The node has refused the request, or has not answered.
            PeerError: The response is malformed.
        """
        data = await self.unary(rpc.path, request.SerializeToString(), timeout_s=timeout_s, token=token)
        return parse_peer(rpc.response, data)

    async def unary(self, path: str, request: bytes, *, timeout_s: float, token: str | None = None) -> bytes:
        """As :meth:`call`, but with the path of the method, and with encoded messages."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        await first_ready([self], timeout_s)
        return await self._unary(path, request, deadline - asyncio.get_running_loop().time(), token)

    async def _unary(self, path: str, request: bytes, timeout_s: float, token: str | None) -> bytes:
        """Make the call on a connection that is ready."""
        call = self._open_channel.unary_unary(path, _as_is, _as_is)(
            request, timeout=timeout_s, metadata=self._auth(token)
        )
        self._calls.add(never_free(call))
        return await _answer(call, self.address)

    @contextmanager
    def stream(self, path: str, request: bytes, *, token: str | None = None) -> Iterator[ResponseStream]:
        """Start a call that streams responses. It ends with the context."""
        stream = self.start(path, request, token)
        try:
            yield stream
        finally:
            stream.cancel()

    def duplex(self, path: str) -> DuplexStream:
        """Start a call that streams both ways."""
        return cast(DuplexStream, self.start(path, None))

    def start(self, path: str, request: bytes | None, token: str | None = None) -> ResponseStream:
        """Start a call that streams responses, and also requests if ``request`` is None. The caller must cancel it."""
        call: object
        if request is None:
            call = self._open_channel.stream_stream(path)(metadata=self._auth(token))
        else:
            call = self._open_channel.unary_stream(path, _as_is, _as_is)(request, metadata=self._auth(token))
        stream = cast(ResponseStream, never_free(call))
        self._calls.add(stream)
        return stream

    def _auth(self, token: str | None) -> tuple[tuple[str, str], ...]:
        """Return the metadata of a call with this token; None is the client's own.

        The token is left out if it would travel to another machine unencrypted.
        """
        token = self._token if token is None else token
        if token and self._is_private:
            return (("authorization", f"Bearer {token}"),)
        return ()

    @property
    def _open_channel(self) -> grpc.aio.Channel:
        if self._channel is None:
            raise InvariantError(f"a call to {self.address} before ready()")
        return self._channel

    async def close(self) -> None:
        if self._connecting is not None:
            self._connecting.cancel()
        for call in list(self._calls):
            call.cancel()
        if self._channel is not None:
            await self._channel.close()


async def _answer(call: Awaitable[T], address: str) -> T:
    """Wait for the answer of a call. Raises ServiceError if the call fails."""
    try:
        return await call
    except grpc.aio.AioRpcError as exc:
        raise service_error(exc, address) from exc
    except asyncio.CancelledError:
        if is_cancelled():
            raise
        raise closed_error(address) from None  # close() has cancelled the call, but not the caller's task


async def read_response(stream: ResponseStream, address: str) -> bytes | None:
    """Return the next response of a call to ``address``, or None at the end of the stream. Raises ServiceError."""
    response = await _answer(next_message(stream), address)
    return None if response is grpc.aio.EOF else cast(bytes, response)


def closed_error(address: str) -> Unavailable:
    """Return the error for a call that ended because its connection was closed."""
    return Unavailable(f"{address}: the connection was closed")


async def first_ready(connections: Sequence[Connection], timeout_s: float | None = None) -> Connection:
    """Return the first connection if it is ready, otherwise the one that is ready first.

    Raises Unavailable with the reason of the first one.
    """
    if connections[0].is_ready:
        return connections[0]
    try:
        async with asyncio.timeout(timeout_s):
            # A forked client first starts its helper process. If that were part of the race below, the preferred node
            # would lose its head start.
            await connections[0].prepare()
            return await first_success([connection.ready for connection in connections])
    except TimeoutError:
        raise Unavailable(connections[0].obstacle) from None


class Connections:
    """The client's connections, by address.

    After a change of the TLS files, new calls use new connections. Older calls continue until the next change.
    """

    def __init__(
        self, token: str, tls: ClientTls | None = None, *, options: Options = (), closed: bool = False
    ) -> None:
        self._token = token
        self._tls = tls
        self._options = options
        self._by_address: dict[str, Connection] = {}
        self._retired: list[Connection] = []  # replaced by newer ones, but their calls continue
        self._closing: set[asyncio.Task[None]] = set()  # asyncio itself keeps only weak references to tasks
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
        """Read the TLS files again if they have changed. Return whether new calls need new connections."""
        return self._tls is not None and self._tls.reload_if_changed()

    def _new(self, address: str) -> Connection:
        return Connection(address, self._token, self._tls, self._options)

    def obstacle(self, address: str) -> str:
        """Return why there is no connection to the address, or "" if no reason is known."""
        connection = self._by_address.get(address)
        return "" if connection is None else connection.obstacle

    async def drop(self, address: str) -> None:
        """End all calls to the address. The next call connects again."""
        connections = [*self._by_address.values(), *self._retired]
        dropped = [connection for connection in connections if connection.address == address]
        self._by_address.pop(address, None)
        await asyncio.gather(*(connection.close() for connection in dropped))

    def _retire(self) -> None:
        """Replace the connections. The current ones may finish their calls; those retired before are closed now."""
        for connection in self._retired:
            closing = asyncio.get_running_loop().create_task(connection.close())
            self._closing.add(closing)
            closing.add_done_callback(self._closing.discard)
        self._retired = list(self._by_address.values())
        self._by_address = {}

    async def close(self) -> None:
        """End all calls, and refuse new ones."""
        self._closed = True
        connections = [*self._by_address.values(), *self._retired]
        self._by_address = {}
        self._retired = []
        await asyncio.gather(*(connection.close() for connection in connections))


#: For a status without details of replicad: it comes from gRPC itself or from another server.
_BY_STATUS: dict[grpc.StatusCode, type[ServiceError]] = {
    grpc.StatusCode.UNAVAILABLE: Unavailable,
    grpc.StatusCode.DEADLINE_EXCEEDED: Unavailable,
    grpc.StatusCode.CANCELLED: Unavailable,
    grpc.StatusCode.RESOURCE_EXHAUSTED: Unavailable,
    grpc.StatusCode.UNAUTHENTICATED: Unauthorized,
    grpc.StatusCode.PERMISSION_DENIED: Forbidden,
    grpc.StatusCode.INVALID_ARGUMENT: BadRequest,
}


#: How gRPC reports a call that a proxy has ended, with a status that would mean a bug in the node.
_FROM_PROXY = re.compile("Internal error from Core|RST_STREAM|Stream removed|header with status: (413|500)", re.I)
_CONNECTION_LOST = re.compile("Stream removed|Socket closed|recvmsg|sendmsg|Cancelling all calls|ping timeout", re.I)


def service_error(exc: grpc.aio.AioRpcError, address: str) -> ServiceError:
    """Return the service error in the trailer of a failed call, or one that matches the gRPC status.

    Only an error from the trailer shows whether a message of the call was applied.
    """
    if error := error_of_call(exc):
        return error
    status = exc.code()
    text = f"{address}: {plain(exc.details() or exc.code().name)}"
    # gRPC has no status of its own for a message above its size limit.
    if status is grpc.StatusCode.RESOURCE_EXHAUSTED and "larger than max" in text:
        return TooLarge(text)
    if status is grpc.StatusCode.UNIMPLEMENTED:
        text += "; it runs an older release of replicad, or is another program"
        return BadRequest(text, variant=ErrorVariant.OLD_RELEASE)
    if status not in _BY_STATUS and _FROM_PROXY.search(text):
        return Unavailable(f"{text}; if a proxy has ended the call, see its log")
    if status is grpc.StatusCode.DEADLINE_EXCEEDED:
        text = f"{address} did not respond in time; it may be overloaded or unreachable"
    elif _BY_STATUS.get(status) is Unavailable and _CONNECTION_LOST.match(exc.details() or ""):
        text = f"the connection to {address} was lost; the node may have stopped"
    return _BY_STATUS.get(status, InternalError)(text)
