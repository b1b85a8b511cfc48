"""Maintain a replication stream to every other node.

A dialer connects, relays frames between the stream and the runtime until the stream closes, and then reconnects. It
backs off exponentially while the peer is unreachable or rejects it. The backoff is cut short when the peer connects to
this node or when this node needs votes.

The runtime passes incoming frames to the state machine and queues outgoing frames in the stream's outbox.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any, cast

import grpc
from grpc import aio

from replicad.config.live import LiveConfig
from replicad.config.model import NodeEntry
from replicad.core.effects import State
from replicad.core.messages import (
    Ack,
    MasterFrame,
    PreVoteReply,
    Promise,
    Refused,
)
from replicad.errors import PeerError, Unavailable
from replicad.net.backoff import backoff_s
from replicad.net.calls import is_cancelled, next_message
from replicad.process.logger import Logger
from replicad.security.roles import NODE_CERTIFICATE_REQUIRED
from replicad.server.node.runtime import Runtime
from replicad.server.transport.peers.calls import connected, token_metadata
from replicad.server.transport.peers.outbox import BatchEncoder, Outbox
from replicad.server.transport.peers.port_watch import PortWatch
from replicad.server.transport.tls import NodeTls
from replicad.wire import rpcs
from replicad.wire.errors import error_of_call
from replicad.wire.frames import decode_worker_frame, encode_master_frame

RECONNECT_MIN_S = 0.1  # initial backoff, and the minimum delay even when the backoff is cut short
ELECTION_RECONNECT_S = 1.0  # maximum backoff while there is no master
DENIED_S = 60.0  # backoff for a worker whose credentials were rejected because the peer's config does not list it
REDIAL_EVERY_S = 2.0  # delay between redialing successive peers; a local worker reconnects in a tenth of this
HURRIED_S = 1.0  # timeout for a pending attempt once the network recovers; TCP would take longer to retry
HANG_UP_S = 1.0  # timeout for flushing the last frames; a hung peer would otherwise keep the stream open

_DENIED = (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED)


@dataclass(slots=True)
class StreamResult:
    """Describes how a replication stream ended, or why it could not be opened."""

    #: Whether the peer's last response showed it to be a functioning worker or voter. A peer that rejects us, or
    #: promises but never acknowledges, would do the same on an immediate retry, so it is redialed with backoff.
    was_useful: bool = False
    reason: str = "the stream ended"
    was_denied: bool = False  # the peer rejected this node's token or certificate


class Dialer:
    """Maintains a replication stream to one peer."""

    def __init__(
        self,
        node: NodeEntry,
        runtime: Runtime,
        live: LiveConfig,
        *,
        tls: NodeTls | None,
        logger: Logger,
        encode: Callable[[MasterFrame], bytes] = encode_master_frame,
    ) -> None:
        self.name = node.name
        self._node = node
        self._runtime = runtime
        self._live = live
        self._tls = tls
        self._logger = logger
        self._encode = encode
        self._port_watch = PortWatch(node, runtime, has_tls=tls is not None)
        self._outbox: Outbox | None = None  # while a stream is open
        self._channel: aio.Channel | None = None  # likewise
        self._attempt: asyncio.Timeout | None = None  # set while connecting; giving it a deadline aborts the attempt
        self._must_redial = False  # whether redial() was called during the current attempt
        self._skip_wait = asyncio.Event()
        self._rng = random.Random()  # noqa: S311 - jitter

    def redial(self, reason: str) -> None:
        """Close the current stream, even if it is still being opened, and reconnect.

        This is required after a CA is removed or a key is revoked, because only a handshake verifies the peer.
        """
        self._must_redial = True
        if self._outbox is not None:
            self._outbox.hang_up(reason)

    def reconnect_now(self, *, has_called: bool = False) -> None:
        """Reconnect without waiting for the rest of the backoff delay.

        Set ``has_called`` if the peer has just connected to this node. Since the peer is then known to be up, any
        connection attempt already in progress is given a short deadline.
        """
        if self._outbox is None:
            self._skip_wait.set()
        if has_called and self._attempt is not None and self._attempt.when() is None:
            self._attempt.reschedule(asyncio.get_running_loop().time() + HURRIED_S)

    async def call(self, rpc: rpcs.Rpc[Any, Any], request: bytes) -> bytes:
        """Send a unary RPC over the stream's connection, which saves a handshake. Raises ServiceError."""
        if self._channel is None:
            raise Unavailable(f"there is no connection to {self.name}")
        method: aio.UnaryUnaryMultiCallable[bytes, bytes] = self._channel.unary_unary(rpc.path)
        try:
            return await method(request, metadata=token_metadata(self._live.config))
        except aio.AioRpcError as exc:
            raise error_of_call(exc) or Unavailable(f"{exc.code().name}: {exc.details()}") from exc
        except asyncio.CancelledError:
            if is_cancelled():  # this task, as opposed to only the RPC
                raise
            raise Unavailable(f"the connection to {self.name} was closed") from None

    async def run(self) -> None:
        """Keep reconnecting until canceled."""
        failures = 0
        logged_reason = ""  # log a failure once rather than on every attempt
        while True:
            result = await self._stream()
            if result.was_useful:
                failures = 0
                logged_reason = ""
            else:
                failures += 1
                if result.reason != logged_reason:
                    address = self._node.mutual_address if self._tls else self._node.address
                    self._logger.info("unreachable", f"{self.name}: {result.reason}", peer=self.name, address=address)
                    logged_reason = result.reason
            await self._wait(self._delay_s(failures, was_denied=result.was_denied))

    def _delay_s(self, failures: int, *, was_denied: bool) -> float:
        """Return the backoff after ``failures`` consecutive failures."""
        state = self._runtime.machine.state
        if was_denied and state is State.FOLLOWING:
            return DENIED_S
        longest_s = self._live.tuning.reconnect_max_s
        if state is State.WAITING:
            longest_s = min(longest_s, ELECTION_RECONNECT_S)
        return backoff_s(failures, low_s=RECONNECT_MIN_S, high_s=longest_s, rng=self._rng)

    async def _wait(self, delay_s: float) -> None:
        """Sleep for ``delay_s`` seconds. :meth:`reconnect_now` can shorten the sleep, but not below RECONNECT_MIN_S."""
        await asyncio.sleep(min(delay_s, RECONNECT_MIN_S))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(delay_s - RECONNECT_MIN_S):
                await self._skip_wait.wait()
        self._skip_wait.clear()

    async def _stream(self) -> StreamResult:
        """Connect, run one stream until it closes, and report the outcome to the runtime."""
        result = StreamResult()
        outbox = Outbox(self._encode)
        self._must_redial = False
        async with AsyncExitStack() as stack:  # close the connection only after the runtime has been notified
            try:
                call = self._start_call(await self._connect(stack), outbox)
                port_watch = asyncio.create_task(self._port_watch.run())
                stack.callback(port_watch.cancel)
                await self._receive(call, outbox, result)
            except asyncio.CancelledError:
                if is_cancelled():  # this task was canceled because the node is stopping
                    raise
                result.reason = "hung up"  # gRPC reports a cancellation if we close the stream first
            except ConnectionError as error:
                result.reason = str(error)
            except PeerError as error:
                result.reason = f"{error.reason}: {error}"
            except aio.AioRpcError as error:
                result.was_denied = error.code() in _DENIED and outbox.reason is None
                result.reason = f"{error.code().name}: {error.details()}"
                if _is_unknown_node_rejection(error):
                    self._report_unknown(error, outbox)
            finally:
                self._report_end(outbox, result.reason)
        result.reason = outbox.reason or result.reason  # if this node hung up first, its reason is the cause
        return result

    async def _connect(self, stack: AsyncExitStack) -> aio.Channel:
        """Connect and register the channel with ``stack``. Raises ConnectionError on failure or if aborted."""
        connection = connected(self._node, self._tls, timeout_s=self._live.config.timeouts.unhealthy_s)
        try:
            async with asyncio.timeout(None) as attempt:
                self._attempt = attempt
                return await stack.enter_async_context(connection)
        except TimeoutError:
            raise ConnectionError("the connection attempt timed out") from None
        finally:
            self._attempt = None

    def _start_call(self, channel: aio.Channel, outbox: Outbox) -> aio.StreamStreamCall[bytes, bytes]:
        """Start a Replicate RPC that sends the frames in ``outbox``, and register the outbox with the runtime."""
        loop = asyncio.get_running_loop()
        replicate: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(rpcs.REPLICATE.path)
        call = replicate(aiter(outbox), metadata=token_metadata(self._live.config))
        outbox.on_hang_up = lambda: loop.call_later(HANG_UP_S, call.cancel)
        self._outbox = outbox
        self._channel = channel
        self._runtime.peer_up(self.name, outbox)
        if self._must_redial:
            outbox.hang_up("the connection must be reestablished")
        return call

    async def _receive(self, call: aio.StreamStreamCall[bytes, bytes], outbox: Outbox, result: StreamResult) -> None:
        """Pass the peer's frames to the runtime.

        ``result`` is updated in place, so that the caller can still read it if this method raises.
        """
        while (encoded := await next_message(call)) is not aio.EOF:
            frame = decode_worker_frame(cast(bytes, encoded))
            if isinstance(frame, (Ack, PreVoteReply)):
                result.was_useful = True
            elif isinstance(frame, (Promise, Refused)):
                result.was_useful = False
            self._runtime.frame_arrived(self.name, outbox, frame)
        result.reason = await call.details() or result.reason

    def _report_unknown(self, error: aio.AioRpcError, outbox: Outbox) -> None:
        """Tell the state machine that the peer does not recognize this node, by synthesizing a rejection frame.

        The state machine relies on this frame to detect that this node has been removed from the cluster. Without TLS,
        the peer sends the frame itself. With TLS, it does not, because it rejects the certificate before any frames are
        exchanged.
        """
        text = f"{self._live.config.node} is not listed under `nodes` in the config of {self.name}"
        outbox.hang_up(f"{error.code().name}: {text}")
        self._runtime.frame_arrived(self.name, outbox, Refused("unknown", text, promised_epoch=0))

    def _report_end(self, outbox: Outbox, reason: str) -> None:
        """Notify the runtime that the stream has closed or, if it never opened, that the peer is unreachable."""
        was_open = self._outbox is not None
        self._outbox = None
        self._channel = None
        if was_open:
            outbox.hang_up(reason)
            self._runtime.peer_down(self.name, outbox, outbox.reason or reason)
        elif not is_cancelled():
            self._runtime.peer_unreachable(self.name, reason)


