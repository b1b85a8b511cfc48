"""The gateway's connections to one node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from typing import cast

import grpc
from grpc import aio

from replicad.client.connection import STATUS, service_error
from replicad.client.status import status_of
from replicad.client.types import Status
from replicad.errors import OutcomeUnknown, ServiceError, Unavailable
from replicad.net.calls import is_cancelled, next_message
from replicad.net.dial import Dial, plain
from replicad.telemetry.log import get_logger
from replicad.transport.health import POSTS
from replicad.wire.errors import error_of_call
from replicad.wire.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

CONNECT_S = 10.0
CONNECT_AGAIN_S = 0.5
CHECK_S = 1.0  # between two health checks
SILENT_S = 3.0  # without an answer to a health check, the node counts as failed and its calls end
TAIL_SILENT_S = 10.0  # a node sends a response about once a second

#: gRPC would widen the window of each stream, and fill it with records that a slow client has not asked for.
_OPTIONS = (("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 256 << 10))
_HEALTH = "/grpc.health.v1.Health/Check"
_READINESS = HealthCheckRequest(service=POSTS).SerializeToString()
_SERVING = HealthCheckResponse(status=HealthCheckResponse.SERVING).SerializeToString()
_LOG = "/replicad.v1.Log"

_log = get_logger("replicad.gateway")


class Link:
    """1. There are two connections. A node stops trusting a connection that shows a wrong token, so tokens that are not
       proven yet have their own.
    2. All calls end when the node fails or falls silent. A call whose answer is lost raises OutcomeUnknown.
    """

    def __init__(self, address: str, *, ca: Callable[[], bytes]) -> None:
        """``ca`` returns the current CA bundle; empty for no TLS."""
        self.address, self._ca = address, ca
        self.fault = f"{address}: not connected yet"  # "" while the node answers
        self.is_ready = False  # by the last health check: a default post that is sent to the node can commit
        self._channels: dict[bool, aio.Channel] = {}  # by whether their tokens are proven
        self._calls: set[aio.Call] = set()
        self._tried = asyncio.Event()  # the first attempt to connect has ended

    async def run(self) -> None:
        """Keep the connections open until cancelled."""
        while True:
            fault = await self._connect_and_watch()
            if fault != self.fault:
                _log.warning("gateway_disconnected", fault, peer=self.address)
            self.fault = fault
            self._tried.set()
            await asyncio.sleep(CONNECT_AGAIN_S)

    async def _connect_and_watch(self) -> str:
        """Return why there is no connection any more."""
        ca = self._ca()
        dial = Dial(self.address, credentials=grpc.ssl_channel_credentials(ca) if ca else None, options=_OPTIONS)
        async with AsyncExitStack() as channels:
            try:
                async with asyncio.timeout(CONNECT_S):
                    for proven in (True, False):
                        self._channels[proven] = await channels.enter_async_context(await dial.connect())
            except (ConnectionError, TimeoutError):
                return dial.obstacle
            if reason := await self._check(ca):
                return f"{self.address}: {reason}"
            self.fault = ""
            self._tried.set()
            _log.info("gateway_connected", f"connected to {self.address}", peer=self.address)
            try:
                while not reason:
                    await asyncio.sleep(CHECK_S)
                    reason = await self._check(ca)
            finally:
                self.fault = f"{self.address}: the connection was closed"
                for call in self._calls:
                    call.cancel()
        return f"{self.address}: {reason}"

    async def _check(self, ca: bytes) -> str:
        """Update ``is_ready``. Return why the connections must be closed, or ""."""
        if ca != self._ca():
            return "the CA bundle has changed"
        if self._channels[True].get_state(try_to_connect=True) is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            return "the connection was lost"
        # On the other connection, the check could wait behind large messages.
        check: aio.UnaryUnaryMultiCallable[bytes, bytes] = self._channels[False].unary_unary(_HEALTH)
        try:
            self.is_ready = await check(_READINESS, timeout=SILENT_S) == _SERVING
        except aio.AioRpcError as exc:
            if exc.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                return f"no answer within {SILENT_S:g} s"
            if error_of_call(exc) is None:  # a refusal is an answer
                return plain(exc.details() or exc.code().name)
        return ""

    async def call(self, method: str, request: bytes, *, token: str, proven: bool, timeout_s: float) -> bytes:
        """Return the response of a unary method of replicad.v1.Log. Raises ServiceError."""
        unary: aio.UnaryUnaryMultiCallable[bytes, bytes] = self._channel(proven).unary_unary(f"{_LOG}/{method}")
        with self._watching(call := unary(request, metadata=_metadata(token), timeout=timeout_s)):
            return await call

    async def status(self, *, token: str) -> Status:
        """Return the status that ``replicad-cli status`` gets, for a proven token. Raises ServiceError."""
        await self._tried.wait()
        if self.fault:
            raise Unavailable(self.fault)
        unary: aio.UnaryUnaryMultiCallable[bytes, bytes] = self._channel(proven=True).unary_unary(STATUS)
        try:
            with self._watching(call := unary(b"", metadata=_metadata(token))):
                try:
                    return status_of(await call)
                except aio.AioRpcError as exc:  # the internal service has another trailer than the public one
                    error = service_error(exc, self.address)
        except ServiceError:
            error = Unavailable(self.fault)
        raise error

    async def tail(self, request: bytes, *, token: str) -> AsyncGenerator[bytes, None]:
        """Yield the responses of Tail for a proven token. Always ends with a ServiceError."""
        tail: aio.UnaryStreamMultiCallable[bytes, bytes] = self._channel(proven=True).unary_stream(f"{_LOG}/Tail")
        with self._watching(call := tail(request, metadata=_metadata(token))):
            while True:
                async with asyncio.timeout(TAIL_SILENT_S):
                    response = await next_message(call)
                if response is aio.EOF:
                    raise self._lost("the stream has ended")
                yield cast(bytes, response)

    def _channel(self, proven: bool) -> aio.Channel:
        if self.fault:
            raise Unavailable(f"no node answers: {self.fault}; try again", retry_after_s=1)
        return self._channels[proven]

    @contextmanager
    def _watching(self, call: aio.Call) -> Iterator[None]:
        self._calls.add(call)
        try:
            yield
        except aio.AioRpcError as exc:
            raise error_of_call(exc) or self._lost(plain(exc.details() or exc.code().name)) from exc
        except (asyncio.CancelledError, TimeoutError):
            if is_cancelled():
                raise
            raise self._lost("it has failed or is silent") from None
        finally:
            self._calls.discard(call)
            call.cancel()

    def _lost(self, reason: str) -> OutcomeUnknown:
        return OutcomeUnknown(f"no answer from {self.address}: {reason}; send the same request again")


def _metadata(token: str) -> tuple[tuple[str, str]]:
    return (("authorization", f"Bearer {token}"),)
