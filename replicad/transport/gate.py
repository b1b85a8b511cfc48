"""Authentication, call limits and errors, for every call to this node.

Every method is served as a stream of requests, even if its client sends only one: gRPC would otherwise read a whole
request before we see the call, even from an unauthenticated caller. This way nothing is read before the caller is
known.
"""

from __future__ import annotations

import asyncio
import functools
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from contextlib import aclosing, contextmanager, suppress
from contextvars import ContextVar
from typing import Any, TypeVar

from grpc import aio

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.config.principals import Role
from replicad.core.shares import Shares
from replicad.errors import BadRequest, InternalError, ServiceError, TooLarge
from replicad.net.guard import AUTH_DELAY_S, AUTH_FAILURES, AUTH_WAITING, Guard, host_of
from replicad.net.listening import max_connections
from replicad.net.turns import Turns
from replicad.process.logger import Logger
from replicad.security.roles import ANONYMOUS, NODES, OPEN, WRITERS, Refused, Rule
from replicad.transport.access import Access, Caller, current_caller, peer_pem
from replicad.transport.limit_log import Limit, LimitLog
from replicad.transport.open_streams import OpenStream, OpenStreams
from replicad.transport.sockets import Callers
from replicad.wire.errors import STATUS_TRAILER, Failure, failure

Context = Any  # grpc.aio.ServicerContext; its type arguments add nothing here
UnaryMethod = Callable[[bytes, str], Coroutine[Any, Any, bytes]]
StreamingMethod = Callable[[Any, Context, str], AsyncGenerator[bytes, None]]
T = TypeVar("T")
ErrorEncoder = Callable[[ServiceError], Failure]

#: The metadata of the call that this task handles.
call_metadata: ContextVar[Any] = ContextVar("call_metadata")