def _is_unknown_node_rejection(error: aio.AioRpcError) -> bool:
    """Return whether the peer rejected the stream because it does not recognize this node's certificate.

    An expired certificate produces the same status code, so this function also matches the error text. That text is
    therefore part of the protocol.
    """
    return NODE_CERTIFICATE_REQUIRED in (error.details() or "")


class Peers:
    """The dialers for all other nodes."""

    def __init__(self, live: LiveConfig, runtime: Runtime, *, tls: NodeTls | None, logger: Logger) -> None:
        config = live.config
        encode = BatchEncoder()
        self.dialers = [
            Dialer(node, runtime, live, tls=tls, logger=logger, encode=encode)
            for node in config.nodes
            if node.name != config.node
        ]

    async def call(self, name: str, rpc: rpcs.Rpc[Any, Any], request: bytes) -> bytes:
        """Send a unary RPC to node ``name`` over the existing connection. Raises ServiceError."""
        for dialer in self.dialers:
            if dialer.name == name:
                return await dialer.call(rpc, request)
        raise Unavailable(f"{name} is not in this node's config")

    def redial(self, reason: str) -> None:
        """Reestablish all connections, one at a time so that posts can continue."""
        for index, dialer in enumerate(self.dialers):
            asyncio.get_running_loop().call_later(index * REDIAL_EVERY_S, dialer.redial, reason)

    def reconnect_all(self) -> None:
        """Skip the backoff for all disconnected peers, because this node urgently needs their responses."""
        for dialer in self.dialers:
            dialer.reconnect_now()

    def connect_back(self, name: str) -> None:
        """Skip the backoff for node ``name``, which has just connected to this node."""
        for dialer in self.dialers:
            if dialer.name == name:
                dialer.reconnect_now(has_called=True)
