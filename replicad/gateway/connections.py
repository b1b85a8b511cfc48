"""Accept HTTP connections and enforce connection limits, memory limits and timeouts.

The gateway runs its own accept loop so that connections are counted before the TLS handshake and always use the current
certificate.

Between requests, a connection may be idle for ``idle_s``. Once the first byte arrives, the client has ``head_s`` to
send the request head (the request line and headers). While a request is being handled, the endpoint's timeouts apply
instead. The values are defined in tuning.py.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import math
import socket
import ssl
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, suppress
from typing import cast

from aiohttp import StreamReader, web

from replicad.address import join_address
from replicad.errors import BadRequest, InternalError
from replicad.gateway.problems import RequestTimeout, problem
from replicad.gateway.settings import Network
from replicad.gateway.tuning import BUFFER_BYTES, GatewayTuning
from replicad.limits.callers import entry_of
from replicad.limits.fair_scheduling import Pacer
from replicad.limits.shares import SHARE, Shares
from replicad.process.logger import get_logger
from replicad.security.guard import host_of

#: Maximum request line length. A 4,096-character query can expand to 48 KiB when percent-encoded.
LINE_BYTES = 52 << 10
FIELD_BYTES = 32 << 10  # for one header, which may be a signed token in base64, or a cookie that contains one
HEAD_BYTES = 64 << 10  # maximum size of an incomplete request head; aiohttp would buffer up to 1 MiB
MAX_PIPELINED = 16  # queued requests, each of which holds memory
DISCONNECT_GRACE_S = 1.0  # how long a request outlives its connection; some clients post without awaiting a response
#: For errors per token, and for unauthenticated requests per address. It is below what a node treats as a flood.
REJECTIONS_PER_S = 80
REJECTIONS_BURST = 400  # the web UI alone has 50 files
REJECTION_WAIT_S = 10.0  # a connection that would have to wait longer is closed after its response
SLOWED_S = 1.0  # longer delays are logged
ORDINARY_ERRORS = (404, 409, 410)  # results of valid requests
ACCEPT_RETRY_S = 0.1
WATCH_S = 1.0  # deadline polling interval; cheaper than a timer per request

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
#: Called with the request and the client address in gRPC peer format.
Handler = Callable[[web.BaseRequest, str], Awaitable[web.StreamResponse]]

_log = get_logger("replicad.gateway")
_NO_LOG = logging.Logger("aiohttp", logging.CRITICAL)  # aiohttp would log malformed headers, including tokens


def client_of(peer: Address, forwarded_for: Sequence[str], proxies: Sequence[Network]) -> Address:
    """Return the client address from X-Forwarded-For if ``peer`` is a trusted proxy, and ``peer`` otherwise."""
    hops = ",".join(forwarded_for).split(",")
    # Each proxy appends its client's address, so walk backward until an address is not a trusted proxy.
    with suppress(ValueError):  # stop at the first hop that is not a valid address
        while hops and any(peer in network for network in proxies):
            peer = _address(hops.pop().strip())
    return peer


def _address(text: str) -> Address:
    """Parse an IP address, converting the IPv4-mapped form that IPv6 sockets report (::ffff:a.b.c.d) to IPv4."""
    address = ipaddress.ip_address(text)
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
        return address.ipv4_mapped
    return address


def _peer_name(address: Address) -> str:
    """Format an IP address as the gRPC peer string that security/guard.py expects, using a placeholder port."""
    return f"ipv{address.version}:{join_address(str(address), 0)}"


def while_connected(request: web.BaseRequest) -> AbstractContextManager[None]:
    """Return a context manager that aborts its ``with`` block if the client disconnects.

    After the disconnect, the block has DISCONNECT_GRACE_S seconds to finish before RequestTimeout is raised.
    """
    return _WhileConnected(cast(_HttpConnection, request.protocol))


def set_sending(request: web.BaseRequest, is_sending: bool) -> None:
    """Start or stop the time that the client has to read a response or one chunk of a stream."""
    connection = cast(_HttpConnection, request.protocol)
    connection.abort_at = connection.now() + connection.tuning.send_s if is_sending else math.inf


def authenticated(request: web.BaseRequest, caller: str) -> None:
    """Record that a node has accepted the request's token, which protects its connection from eviction."""
    cast(_HttpConnection, request.protocol).authenticated(caller)


