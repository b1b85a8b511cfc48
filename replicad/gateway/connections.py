"""Accept HTTP connections, and limit their number, their memory and their time.

The gateway accepts sockets itself, so that a connection counts before its TLS handshake, and gets the current
certificate.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import math
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import cast

from aiohttp import StreamReader, web

from replicad.address import join_address
from replicad.errors import BadRequest, InternalError
from replicad.gateway.problems import RequestTimeout, problem
from replicad.gateway.settings import Network
from replicad.net.guard import host_of
from replicad.process.logger import get_logger

CONNECTIONS = 1000  # each has at most one call to a node, which allows 1024 calls on a connection
ADDRESS_CONNECTIONS = 250  # of one address that is not a trusted proxy
HEAD_TIMEOUT_S = 10.0  # for the TLS handshake, and for the head of a request
IDLE_TIMEOUT_S = 75.0  # between two requests: longer than the 60 s after which most proxies close their side
HEAD_BYTES = 32 << 10  # of an incomplete head; aiohttp alone would keep 1 MiB
MAX_PIPELINED = 16  # queued requests; aiohttp 3.8 has no limit
BUFFER_BYTES = 16 << 10  # aiohttp stops reading a body that has twice as many unread bytes
LEFT_S = 1.0  # for which a request goes on without its client: some send a post, and wait for no answer
ACCEPT_RETRY_S = 0.1
WATCH_S = 1.0  # between two checks of a connection's deadline; timers for each request would cost more

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
#: Gets a request and its client, named as gRPC names a peer.
Handler = Callable[[web.BaseRequest, str], Awaitable[web.StreamResponse]]

_log = get_logger("replicad.gateway")
_NO_LOG = logging.Logger("aiohttp", logging.CRITICAL)  # aiohttp would log malformed headers, with their tokens


def client_of(peer: Address, forwarded_for: Sequence[str], proxies: Sequence[Network]) -> Address:
    """Return the last address in X-Forwarded-For that a trusted proxy has added; ``peer`` if it is not one."""
    hops = ",".join(forwarded_for).split(",")
    with suppress(ValueError):
        while hops and any(peer in network for network in proxies):
            peer = _address(hops.pop().strip())
    return peer


def _address(text: str) -> Address:
    address = ipaddress.ip_address(text)
    return getattr(address, "ipv4_mapped", None) or address


def _peer_name(address: Address) -> str:
    return f"ipv{address.version}:{join_address(str(address), 0)}"


def while_connected(request: web.BaseRequest) -> AbstractAsyncContextManager[None]:
    """Return a context that ends with RequestTimeout, LEFT_S after the request's client has left."""
    return cast(_Connection, request.protocol).while_connected()


class Listener:
    """Accepts connections and closes those beyond the limits. Each counts until it is closed and its request ends."""

    def __init__(self, handler: Handler, *, tls: ssl.SSLContext | None, proxies: Sequence[Network]) -> None:
        self.tls = tls  # for new connections
        self._handler, self._proxies = handler, proxies
        self._server = web.Server(self._handle)
        self._open: dict[asyncio.Task[None], _Connection] = {}
        self._of_address: Counter[str] = Counter()

    async def run(self, server: socket.socket) -> None:
        """Accept connections until cancelled; then close ``server``."""
        with server:
            while True:
                try:
                    accepted, (host, *_) = await asyncio.get_running_loop().sock_accept(server)
                except OSError as exc:
                    _log.warning("no_file_descriptors", f"the gateway cannot accept a connection: {exc.strerror}")
                    await asyncio.sleep(ACCEPT_RETRY_S)
                else:
                    self._admit(accepted, _address(host))
                    await asyncio.sleep(0)  # a flood of connections must not starve the requests

    async def close(self, grace_s: float) -> None:
        """Close each connection when its request is answered. Waits at most ``grace_s``."""
        for connection in self._open.values():
            connection.finish()
        if self._open:
            await asyncio.wait(self._open, timeout=grace_s)

    def _admit(self, accepted: socket.socket, peer: Address) -> None:
        address, is_proxy = host_of(_peer_name(peer)), any(peer in network for network in self._proxies)
        if len(self._open) >= CONNECTIONS or (self._of_address[address] >= ADDRESS_CONNECTIONS and not is_proxy):
            accepted.close()
            _log.warning("gateway_full", f"a connection from {address} was closed: too many are open", peer=address)
            return

        def forget(task: asyncio.Task[None]) -> None:
            del self._open[task]
            self._of_address[address] -= 1
            if not self._of_address[address]:
                del self._of_address[address]

        connection = _Connection(self._server, peer)
        task = asyncio.create_task(connection.serve(accepted, self.tls))
        self._open[task] = connection
        self._of_address[address] += 1
        task.add_done_callback(forget)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        connection = cast(_Connection, request.protocol)
        hops = request.headers.getall("X-Forwarded-For", None)
        client = _peer_name(client_of(connection.peer, hops, self._proxies)) if hops else connection.peer_name
        connection.begin_request()
        try:
            return await self._handler(request, client)
        finally:
            connection.end_request()


