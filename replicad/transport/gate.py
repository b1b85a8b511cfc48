"""Authentication, call limits and errors, for every call to this node.

Every method is served as a stream of requests, even if its client sends only one: gRPC would otherwise read a whole
request before we see the call, even from an unauthenticated caller. This way nothing is read before the caller is
known.
"""

from __future__ import annotations

import asyncio
import functools
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from grpc import aio

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.config.principals import Role
from replicad.errors import BadRequest, InternalError, RateLimited, ServiceError
from replicad.net.guard import AUTH_DELAY_S, AUTH_FAILURES, AUTH_WAITING, Guard, host_of
from replicad.net.listening import max_connections
from replicad.process.logger import Logger
from replicad.security.roles import ANONYMOUS, NODES, OPEN, Refused, Rule
from replicad.transport.access import Access, Caller, peer_pem
from replicad.transport.open_streams import OpenStream, OpenStreams
from replicad.wire.errors import STATUS_TRAILER, Failure, failure

Context = Any  # grpc.aio.ServicerContext; its type arguments add nothing here
UnaryMethod = Callable[[bytes, str], Awaitable[bytes]]
StreamingMethod = Callable[[Any, Context, str], AsyncGenerator[bytes, None]]
ErrorEncoder = Callable[[ServiceError], Failure]

#: The metadata of the call that this task handles.
call_metadata: ContextVar[Any] = ContextVar("call_metadata")

CALLS = 1024  # open at a time on one connection
OPEN_CALLS = 16  # of each method without a token: each may need memory for one largest message, 11 MiB by default
METADATA_BYTES = 16 << 10  # of a call: a token of at most 4096 characters, and the metadata of proxies and tracing
REQUEST_S = 20.0  # for the request of a call to arrive: the largest payload of 64 MiB at 30 Mbit/s
HANDSHAKE_S = 10.0  # for a new connection, including TLS: some round trips on a bad link
KEEPALIVE_S = 20.0  # an idle connection gets a ping after this time, so a failed client is detected in half a minute
KEEPALIVE_ANSWER_S = 10.0  # the connection is closed if the ping has no answer by then
PING_INTERVAL_S = 5.0  # pings of a client that come faster count as strikes; nodes and clients ping every 10 s
PING_STRIKES = 5  # the connection is closed after one more
SEND_ERROR_S = 1.0  # for a client that reads nothing to receive an error; then its call is dropped
OPEN_REQUEST_S = 2.0  # the request of an unauthenticated caller is small, and such calls are few
OPEN_SHARE = 2  # one address gets at most half of the unauthenticated calls, so that health checks from others succeed


