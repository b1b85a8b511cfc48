"""Keep a replication stream to each other node.

A dialer connects, passes frames between the stream and the runtime until the stream ends, waits, and connects again.
The wait doubles while the other node is unreachable or refuses. It is cut short when that node connects to this one,
or when this node needs votes.

A *frame* is one message of the stream. The *runtime* passes frames to this node's state machine, and puts those to send
into the stream's *outbox*.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import cast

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
from replicad.errors import PeerError
from replicad.net.backoff import backoff_s
from replicad.net.calls import is_cancelled, next_message
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.security.roles import NODE_REFUSAL
from replicad.transport.peers.calls import connected, token_metadata
from replicad.transport.peers.outbox import BatchEncoder, Outbox
from replicad.transport.peers.port_watch import PortWatch
from replicad.transport.tls import NodeTls
from replicad.wire import rpcs
from replicad.wire.frames import decode_worker_frame, encode_master_frame

RECONNECT_MIN_S = 0.1  # the first wait between two attempts; nothing cuts a wait shorter than this
ELECTION_RECONNECT_S = 1.0  # the longest wait of a node without a master
DENIED_S = 60.0  # the wait of a worker whose credentials were refused: the other node does not list it yet, or any more
REDIAL_EVERY_S = 2.0  # between the renewals of two connections; a worker on the same machine needs a tenth of it
HURRIED_S = 1.0  # left for a connection attempt from before a repair of the network; TCP would wait longer to retry
HANG_UP_S = 1.0  # to send the last frames; a peer that hangs would otherwise keep the stream open

_DENIED = (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED)


@dataclass(slots=True)
class StreamResult:
    """How a stream, or the attempt to open one, has ended."""

    #: The other node's last answer was that of a working worker or voter. A node that refuses, or that promises and
    #: never acknowledges, would do so again at once, so it is dialled with a growing delay.
    was_useful: bool = False
    reason: str = "the stream ended"
    was_denied: bool = False  # the other node has refused this node's token or certificate


class Dialer:
    """Keeps a stream to one other node."""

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
        self._attempt: asyncio.Timeout | None = None  # while it connects; a deadline on this ends the attempt
        self._must_redial = False  # redial() was called since the current attempt began
        self._skip_wait = asyncio.Event()
        self._rng = random.Random()  # noqa: S311 - jitter

    def redial(self, reason: str) -> None:
        """End the current stream, also one that is being opened; the next one uses a new connection.

        TLS checks a certificate only when it connects, so this is needed after a CA was removed.
        """
        self._must_redial = True
        if self._outbox is not None:
            self._outbox.hang_up(reason)

    def reconnect_now(self, *, has_called: bool = False) -> None:
        """Skip the rest of the wait before the next attempt.

        If the node ``has_called`` this one, the network works, so an attempt in progress gets little more time.
        """
        if self._outbox is None:
            self._skip_wait.set()
        if has_called and self._attempt is not None and self._attempt.when() is None:
            self._attempt.reschedule(asyncio.get_running_loop().time() + HURRIED_S)

    async def run(self) -> None:
        """Connect again and again, until cancelled."""
        failures = 0
        logged_reason = ""  # a failure is logged once, not at each attempt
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
        """Return the wait before the next attempt, after so many failures in a row."""
        state = self._runtime.machine.state
        if was_denied and state is State.FOLLOWING:
            return DENIED_S
        longest_s = self._live.tuning.reconnect_max_s
        if state is State.WAITING:
            longest_s = min(longest_s, ELECTION_RECONNECT_S)
        return backoff_s(failures, low_s=RECONNECT_MIN_S, high_s=longest_s, rng=self._rng)

    async def _wait(self, delay_s: float) -> None:
        """Wait for the delay. :meth:`reconnect_now` ends all but its first RECONNECT_MIN_S."""
        await asyncio.sleep(min(delay_s, RECONNECT_MIN_S))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(delay_s - RECONNECT_MIN_S):
                await self._skip_wait.wait()
        self._skip_wait.clear()

    async def _stream(self) -> StreamResult:
        """Run one stream, from the connection attempt to its end, and report that end to the runtime."""
        result = StreamResult()
        outbox = Outbox(self._encode)
        self._must_redial = False
        async with AsyncExitStack() as stack:  # the connection is closed last, when the runtime knows of the end
            try:
                call = self._start_call(await self._connect(stack), outbox)
                port_watch = asyncio.create_task(self._port_watch.run())
                stack.callback(port_watch.cancel)
                await self._receive(call, outbox, result)
            except asyncio.CancelledError:
                if is_cancelled():  # this task was, because the node stops
                    raise
                result.reason = "hung up"  # gRPC reports it as a cancellation if we end the stream first
            except ConnectionError as error:
                result.reason = str(error)
            except PeerError as error:
                result.reason = f"{error.reason}: {error}"
            except aio.AioRpcError as error:
                result.was_denied = error.code() in _DENIED and outbox.reason is None
                result.reason = f"{error.code().name}: {error.details()}"
                if _is_refusal_of_unknown_node(error):
                    self._report_unknown(error, outbox)
            finally:
                self._report_end(outbox, result.reason)
        result.reason = outbox.reason or result.reason  # if this node hung up first, its reason is the cause
        return result

    async def _connect(self, stack: AsyncExitStack) -> aio.Channel:
        """Return a channel that ``stack`` closes. Raises ConnectionError, also if the attempt was ended early."""
        connection = connected(self._node, self._tls, timeout_s=self._live.config.timeouts.unhealthy_s)
        try:
            async with asyncio.timeout(None) as attempt:
                self._attempt = attempt
                return await stack.enter_async_context(connection)
        except TimeoutError:
            raise ConnectionError("no answer to a connection attempt") from None
        finally:
            self._attempt = None

    def _start_call(self, channel: aio.Channel, outbox: Outbox) -> aio.StreamStreamCall[bytes, bytes]:
        """Begin the call that sends the outbox, and give the outbox to the runtime."""
        loop = asyncio.get_running_loop()
        replicate: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(rpcs.REPLICATE.path)
        call = replicate(aiter(outbox), metadata=token_metadata(self._live.config))
        outbox.on_hang_up = lambda: loop.call_later(HANG_UP_S, call.cancel)
        self._outbox = outbox
        self._runtime.peer_up(self.name, outbox)
        if self._must_redial:
            outbox.hang_up("the connection must be renewed")
        return call

    async def _receive(self, call: aio.StreamStreamCall[bytes, bytes], outbox: Outbox, result: StreamResult) -> None:
        """Pass the other node's frames to the runtime. Keep ``result`` current, since an error may end this."""
        while (encoded := await next_message(call)) is not aio.EOF:
            frame = decode_worker_frame(cast(bytes, encoded))
            if isinstance(frame, (Ack, PreVoteReply)):
                result.was_useful = True
            elif isinstance(frame, (Promise, Refused)):
                result.was_useful = False
            self._runtime.frame_arrived(self.name, outbox, frame)
        result.reason = await call.details() or result.reason

    def _report_unknown(self, error: aio.AioRpcError, outbox: Outbox) -> None:
        """Give the state machine the frame that a node without TLS sends to a node that it does not know.

        With TLS, the other node refuses the certificate before it reads any frame. The state machine needs the same
        news in both cases, to notice that this node was removed from the cluster.
        """
        text = f"{self._live.config.node} is not listed under nodes in the config of {self.name}"
        outbox.hang_up(f"{error.code().name}: {text}")
        self._runtime.frame_arrived(self.name, outbox, Refused("unknown", text, promised_epoch=0))

    def _report_end(self, outbox: Outbox, reason: str) -> None:
        """Tell the runtime that the stream has ended or, if it never opened, that the node is unreachable."""
        was_open = self._outbox is not None
        self._outbox = None
        if was_open:
            outbox.hang_up(reason)
            self._runtime.peer_down(self.name, outbox, outbox.reason or reason)
        elif not is_cancelled():
            self._runtime.peer_unreachable(self.name, reason)


