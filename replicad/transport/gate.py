"""The gate that every call to this node passes.

For each call, the gate

1. authenticates the caller, and checks its roles (:mod:`~replicad.transport.access`),
2. counts the call against the limits (:mod:`~replicad.transport.call_limits`),
3. reads the request,
4. runs the handler within the principal's share of the processor,
5. turns an error into a status that clients can parse, and
6. reports reads and refusals to the audit (:mod:`~replicad.transport.trace`).

Every method is registered with gRPC as a stream of requests, even if its client sends only one. gRPC would otherwise
read a whole request before we see the call, even from an unauthenticated caller.

A *principal* is a caller with a name and roles. A method is *public* if it belongs to the documented API, and not to
that of replicad's own clients and nodes.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import aclosing, closing, suppress
from typing import Any, TypeVar

from replicad.config.live import LiveConfig
from replicad.config.role import Role
from replicad.errors import BadRequest, Forbidden, InternalError, ServiceError, TooLarge
from replicad.net.fair_scheduling import FairScheduler
from replicad.net.guard import Guard, host_of
from replicad.net.quota import Quota
from replicad.process.logger import Logger
from replicad.security.roles import ANONYMOUS, NODES, LoginRejected, authorize, outside_of_streams
from replicad.transport.access import Access, Caller, Context, peer_pem
from replicad.transport.call import Call, StreamHandler, UnaryHandler
from replicad.transport.call_limits import CallLimits, is_admin_call
from replicad.transport.limit_log import LimitLog
from replicad.transport.open_streams import OpenStream, OpenStreams
from replicad.transport.sockets import Callers
from replicad.transport.tls import NodeTls
from replicad.transport.trace import Trace, Traces
from replicad.wire.errors import (
    STATUS_TRAILER,
    CallFailure,
    failure,
    interrupted_posts_failure,
    post_failure,
    query_failure,
)
from replicad.wire.rpcs import FOR_LIMITED, Rpc, Shape

T = TypeVar("T")

#: The largest request that is not a post. A call keeps its request in memory; the largest filter has 280 KiB.
QUERY_BYTES = 512 << 10
#: Records that were read for one principal and are not sent yet, as stored. In memory they take four times as much.
PRINCIPAL_READ_BYTES = 64 << 20
ANONYMOUS_REQUEST_S = 2.0  # for the request of a call without a token: it is small, and few such calls may be open
SEND_ERROR_S = 1.0  # for a client that reads nothing to receive an error; then its call is dropped


class Gate:
    """Wraps handlers, so that they run only for accepted calls."""

    def __init__(self, live: LiveConfig, turns: FairScheduler, *, tls: NodeTls | None, logger: Logger) -> None:
        self._live = live
        self._turns = turns
        self._tls = tls
        self._logger = logger
        self.access = Access(live)
        self.traces = Traces(live)
        self.limit_log = LimitLog(logger)
        self.limits = CallLimits(live, turns, self.limit_log)
        self._read_quota = Quota(PRINCIPAL_READ_BYTES)
        tuning = live.tuning
        self._guard = Guard(
            free=tuning.auth_failures,
            waiting=tuning.auth_waiting,
            first_s=tuning.auth_first_delay_s,
            longest_s=tuning.auth_delay_s,
            log=logger,
        )
        self.open_streams = OpenStreams(self.access.recheck, stalled_s=tuning.stalled_client_s)
        #: Called in the task of a unary post before its request is read, so that a batch can wait for the message.
        self.on_post_arriving: Callable[[], None] = lambda: None

        live.on_replaced(self.open_streams.check)  # a reload may have revoked a token
        turns.on_long_wait = self.limit_log.report_slowdown

    @property
    def refused_logins(self) -> Counter[str]:
        """The failed authentications since the start, by reason."""
        return self._guard.refused

    def callers(self) -> Callers:
        """Return which connections have calls, and whose they are."""
        return Callers(busy=self.limits.busy_peers(), principals=self._guard.trusted)

    async def authenticate(self, context: Context, roles: tuple[Role, ...], *, method: str) -> Caller:
        """Return the caller if it has one of the roles. ``method`` is for the audit. Raises ServiceError.

        The guard slows down guessing: it delays the answers to an address that has failed repeatedly, and refuses the
        address while too many such answers wait.
        """
        peer = context.peer()
        # A certificate cannot be guessed, and failures of other callers at a node's address must not lock out the node.
        # So the guard is asked about such a call only if the certificate is refused.
        shows_node_certificate = roles == NODES and bool(peer_pem(context.auth_context()))
        if not shows_node_certificate:
            self._guard.check(peer)
        try:
            caller = self.access.identify(context, roles)
            self._authorize(caller, context, roles, method=method)
        except LoginRejected as refusal:
            if shows_node_certificate:
                self._guard.check(peer)
            await self._guard.failed(peer, refusal)
            raise
        self._guard.succeeded(peer, caller.principal.name)
        return caller

    def _authorize(self, caller: Caller, context: Context, roles: tuple[Role, ...], *, method: str) -> None:
        """Raise LoginRejected if the caller has expired. Report and raise Forbidden if it has none of the roles."""
        try:
            authorize(caller.principal, roles, now_s=time.time(), secure=caller.secure)
        except Forbidden as refusal:
            Trace(self.traces, caller, context, method=method, is_read=False).ended(refusal)
            raise

    def unary(self, rpc: Rpc[Any, Any], handler: UnaryHandler) -> Callable[[Any, Context], Awaitable[bytes | None]]:
        """Return the function that gRPC calls for a method with one response."""

        async def serve(_requests: object, context: Context) -> bytes | None:
            try:
                call = await self._accept(rpc, context)
                with call.trace, self.limits.counting(call), closing(call):
                    if rpc.is_post:
                        self.on_post_arriving()
                    call.request = await self._read_request(call)
                    return await self._in_turn(handler(call), call)
            except Exception as error:
                await _abort(context, self._failure(rpc, error))
            return None

        return serve

    def streaming(self, rpc: Rpc[Any, Any], handler: StreamHandler) -> Callable[[Any, Context], Awaitable[None]]:
        """Return the function that gRPC calls for a method with a stream of responses."""

        async def serve(_requests: object, context: Context) -> None:
            stream = None
            try:
                call = await self._accept(rpc, context)
                with call.trace, self.limits.counting(call), closing(call):
                    if rpc.shape is not Shape.BIDIRECTIONAL:
                        call.request = await self._read_request(call)
                    with self.open_streams.watching(call) as stream:
                        await self._in_turn(_send_all(handler(call), stream), call)
            except asyncio.CancelledError:
                if stream is None or stream.fault is None:  # the client has left, or the node stops
                    raise
                await self._interrupt(stream, stream.fault)
            except Exception as error:
                await _abort(context, self._failure(rpc, error))

        return serve

    async def _accept(self, rpc: Rpc[Any, Any], context: Context) -> Call:
        """Return the call, without its request yet, if its caller may make it. Raises ServiceError."""
        if rpc.needs_no_token:
            caller = Caller(ANONYMOUS, secure=False, certificate=b"")
        else:
            if self._tls is not None:
                self._tls.admit(context)
            caller = await self.authenticate(context, rpc.roles, method=rpc.name)
        call = Call(rpc, caller, context, access=self.access, quota=self._read_quota, traces=self.traces)
        if caller.principal.streams.is_limited and rpc not in FOR_LIMITED:
            why = "this call needs all records; use a token without streams"
            refusal = outside_of_streams(caller.principal, why)
            call.trace.ended(refusal)
            raise refusal
        return call

    async def _read_request(self, call: Call) -> bytes:
        """Return the only request of a call. Raises ServiceError."""
        rpc = call.rpc
        wait_s = ANONYMOUS_REQUEST_S if rpc.needs_no_token else self._live.tuning.request_s
        try:
            async with asyncio.timeout(wait_s):
                request = await call.read()
        except TimeoutError as exc:
            raise BadRequest(f"no request arrived within {wait_s:g} s") from exc
        if request is None:
            raise BadRequest("the call ended without a request")

        if len(request) > QUERY_BYTES and not (rpc.is_post or rpc.is_for_nodes):
            text = f"the request has {len(request)} bytes, the limit is {QUERY_BYTES}; send a smaller one"
            name = "" if rpc.needs_no_token else call.principal.name
            self.limit_log.reached("size", text, principal=name, peer=host_of(call.context.peer()))
            raise TooLarge(text)

        # The request may have come late, after the caller's token or its CA was removed.
        if not rpc.needs_no_token:
            self.access.recheck(call.caller, rpc.roles)
        if call.caller.certificate and self._tls is not None:
            self._tls.admit(call.context)
        return request

    def _in_turn(self, work: Coroutine[Any, Any, T], call: Call) -> Awaitable[T]:
        """Return ``work``, limited to its principal's share of the processor."""
        if call.rpc.is_post:  # its handler takes a turn for each frame
            return work
        # These must get through on a busy node.
        if call.rpc.needs_no_token or call.rpc.is_for_nodes or is_admin_call(call):
            return work
        return self._turns.of(call.principal.name).run(work)

    async def _interrupt(self, stream: OpenStream, fault: ServiceError) -> None:
        """Send the error for which this node has cancelled a stream's task, and end the task.

        open_streams.py cancels it, for example if the caller's token was revoked, or the client has stopped reading.
        """
        if (task := asyncio.current_task()) is not None:
            task.uncancel()  # otherwise the timeout below would take the handled cancellation for a new one
        call = stream.call
        call.trace.ended(fault)
        name = call.principal.name
        text = f"a stream of {name} was ended: {fault.message}"
        if stream.is_stalled:
            self._logger.warning("stalled", text, peer=call.context.peer(), principal=name)
        else:
            self._logger.warning("call_ended", text, peer=call.context.peer(), principal=name)

        if call.rpc.is_public and call.rpc.is_post:
            ending = interrupted_posts_failure(fault)
        else:
            ending = self._failure(call.rpc, fault)
        with suppress(TimeoutError):
            async with asyncio.timeout(SEND_ERROR_S):
                await _abort(call.context, ending)
        raise asyncio.CancelledError

    def _failure(self, rpc: Rpc[Any, Any], error: Exception) -> CallFailure:
        """Return the status with which a call ends after this error."""
        if not isinstance(error, ServiceError):  # a bug: its text is for the log, not for the caller
            self._logger.error("call_failed", f"{type(error).__name__} while handling a call", exc=error)
            error = InternalError("internal error of the node; see its log")
        if not rpc.is_public:
            return failure(error)
        return post_failure(error) if rpc.is_post else query_failure(error)


async def _send_all(responses: AsyncGenerator[bytes, None], stream: OpenStream) -> None:
    """Send a handler's responses. ``stream`` shows meanwhile since when the client has not taken one."""
    loop = asyncio.get_running_loop()
    async with aclosing(responses):
        async for response in responses:
            stream.call.trace.count()  # a tail can stay open for days
            stream.writing_since = loop.time()
            try:
                await stream.call.context.write(response)
            except Exception as error:
                if means_client_left(error):
                    return
                raise
            stream.writing_since = None
            del response  # free the memory: the next response may come much later


async def _abort(context: Context, ending: CallFailure) -> None:
    """End the call with this status. The trailer has the error in a form that programs can read."""
    context.set_trailing_metadata(((STATUS_TRAILER, ending.trailer),))
    await context.abort(ending.code, ending.text)


def means_client_left(error: BaseException | None) -> bool:
    """Return whether this is gRPC's error for a response to a client that has left. It has no public class."""
    return type(error).__name__ == "ExecuteBatchError"