class Gate:
    """Accepts or refuses calls.

    The limits: CALLS calls at a time per connection, ``limits.connections`` connections with calls,
    ``limits.principal_calls`` calls per principal; and for each method that needs no authentication OPEN_CALLS calls,
    at most half of them from one address.
    """

    def __init__(self, live: LiveConfig, *, log: Logger, admit: Callable[[Context], object] = lambda _: None) -> None:
        """``admit`` checks a call's connection before anything else, and raises Unauthorized."""
        self._live = live
        self._admit = admit
        self.access = Access(live)
        self._guard = Guard(free=AUTH_FAILURES, waiting=AUTH_WAITING, longest_s=AUTH_DELAY_S, log=log)
        self._open_streams = OpenStreams(self.access.recheck)
        live.on_replaced(self._open_streams.check)
        self._calls: Counter[Any] = Counter()  # by connection
        self._of_principal: Counter[Any] = Counter()
        self._open_calls: Counter[Any] = Counter()  # by method, and by method and address
        self._log = log

    @property
    def refused_logins(self) -> Counter[str]:
        """The failed authentications since the start, by reason."""
        return self._guard.refused

    @property
    def connections(self) -> int:
        """The number of clients' connections with open calls."""
        return len(self._calls)

    def end_untrusted(self, trusts: Callable[[bytes], bool]) -> None:
        """End the streams on connections whose certificate is no longer trusted."""
        self._open_streams.end_untrusted(trusts)

    # --- authentication and limits -----------------------------------------------------------------------------

    async def _caller(self, context: Context, rule: Rule) -> Caller:
        """Return the caller. Raises ServiceError."""
        if rule is OPEN:
            return Caller(ANONYMOUS, secure=False, certificate=b"")
        self._admit(context)
        return await self.authenticate(context, rule)

    async def authenticate(self, context: Context, rule: tuple[Role, ...]) -> Caller:
        """Return the caller if it has one of the roles in ``rule``. Raises ServiceError.

        A 401 is the same whatever is wrong, and is delayed after repeated failures.
        """
        peer = context.peer()
        # A certificate cannot be guessed: failures of other callers at a node's address must not lock out the node.
        by_certificate = rule == NODES and bool(peer_pem(context.auth_context()))
        if not by_certificate:
            self._guard.check(peer)
        try:
            caller = self.access.caller(context, rule)
        except Refused as exc:
            if by_certificate:
                self._guard.check(peer)
            await self._guard.failed(peer, exc)
            raise
        self._guard.succeeded(peer)
        call_metadata.set(context.invocation_metadata() or ())
        return caller

    @contextmanager
    def _counted(self, context: Context, caller: Caller, rule: Rule, method: str) -> Iterator[None]:
        """Count the call while it is open. Raises RateLimited.

        Nodes are not counted: clients must not lock out the master.
        """
        if rule == NODES:
            yield
            return
        peer, name = context.peer(), caller.principal.name
        counts: tuple[tuple[Counter[Any], Any], ...]
        if rule is OPEN:
            self._check_open_calls(method, host_of(peer))
            counts = ((self._open_calls, method), (self._open_calls, (method, host_of(peer))))
        else:
            self._check_calls(peer, name)
            counts = ((self._calls, peer), (self._of_principal, name))
        for counter, key in counts:
            counter[key] += 1
        try:
            yield
        finally:
            for counter, key in counts:
                counter[key] -= 1
                if not counter[key]:
                    del counter[key]  # the keys come from unauthenticated callers

    def _check_calls(self, peer: str, principal: str) -> None:
        limits = self._live.config.limits
        if self._calls[peer] >= CALLS:
            raise RateLimited(f"this connection has {CALLS} open calls, the maximum", retry_after_s=1)
        if self._of_principal[principal] >= limits.principal_calls:
            text = f"{principal} has {limits.principal_calls} open calls (limits.principal_calls)"
            raise RateLimited(text, retry_after_s=1)
        if not self._calls[peer] and len(self._calls) >= limits.connections:
            text = f"{limits.connections} connections have open calls (limits.connections)"
            raise RateLimited(text, retry_after_s=1)

    def _check_open_calls(self, method: str, address: str) -> None:
        if self._open_calls[method] >= OPEN_CALLS:
            raise RateLimited(f"this method has {OPEN_CALLS} open calls, the maximum", retry_after_s=1)
        if self._open_calls[method, address] * OPEN_SHARE >= OPEN_CALLS:
            text = f"this address has half of the {OPEN_CALLS} open calls that this method allows"
            raise RateLimited(text, retry_after_s=1)

    # --- handlers ---------------------------------------------------------------------------------------------

    def unary(
        self,
        method: UnaryMethod,
        rule: Rule,
        *,
        failed: ErrorEncoder = failure,
        began: Callable[[], None] | None = None,
    ) -> Callable[[Any, Context], Awaitable[bytes | None]]:
        """Return the handler of a method with one request and one response.

        ``method(request, author)`` is only awaited for callers that ``rule`` accepts. ``began`` is called for them
        before their request is read.
        """

        @functools.wraps(method)
        async def handler(requests: object, context: Context) -> bytes | None:
            del requests
            try:
                caller = await self._caller(context, rule)
                with self._counted(context, caller, rule, method.__qualname__):
                    if began is not None:
                        began()
                    return await method(await self._request(context, caller, rule), caller.principal.name)
            except Exception as exc:  # the text of an unexpected error is for the log, not for the caller
                await self.fail(context, exc, failed)
            return None

        return handler

    def streaming(
        self,
        method: StreamingMethod,
        rule: Rule,
        *,
        many: bool = False,
        failed: ErrorEncoder = failure,
        interrupted: ErrorEncoder | None = None,
    ) -> Callable[[Any, Context], Awaitable[None]]:
        """Return the handler of a method that responds with a stream.

        ``method(request, context, author)`` only runs for callers that ``rule`` accepts. With ``many`` the client sends
        many requests, and ``method`` gets the stream of them. ``failed`` encodes errors; ``interrupted`` does so
        instead if the node cancels ``method``, for example because the token has expired.
        """

        @functools.wraps(method)
        async def handler(requests: Any, context: Context) -> None:
            stream = None
            try:
                caller = await self._caller(context, rule)
                with self._counted(context, caller, rule, method.__qualname__):
                    request = requests if many else await self._request(context, caller, rule)
                    stream = OpenStream(caller, rule or ())
                    if rule is not OPEN:
                        self._open_streams.add(stream)
                    try:
                        await self._answer(method(request, context, caller.principal.name), context, stream)
                    finally:
                        self._open_streams.discard(stream)
            except asyncio.CancelledError:
                if stream is None or stream.fault is None:
                    raise
                await self._end(context, stream, stream.fault, interrupted or failed)
            except Exception as exc:
                await self.fail(context, exc, failed)

        return handler

    async def _answer(self, responses: AsyncGenerator[bytes, None], context: Context, stream: OpenStream) -> None:
        now = asyncio.get_running_loop().time
        async with aclosing(responses):
            async for response in responses:
                stream.writing_since = now()
                try:
                    await context.write(response)
                except Exception as exc:
                    if type(exc).__name__ != "ExecuteBatchError":  # gRPC has no public name for it
                        raise
                    return  # the client is gone
                stream.writing_since = 0.0
                del response  # free the memory: the next response may come much later

    async def _request(self, context: Context, caller: Caller, rule: Rule) -> bytes:
        """Return the request of a unary call. Raises BadRequest.

        The request may come late, so the caller's rights are checked again afterwards.
        """
        wait_s = OPEN_REQUEST_S if rule is OPEN else REQUEST_S
        try:
            async with asyncio.timeout(wait_s):
                data = await context.read()
        except TimeoutError as exc:
            raise BadRequest(f"no request arrived within {wait_s:g} s") from exc
        if data is aio.EOF:
            raise BadRequest("the call ended without a request")
        if rule is not OPEN:
            self.access.recheck(caller, rule)
            if caller.certificate:
                self._admit(context)
        return bytes(data)

    async def _end(self, context: Context, stream: OpenStream, fault: ServiceError, failed: ErrorEncoder) -> None:
        """End a stream from our side. If the client does not read the error within SEND_ERROR_S, drop the call."""
        if (task := asyncio.current_task()) is not None:
            task.uncancel()
        name = stream.caller.principal.name
        text, peer = f"a stream of {name} was ended: {fault.message}", context.peer()
        if stream.stalled:
            self._log.warning("stalled", text, peer=peer, principal=name)
        else:
            self._log.warning("call_ended", text, peer=peer, principal=name)
        with suppress(TimeoutError):
            async with asyncio.timeout(SEND_ERROR_S):
                await self.fail(context, fault, failed)
        raise asyncio.CancelledError

    async def fail(self, context: Context, exc: BaseException, failed: ErrorEncoder) -> None:
        """End the call with an error that clients can parse. Log an unexpected error, and send InternalError for it."""
        if not isinstance(exc, ServiceError):
            self._log.error("call_failed", f"{type(exc).__name__} while handling a call", exc=exc)
            exc = InternalError("internal error of the node; see its log")
        code, text, trailer = failed(exc)
        context.set_trailing_metadata(((STATUS_TRAILER, trailer),))
        await context.abort(code, text)