async def slow_down_flood(request: web.BaseRequest, response: web.StreamResponse) -> None:
    """Delay ``response`` if its client keeps sending unauthenticated or failing requests.

    The client is identified by its token, or else by its address. Only these responses wait, so the clients that share
    its address or its proxy's connection are not affected.
    """
    connection = cast(_HttpConnection, request.protocol)
    if connection.caller and (response.status < BadRequest.code or response.status in ORDINARY_ERRORS):
        return
    address = host_of(connection.client)
    started_at = time.monotonic()
    try:
        with _WhileConnected(connection):
            async with asyncio.timeout(REJECTION_WAIT_S):
                await connection.pacer.wait(connection.caller or address)
    except RequestTimeout:
        response.force_close()
    if time.monotonic() - started_at >= SLOWED_S:
        text = f"delaying responses to {address}: too many of its requests fail or are unauthenticated"
        _log.warning("limit_reached", text, reason="flood", peer=address)


class _WhileConnected:
    """Like ``asyncio.timeout``, but the time starts only when the client disconnects."""

    __slots__ = ("_connection", "_has_expired", "_task", "_timer")

    def __init__(self, connection: _HttpConnection) -> None:
        self._connection = connection
        self._task = cast(asyncio.Task[object], asyncio.current_task())
        self._timer: asyncio.TimerHandle | None = None
        self._has_expired = False

    def __enter__(self) -> None:
        self._connection.watcher = self
        if self._connection.disconnected.is_set():
            self.start()

    def start(self) -> None:
        """Start the grace period, unless it has already started."""
        self._timer = self._timer or asyncio.get_running_loop().call_later(DISCONNECT_GRACE_S, self._expire)

    def _expire(self) -> None:
        self._has_expired = True
        self._task.cancel()

    def __exit__(self, _kind: object, exc: BaseException | None, _trace: object) -> None:
        self._connection.watcher = None
        if self._timer is not None:
            self._timer.cancel()
        is_cause = self._has_expired and not self._task.uncancel() and isinstance(exc, asyncio.CancelledError)
        if is_cause or isinstance(exc, TimeoutError):
            raise RequestTimeout("the client disconnected") from exc


class _Owners:
    """Groups the connections by their latest valid token, or by address until they have presented one."""

    def __init__(self) -> None:
        self._owner_of: dict[_HttpConnection, str] = {}
        self._groups: dict[str, dict[_HttpConnection, None]] = {}  # each in order of last use
        self._strangers = Shares()  # unauthenticated connections, by address

    def __len__(self) -> int:
        return len(self._owner_of)

    def add(self, connection: _HttpConnection, caller: str = "") -> None:
        owner = entry_of(caller) or host_of(connection.peer_name)
        self._owner_of[connection] = owner
        self._groups.setdefault(owner, {})[connection] = None
        if not caller:
            self._strangers.acquire(owner)

    def authenticated(self, connection: _HttpConnection, caller: str) -> None:
        """Make a connection the most recently used one of this token, unless it has been evicted."""
        if self._owner_of.get(connection) == caller:
            group = self._groups[caller]
            group[connection] = group.pop(connection)
        elif self.remove(connection):
            self.add(connection, caller)

    def remove(self, connection: _HttpConnection) -> bool:
        """Remove a connection, and return whether it was present."""
        owner = self._owner_of.pop(connection, None)
        if owner is None:
            return False
        del self._groups[owner][connection]
        if not self._groups[owner]:
            del self._groups[owner]
        if self._strangers.of(owner):
            self._strangers.release(owner)
        return True

    def next_to_evict(self) -> _HttpConnection:
        """Return the oldest connection, idle if possible, of the address or token that has the most.

        Unauthenticated connections go first, but keep a quarter of the capacity, because every client starts as one.
        """
        strangers_first = self._strangers.total > (1 - SHARE) * len(self)
        groups = [group for owner, group in self._groups.items() if bool(self._strangers.of(owner)) == strangers_first]
        largest_size = max(map(len, groups))
        tied = [group for group in groups if len(group) == largest_size]
        idle = (connection for group in tied for connection in group if not connection.is_busy)
        return next(idle, next(iter(tied[0])))


