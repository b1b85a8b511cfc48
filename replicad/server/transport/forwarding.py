"""Forward public API requests from a worker to the master, using the caller's token (docs/internals/adr/0032).

This lets clients connect to any node without knowing which one is the master.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import cast

import grpc
from grpc import aio

from replicad.config.live import LiveConfig
from replicad.config.model import NodeEntry
from replicad.core.worker import Worker
from replicad.errors import ErrorVariant, NotMaster, OutcomeUnknown, ServiceError, Unavailable
from replicad.limits.callers import entry_of
from replicad.net.calls import is_cancelled, next_message
from replicad.net.dial import plain
from replicad.server.node.runtime import Runtime
from replicad.server.transport.addresses import node_named
from replicad.server.transport.call import Call, StreamHandler, UnaryHandler
from replicad.server.transport.peers.calls import connected
from replicad.server.transport.tls import NodeTls
from replicad.wire.errors import error_of_call
from replicad.wire.rpcs import Shape

FORWARDED = "replicad-forwarded-by"  # metadata key for the forwarding worker's name
ACCEPTED = ("replicad-accepted", "yes")  # initial metadata sent when the master accepts a PostStream
POLL_S = 0.25  # connection check interval; also the grace period for a former master's final responses
IDLE_S = 60.0  # idle connection timeout
RETRY_S = 0.1  # suggested retry delay during a master change

Metadata = tuple[tuple[str, str], ...]


class Forwarder:
    """Forwards each RPC to the master at most once. If the response is lost, the caller receives OutcomeUnknown.

    Each tokens file name has its own connection, because the master limits concurrent RPCs per connection.
    """

    def __init__(self, runtime: Runtime, live: LiveConfig, tls: NodeTls | None) -> None:
        self._runtime = runtime
        self._live = live
        self._tls = tls
        self._connections: dict[str, _Connection] = {}  # by principal
        self._tls_generation = 0  # of these connections
        self._tasks: set[asyncio.Task[None]] = set()  # one per connection, including replaced connections
        self.is_stopping = False
        self.failures = 0  # RPCs since startup that did not reach the master or whose response was lost

    def around_unary(self, handler: UnaryHandler) -> UnaryHandler:
        """Wrap ``handler`` so that the request is forwarded to the master if the handler raises NotMaster."""

        async def handle_or_forward(call: Call) -> bytes:
            try:
                return await handler(call)
            except NotMaster as rejection:
                if call.rpc.shape is Shape.UNARY_WITH_RECORDS:
                    return await self._forward_within_quota(call, rejection)
                return await self._forward(call, rejection)

        return handle_or_forward

    def around_stream(self, handler: StreamHandler) -> StreamHandler:
        """Wrap ``handler`` so that the stream is proxied to the master if the handler raises NotMaster.

        ``handler`` must raise NotMaster before it returns its generator. Once the generator has consumed requests from
        the stream, those requests can no longer be forwarded.
        """

        def handle_or_forward(call: Call) -> AsyncGenerator[bytes, None]:
            try:
                return handler(call)
            except NotMaster as rejection:
                return self._forward_stream(call, rejection)

        return handle_or_forward

    async def _forward(self, call: Call, rejection: NotMaster) -> bytes:
        """Forward a request and return the master's response. Raises ServiceError."""
        metadata = self._metadata(call, rejection)
        connection = self._connection(entry_of(call.principal.name), master=rejection.master)
        channel = await connection.channel()
        method: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(call.rpc.path)
        outgoing = method(call.request, metadata=metadata)
        call.trace.is_forwarded = True
        with connection.watching(outgoing):
            return await outgoing

    async def _forward_within_quota(self, call: Call, rejection: NotMaster) -> bytes:
        """Forward a request that returns records, and charge the response to the caller's memory quota."""
        estimate_bytes = self._live.tuning.read_bytes
        await call.share.acquire(estimate_bytes)
        response = await self._forward(call, rejection)
        call.share.adjust(len(response) - estimate_bytes)
        return response

    async def _forward_stream(self, call: Call, rejection: NotMaster) -> AsyncGenerator[bytes, None]:
        """Forward a stream and yield the master's responses. Raises ServiceError."""
        metadata = self._metadata(call, rejection)
        connection = self._connection(entry_of(call.principal.name), master=rejection.master)
        channel = await connection.channel()
        method: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(call.rpc.path)

        async def requests_once_accepted() -> AsyncIterator[bytes]:
            # Writing to a rejected stream can overwrite the master's status (grpc/grpc#36066). Even half-closing the
            # stream counts as a write, so wait for the status first.
            if ACCEPTED not in list(await outgoing.initial_metadata()):
                await outgoing.code()
                return
            while (request := await call.read()) is not None:
                yield request

        outgoing: aio.StreamStreamCall[bytes, bytes] = method(requests_once_accepted(), metadata=metadata)
        call.trace.is_forwarded = True
        with connection.watching(outgoing):
            while (response := await next_message(outgoing)) is not aio.EOF:
                yield cast(bytes, response)

    async def close(self) -> None:
        """Close all connections."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _metadata(self, call: Call, rejection: NotMaster) -> Metadata:
        """Return the metadata to send to the master. Raises ServiceError if the RPC must not be forwarded."""
        if self.is_stopping:
            raise Unavailable(f"{self._live.config.node} is stopping; try another node", retry_after_s=RETRY_S)
        received = dict(call.context.invocation_metadata() or ())
        if FORWARDED in received:  # avoid a loop between two nodes that each believe the other is master
            raise Unavailable(f"the master has just changed: {rejection.message}; try again", retry_after_s=RETRY_S)
        metadata = ((FORWARDED, self._live.config.node), *call.trace.metadata())
        if "authorization" in received:
            return (*metadata, ("authorization", received["authorization"]))
        if self._tls:  # the caller used a certificate, which this node cannot present to the master
            raise rejection
        return metadata

    def _connection(self, principal: str, *, master: str) -> _Connection:
        """Return the principal's connection to the master, which may still be connecting. Raises Unavailable."""
        config = self._live.config
        tls = self._tls
        if tls and tls.generation != self._tls_generation:  # old connections finish their RPCs and close when idle
            self._tls_generation = tls.generation
            self._connections.clear()
        connection = self._connections.get(principal)
        if connection is not None and connection.is_usable:
            return connection
        node = node_named(config, master)
        if node is None:
            raise Unavailable(
                f"cannot forward the request: the master {master} is not in the config of {config.node}; try another "
                "node"
            )
        connection = _Connection(node, is_current=lambda: self._master() == master, on_failure=self._count_failure)
        self._connections[principal] = connection
        task = asyncio.create_task(connection.run(tls, timeout_s=config.timeouts.unhealthy_s))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return connection

    def _count_failure(self) -> None:
        self.failures += 1

    def _master(self) -> str:
        """Return the master's name if this node and the master can reach each other. Otherwise, return ""."""
        machine = self._runtime.machine
        if isinstance(machine, Worker) and machine.can_reach_master:
            return machine.known_master(asyncio.get_running_loop().time())
        return ""