def _is_refusal_of_unknown_node(error: aio.AioRpcError) -> bool:
    """Return whether the other node's gate has refused this node's certificate, before it read any frame.

    NODE_REFUSAL is a part of the protocol: the status code alone could also mean an expired certificate.
    """
    return NODE_REFUSAL in (error.details() or "")


class Peers:
    """The dialers of all other nodes."""

    def __init__(self, live: LiveConfig, runtime: Runtime, *, tls: NodeTls | None, logger: Logger) -> None:
        config = live.config
        encode = BatchEncoder()
        self.dialers = [
            Dialer(node, runtime, live, tls=tls, logger=logger, encode=encode)
            for node in config.nodes
            if node.name != config.node
        ]

    def redial(self, reason: str) -> None:
        """Renew all connections, one after the other so that posts continue."""
        for index, dialer in enumerate(self.dialers):
            asyncio.get_running_loop().call_later(index * REDIAL_EVERY_S, dialer.redial, reason)

    def reconnect_all(self) -> None:
        """Connect soon to all nodes without a stream, because this node needs their answers now."""
        for dialer in self.dialers:
            dialer.reconnect_now()

    def connect_back(self, name: str) -> None:
        """Connect soon to the node ``name``, which has just connected to this one."""
        for dialer in self.dialers:
            if dialer.name == name:
                dialer.reconnect_now(has_called=True)