class _Connection(web.RequestHandler):
    """An HTTP connection. While no request is handled, it has a deadline at which it is dropped."""

    def __init__(self, server: web.Server, peer: Address) -> None:
        loop = asyncio.get_running_loop()
        super().__init__(
            server, loop=loop, logger=_NO_LOG, access_log=_NO_LOG, read_bufsize=BUFFER_BYTES, auto_decompress=False
        )
        self.peer, self.peer_name = peer, _peer_name(peer)
        self._link: asyncio.Transport | None = None  # aiohttp forgets its transport before the last bytes are sent
        self._now, self._drop_at = loop.time, math.inf
        self._disconnected, self._handling = asyncio.Event(), False
        self._handled = asyncio.Event()
        self._finishing = False
        self._body: StreamReader | None = None  # of the newest request
        self._head_bytes = 0
        self._request_timeout: asyncio.Timeout | None = None

    async def serve(self, accepted: socket.socket, tls: ssl.SSLContext | None) -> None:
        """Return when the connection is closed, and its request has ended."""
        with suppress(OSError):  # the handshake has failed
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: self, accepted, ssl=tls, ssl_handshake_timeout=HEAD_TIMEOUT_S if tls else None
            )
            await self._disconnected.wait()
            if self._handling:
                await self._handled.wait()

    def begin_request(self) -> None:
        self._handling = True
        self._handled.clear()
        self._drop_at = math.inf

    def end_request(self) -> None:
        self._handling = False
        self._handled.set()
        self._drop_at = self._now() + IDLE_TIMEOUT_S
        if self._finishing:
            self.finish()

    @asynccontextmanager
    async def while_connected(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(None) as self._request_timeout:
                if self._disconnected.is_set():
                    self._end_request_soon()
                yield
        except TimeoutError as exc:
            raise RequestTimeout("the client has left") from exc
        finally:
            self._request_timeout = None

    def _end_request_soon(self) -> None:
        if self._request_timeout is not None and self._request_timeout.when() is None:
            self._request_timeout.reschedule(asyncio.get_running_loop().time() + LEFT_S)

    def finish(self) -> None:
        """Close the connection, after its current request."""
        self._finishing = True
        if self._link is not None and not self._handling:
            self._link.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._link = cast(asyncio.Transport, transport)
        self._drop_at = self._now() + HEAD_TIMEOUT_S
        self._watch()
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._link = None
        self._disconnected.set()
        self._end_request_soon()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        if data and (self._body is None or self._body.is_eof()):
            if not self._head_bytes and not self._handling:
                self._drop_at = self._now() + HEAD_TIMEOUT_S
            self._head_bytes += len(data)
        waiting = self._messages  # aiohttp has no public name for the requests that it has parsed
        before = len(waiting)
        super().data_received(data)
        if len(waiting) > before:
            self._body, self._head_bytes = waiting[-1][1], 0
        if self._head_bytes > HEAD_BYTES or len(waiting) > MAX_PIPELINED:
            self._drop()

    def handle_error(
        self, request: web.BaseRequest, status: int = 500, exc: BaseException | None = None, message: str | None = None
    ) -> web.StreamResponse:
        """Answer a request that aiohttp cannot parse. Its ``message`` may quote a token."""
        if status == BadRequest.code:
            response = problem(BadRequest("the request is not valid HTTP/1.1, or a line of its head is too long"))
        else:
            _log.error("call_failed", "the gateway could not answer a request", exc=exc)
            response = problem(InternalError("internal error of the gateway; see its log"))
        response.force_close()
        return response

    def _watch(self) -> None:
        if self._now() >= self._drop_at:
            self._drop()
        elif self._link is not None:
            asyncio.get_running_loop().call_later(WATCH_S, self._watch)

    def _drop(self) -> None:
        if self._link is not None:
            self._link.abort()