class _Connection:
    """A connection to the master.

    Pending RPCs are canceled once ``is_current()`` is false, because a former master may never respond.
    """

    def __init__(self, master: NodeEntry, *, is_current: Callable[[], bool], on_failure: Callable[[], None]) -> None:
        """Initialize the connection without opening it.

        ``on_failure`` is called whenever a request fails to reach the master or a response is lost.
        """
        self._master = master
        self._is_current = is_current
        self._on_failure = on_failure
        self._channel: aio.Channel | None = None
        self._attempt_ended = asyncio.Event()  # set when the connection attempt succeeds or fails
        self._fault = ""  # why the connection is no longer usable; "" while it is
        self._calls: set[aio.Call] = set()
        self._idle_s = 0.0  # time since the last RPC finished

    @property
    def is_usable(self) -> bool:
        return not self._fault and self._is_current()

    async def run(self, tls: NodeTls | None, *, timeout_s: float) -> None:
        """Connect to the master, allowing ``timeout_s`` seconds, and then run until the connection is closed."""
        try:
            async with connected(self._master, tls, timeout_s=timeout_s) as channel:
                self._channel = channel
                self._attempt_ended.set()
                while self.is_usable and (self._calls or self._idle_s < IDLE_S):
                    await asyncio.sleep(POLL_S)
                    self._idle_s += POLL_S
                self._fault = self._fault or "the connection was closed"
                await asyncio.sleep(POLL_S)  # after a switchover, the old master still completes in-flight RPCs
                for call in self._calls:
                    call.cancel()
        except ConnectionError as exc:
            self._fault = str(exc)
        finally:
            self._fault = self._fault or "the connection was closed"
            self._attempt_ended.set()

    async def channel(self) -> aio.Channel:
        """Wait until the channel is connected and return it. Raises Unavailable."""
        while self.is_usable and not self._attempt_ended.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    await self._attempt_ended.wait()
        if self._fault or self._channel is None:
            self._on_failure()
            text = f"cannot forward to the master {self._master.name}: {self._fault or 'no response'}; try again"
            raise Unavailable(text, retry_after_s=RETRY_S)
        return self._channel

    @contextmanager
    def watching(self, call: aio.Call) -> Iterator[None]:
        """Convert RPC failures within the block to ServiceError, and cancel the RPC on exit."""
        self._calls.add(call)
        try:
            yield
        except aio.AioRpcError as exc:
            raise self._error(exc) from exc
        except asyncio.CancelledError:
            if is_cancelled():  # this task was canceled, as opposed to run() canceling just the RPC
                raise
            raise self._count_lost_response("the connection was closed") from None
        finally:
            call.cancel()
            self._calls.discard(call)
            self._idle_s = 0.0

    def _error(self, exc: aio.AioRpcError) -> ServiceError:
        """Convert a failed forwarded RPC to the error to return to the caller.

        Errors reported by the master are passed through. An unimplemented method becomes Unavailable, and any other
        gRPC failure becomes OutcomeUnknown.
        """
        if error := error_of_call(exc):
            return error
        if exc.code() is grpc.StatusCode.UNIMPLEMENTED:
            text = f"the master {self._master.name} runs an older release without this method; upgrade the nodes"
            return Unavailable(text, variant=ErrorVariant.OLD_RELEASE)
        reason = plain(exc.details() or exc.code().name)
        if exc.code() is grpc.StatusCode.UNAVAILABLE:
            self._fault = reason  # force a new connection, which re-resolves the hostname
        return self._count_lost_response(reason)

    def _count_lost_response(self, reason: str) -> OutcomeUnknown:
        """Record that the master's response was lost, and return the error to send to the caller.

        The outcome is unknown, because the master may have applied the request.
        """
        self._on_failure()
        return OutcomeUnknown(f"no response from the master {self._master.name}: {reason}; resend the same request")