def options(config: Config, *, message_bytes: int) -> list[tuple[str, Any]]:
    """Return the channel arguments of the server: https://grpc.github.io/grpc/core/group__grpc__arg__keys.html.

    A release of gRPC ignores arguments that it does not know.
    """
    limits, timeouts = config.limits, config.timeouts
    return [
        ("grpc.max_receive_message_length", message_bytes),
        ("grpc.max_send_message_length", -1),
        # No compression: gRPC 1.51 inflates a message before it checks its size, so 1 MB can cost 1 GB.
        ("grpc.compression_enabled_algorithms_bitset", 1),
        ("grpc.max_concurrent_streams", CALLS),
        ("grpc.max_allowed_incoming_connections", max_connections(limits.sockets)),
        ("grpc.max_metadata_size", METADATA_BYTES),
        ("grpc.absolute_max_metadata_size", METADATA_BYTES),
        ("grpc.server_handshake_timeout_ms", int(HANDSHAKE_S * 1000)),
        ("grpc.max_connection_idle_ms", int(timeouts.idle_connection_s * 1000)),
        ("grpc.so_reuseport", 0),  # a second daemon on the port must fail
        ("grpc.keepalive_time_ms", int(KEEPALIVE_S * 1000)),
        ("grpc.keepalive_timeout_ms", int(KEEPALIVE_ANSWER_S * 1000)),
        ("grpc.http2.min_ping_interval_without_data_ms", int(PING_INTERVAL_S * 1000)),
        ("grpc.http2.max_ping_strikes", PING_STRIKES),
    ]