class Listener:
    """Accepts connections and enforces the connection limits.

    A connection counts toward the limits until it is evicted, or is closed and its last request has finished.
    """

    def __init__(
        self, handler: Handler, tuning: GatewayTuning, *, tls: ssl.SSLContext | None, proxies: Sequence[Network]
    ) -> None:
        self.tls = tls  # for new connections
        self._handler = handler
        self._tuning = tuning
        self._proxies = proxies
        self._server = web.Server(self._handle)
        self._open: dict[asyncio.Task[None], _HttpConnection] = {}
        self._owners = _Owners()
        self._pacer = Pacer(per_s=REJECTIONS_PER_S, burst=REJECTIONS_BURST)

    async def run(self, server: socket.socket) -> None:
        """Accept connections until canceled, then close ``server``."""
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
        """Close each connection once its current request completes, waiting at most ``grace_s``."""
        for connection in self._open.values():
            connection.finish()
        if self._open:
            await asyncio.wait(self._open, timeout=grace_s)

    def _admit(self, accepted: socket.socket, peer: Address) -> None:
        """Start a task to serve a new connection, evicting another connection if the gateway is full."""
        if len(self._owners) >= self._tuning.connections:
            evicted = self._owners.next_to_evict()
            self._owners.remove(evicted)
            evicted.evict()
            address = host_of(evicted.peer_name)
            _log.warning("gateway_full", f"closed a connection from {address}: too many are open", peer=address)

        def forget(task: asyncio.Task[None]) -> None:
            self._owners.remove(self._open.pop(task))

        connection = _HttpConnection(self._server, peer, self._tuning, owners=self._owners, pacer=self._pacer)
        task = asyncio.create_task(connection.serve(accepted, self.tls))
        self._open[task] = connection
        self._owners.add(connection)
        task.add_done_callback(forget)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Dispatch a request, resolving the original client address if it came through a trusted proxy."""
        connection = cast(_HttpConnection, request.protocol)
        hops = request.headers.getall("X-Forwarded-For", None)
        client = _peer_name(client_of(connection.peer, hops, self._proxies)) if hops else connection.peer_name
        connection.begin_request(client)
        try:
            return await self._handler(request, client)
        finally:
            connection.end_request()


class _HttpConnection(web.RequestHandler):
    """An HTTP connection that is aborted if the next request does not arrive in time."""

    def __init__(
        self, server: web.Server, peer: Address, tuning: GatewayTuning, *, owners: _Owners, pacer: Pacer
    ) -> None:
        loop = asyncio.get_running_loop()
        super().__init__(
            server,
            loop=loop,
            logger=_NO_LOG,
            access_log=None,  # type: ignore[arg-type]  # aiohttp's documented way to disable it
            read_bufsize=BUFFER_BYTES,
            auto_decompress=False,
            max_line_size=LINE_BYTES,
            max_field_size=FIELD_BYTES,
        )
        self.tuning = tuning
        self.pacer = pacer
        self._owners = owners
        self._handshake: asyncio.Task[None] | None = None
        self.peer = peer
        self.peer_name = _peer_name(peer)
        # aiohttp clears its own transport reference before the last bytes are sent.
        self._open_transport: asyncio.Transport | None = None
        self.disconnected = asyncio.Event()
        self._finishing = False  # the gateway is stopping: close after the current request

        # State for awaiting the next request.
        self.now = loop.time
        self.abort_at = math.inf  # in event loop time; infinite while a request is not being received or answered
        self._body: StreamReader | None = None  # latest request body; any bytes after it belong to the next head
        self._head_bytes = 0  # bytes received so far for an incomplete head

        # State of the current request.
        self.client = self.peer_name  # differs behind a trusted proxy
        self.caller = ""  # set once its token has been verified; see Logins.caller_of
        self._handling = False
        self._handled = asyncio.Event()
        self.watcher: _WhileConnected | None = None

    async def serve(self, accepted: socket.socket, tls: ssl.SSLContext | None) -> None:
        """Serve the connection until it is closed and its last request has finished."""
        self._handshake = asyncio.current_task()
        with suppress(OSError):  # TLS handshake failure
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: self, accepted, ssl=tls, ssl_handshake_timeout=self.tuning.head_s if tls else None
            )
            self._handshake = None
            await self.disconnected.wait()
            if self._handling:
                await self._handled.wait()

    def authenticated(self, caller: str) -> None:
        self.caller = caller
        self._owners.authenticated(self, caller)

    @property
    def is_busy(self) -> bool:
        """Whether a request with a valid token is in progress."""
        return self._handling and bool(self.caller)

    def evict(self) -> None:
        """Close the connection immediately, even during its TLS handshake."""
        if self._handshake is not None:
            self._handshake.cancel()
        self._abort()

    def begin_request(self, client: str) -> None:
        """Suspend the connection's idle timeout while a request is being handled."""
        self.client = client
        self.caller = ""
        self._handling = True
        self._handled.clear()
        self.abort_at = math.inf

    def end_request(self) -> None:
        """Start the idle timeout, or close the connection if the gateway is stopping."""
        self._handling = False
        self._handled.set()
        self.abort_at = self.now() + self.tuning.idle_s
        if self._finishing:
            self.finish()

    def finish(self) -> None:
        """Close the connection once its current request completes."""
        self._finishing = True
        if self._open_transport is not None and not self._handling:
            self._open_transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._open_transport = cast(asyncio.Transport, transport)
        self.abort_at = self.now() + self.tuning.head_s
        self._check_deadline()
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._open_transport = None
        self.disconnected.set()
        if self.watcher is not None:
            self.watcher.start()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Pass received data to aiohttp.

        Abort the connection if the request head is too large or too many requests are pipelined.
        """
        is_in_head = self._body is None or self._body.is_eof()
        if data and is_in_head:
            if not self._head_bytes and not self._handling:  # first bytes after an idle period
                self.abort_at = self.now() + self.tuning.head_s
            self._head_bytes += len(data)
        # This is aiohttp's private queue of parsed requests. The public hooks (the handler and the request factory)
        # only see a request once all earlier ones have completed, so they can neither count queued requests nor
        # distinguish a body from an unbounded head. See tests/integration/gateway/test_gateway_limits.py.
        queued = self._messages
        queued_before = len(queued)
        super().data_received(data)
        if len(queued) > queued_before:  # a head is complete
            _head, body = queued[-1]
            self._body = body
            self._head_bytes = 0
        if self._head_bytes > HEAD_BYTES or len(queued) > MAX_PIPELINED:
            self._abort()

    def handle_error(
        self, request: web.BaseRequest, status: int = 500, exc: BaseException | None = None, message: str | None = None
    ) -> web.StreamResponse:
        """Respond to a request that aiohttp cannot parse. ``message`` is ignored because it may contain a token."""
        if status == BadRequest.code:
            remedy = f"keep the URL below {LINE_BYTES >> 10} KiB and each header below {FIELD_BYTES >> 10} KiB"
            text = f"the request is not valid HTTP/1.1, or its URL or a header is too long; {remedy}"
            response = problem(BadRequest(text))
        else:
            _log.error("call_failed", "the gateway failed to handle a request", exc=exc)
            response = problem(InternalError("internal error; see the gateway's log"))
        response.force_close()
        return response

    def _check_deadline(self) -> None:
        """Abort the connection if its deadline has passed; otherwise check again later."""
        if self.now() >= self.abort_at:
            self._abort()
        elif self._open_transport is not None:
            asyncio.get_running_loop().call_later(WATCH_S, self._check_deadline)

    def _abort(self) -> None:
        if self._open_transport is not None:
            self._open_transport.abort()