CALLS = 1024  # open at a time on one connection
PENDING_CALLS = 16_384  # that gRPC has not given us yet; it cancels further ones, whoever calls
ADMIN_CALLS = 32  # of each admin, for status and commands, if the limits refuse them
QUERY_BYTES = 512 << 10  # of a request that is not a post, which its call keeps: the largest filter has 280 KiB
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

    The limits: CALLS calls at a time per connection; per principal ``limits.principal_calls`` calls and a share of the
    ``limits.connections`` connections with calls; and for each method that needs no authentication OPEN_CALLS calls, at
    most half of them from one address. An admin has ADMIN_CALLS more, beyond all these limits.
    """

    def __init__(
        self, live: LiveConfig, turns: Turns, *, log: Logger, admit: Callable[[Context], object] = lambda _: None
    ) -> None:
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
        self._connections = Shares()
        self._owners: dict[str, str] = {}  # by connection: the principal for which it counts
        self._exempt: Counter[Any] = Counter()  # calls of nodes, and ADMIN_CALLS, by connection
        self._of_admin: Counter[Any] = Counter()
        self._log = log
        self.limit_log = LimitLog(log)
        self.turns, turns.slowed = turns, self.limit_log.slowed

    @property
    def refused_logins(self) -> Counter[str]:
        """The failed authentications since the start, by reason."""
        return self._guard.refused

    @property
    def connections(self) -> int:
        """The number of clients' connections with open calls."""
        return len(self._calls)

    def callers(self) -> Callers:
        """Return what is known of the connections."""
        return Callers(busy=[*self._calls, *self._exempt], principals=self._guard.trusted)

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

        A 401 is the same whatever is wrong with a credential, and is delayed after repeated failures.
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
        self._guard.succeeded(peer, caller.principal.name)
        current_caller.set(caller)
        call_metadata.set(context.invocation_metadata() or ())
        return caller

    @contextmanager
    def _counted(self, context: Context, caller: Caller, rule: Rule, method: str) -> Iterator[None]:
        """Count the call while it is open. Raises RateLimited."""
        peer, name = context.peer(), caller.principal.name
        if rule == NODES:  # no limit: clients must not lock out the master
            with _held((self._exempt, peer)):
                yield
        elif rule is OPEN:
            self._check_open_calls(method, host_of(peer))
            with _held((self._open_calls, method), (self._open_calls, (method, host_of(peer)))):
                yield
        elif (reached := self._limit_reached(peer, name)) is None:
            if peer not in self._calls:
                self._owners[peer] = name
                self._connections.take(name)
            try:
                with _held((self._calls, peer), (self._of_principal, name)):
                    yield
            finally:
                if peer not in self._calls:
                    self._connections.give(self._owners.pop(peer))
        elif _is_admin_call(caller, rule) and self._of_admin[name] < ADMIN_CALLS:
            with _held((self._exempt, peer), (self._of_admin, name)):
                yield
        else:
            self.turns.of(name).refused()
            raise self.limit_log.refusal(*reached, principal=name)

    def _limit_reached(self, peer: str, principal: str) -> tuple[Limit, str] | None:
        """Return the limit that refuses a new call, and the error message."""
        limits, connections = self._live.config.limits, self._connections
        if self._calls[peer] >= CALLS:
            return "calls", f"this connection has {CALLS} open calls, the maximum"
        if self._of_principal[principal] >= limits.principal_calls:
            return "calls", f"{principal} has {limits.principal_calls} open calls (limits.principal_calls)"
        if peer not in self._calls and not connections.has_room(principal, limits.connections):
            return "connections", (
                f"{principal} has its share of the connections with open calls: {connections.of(principal)} of "
                f"{connections.total}, and limits.connections is {limits.connections}"
            )
        return None

    def _check_open_calls(self, method: str, address: str) -> None:
        if self._open_calls[method] >= OPEN_CALLS:
            text = f"this method has {OPEN_CALLS} open calls, the maximum"
        elif self._open_calls[method, address] * OPEN_SHARE >= OPEN_CALLS:
            text = f"this address has half of the {OPEN_CALLS} open calls that this method allows"
        else:
            return
        raise self.limit_log.refusal("calls", text, peer=address)

    def _in_turn(self, work: Coroutine[Any, Any, T], caller: Caller, rule: Rule) -> Awaitable[T]:
        """Return ``work``, limited to its principal's share of the processor. Posts take their turns by frame."""
        if rule is OPEN or rule in (NODES, WRITERS) or _is_admin_call(caller, rule):
            return work
        return self.turns.of(caller.principal.name).run(work)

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
                    request = await self._request(context, caller, rule)
                    return await self._in_turn(method(request, caller.principal.name), caller, rule)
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
                        responses = method(request, context, caller.principal.name)
                        await self._in_turn(self._answer(responses, context, stream), caller, rule)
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
        """Return the request of a unary call. Raises BadRequest or TooLarge.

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
        if len(data) > QUERY_BYTES and rule not in (NODES, WRITERS):
            text = f"the request has {len(data)} bytes, the limit is {QUERY_BYTES}; send a smaller one"
            name = "" if rule is OPEN else caller.principal.name
            self.limit_log.reached("size", text, principal=name, peer=host_of(context.peer()))
            raise TooLarge(text)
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


def _is_admin_call(caller: Caller, rule: tuple[Role, ...]) -> bool:
    return Role.ADMIN in rule and Role.ADMIN in caller.principal.roles


@contextmanager
def _held(*counts: tuple[Counter[Any], Any]) -> Iterator[None]:
    """Add one to each counter's key during the block."""
    for counter, key in counts:
        counter[key] += 1
    try:
        yield
    finally:
        for counter, key in counts:
            counter[key] -= 1
            if not counter[key]:
                del counter[key]  # the keys come from callers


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
        ("grpc.server.max_pending_requests", PENDING_CALLS),
        ("grpc.server.max_pending_requests_hard_limit", PENDING_CALLS),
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
