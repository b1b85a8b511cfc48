"""A low-level client for a single node, without retries or failover.

Use it to test a node's exact responses. To test what an application sees, use :class:`replicad.client.AsyncClient`.
"""

from __future__ import annotations

import asyncio
import itertools
import uuid
from collections.abc import Mapping, Sequence
from types import TracebackType
from typing import NamedTuple, Self, cast

import grpc
from grpc import aio

from replicad.log.record import encode_headers
from replicad.log.results import FrameResult
from replicad.v1 import log_pb2 as public
from replicad.wire import rpcs
from replicad.wire.errors import error_of_call
from replicad.wire.posts import decode_post_results, encode_post_frame
from replicad.wire.records import Record, decode_list_response
from replicad.wire.v1 import log_pb2 as pb
from tests.support.waiting import PATIENCE_S

LOG = "/replicad.wire.v1.Log"
PUBLIC = "/replicad.v1.Log"
OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 200),
]
CALL_S = PATIENCE_S  # ensures that a hung node fails the test instead of hanging it

TAIL_REQUEST = pb.TailRequest(blocks=True).SerializeToString()


class Page(NamedTuple):
    """The result of a List call."""

    commit_size: int
    records: list[Record]


def new_id() -> str:
    """Return a unique message ID."""
    return str(uuid.uuid4())


def path_of(method: str) -> str:
    """Return the gRPC path that the client library uses. Post and Outcome exist only in the public service."""
    service = PUBLIC if method in ("Post", "Outcome") else LOG
    return f"{service}/{method}"


class RawLog:
    """A client for one node's Log service. Failures raise the ServiceError in the trailer, or else AioRpcError."""

    def __init__(
        self,
        address: str,
        *,
        token: str = "",
        credentials: grpc.ChannelCredentials | None = None,
        options: Sequence[tuple[str, int]] = (),
    ) -> None:
        """Open a channel, using TLS if ``credentials`` is specified. ``options`` adds gRPC channel options."""
        self.address = address
        if credentials is None:
            self.channel = aio.insecure_channel(address, options=[*OPTIONS, *options])
        else:
            self.channel = aio.secure_channel(address, credentials, options=[*OPTIONS, *options])
        self.metadata = (("authorization", f"Bearer {token}"),) if token else ()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.channel.close()

    async def call(self, method: str, request: bytes) -> bytes:
        """Return the response of a unary call."""
        call: aio.UnaryUnaryMultiCallable[bytes, bytes] = self.channel.unary_unary(path_of(method))
        try:
            return await call(request, metadata=self.metadata, timeout=CALL_S, wait_for_ready=True)
        except aio.AioRpcError as exc:
            raise error_of_call(exc) or exc from None

    async def post(
        self,
        payload: bytes = b"",
        *,
        id: str | None = None,
        w: str | int = "",
        timeout_s: float = 0.0,
        headers: Mapping[str, str] | None = None,
    ) -> public.PostResponse:
        """Post one message. A worker forwards it to the master."""
        request = public.PostRequest(
            id=new_id() if id is None else id,
            payload=payload,
            write_concern=str(w),
            timeout_ms=int(timeout_s * 1000),
            headers=headers or {},
        )
        return public.PostResponse.FromString(await self.call("Post", request.SerializeToString()))

    async def list(
        self,
        from_offset: int = 0,
        *,
        limit: int = 0,
        level: str = "committed",
        min_offset: int | None = None,
        since_ms: int | None = None,
        until_ms: int | None = None,
        blocks: bool = True,
    ) -> Page:
        """Return a range of records, along with the last commit size that the node reported."""
        request = pb.ListRequest(
            from_offset=from_offset,
            limit=limit,
            level=level,
            min_offset=min_offset,
            since_ms=since_ms,
            until_ms=until_ms,
            blocks=blocks,
        )
        list_call: aio.UnaryStreamMultiCallable[bytes, bytes] = self.channel.unary_stream(f"{LOG}/List")
        commit_size = 0
        records: list[Record] = []
        try:
            async for data in list_call(
                request.SerializeToString(), metadata=self.metadata, timeout=CALL_S, wait_for_ready=True
            ):
                commit_size, bodies = decode_list_response(data)
                for body in bodies:
                    records += body
        except aio.AioRpcError as exc:
            raise error_of_call(exc) or exc from None
        return Page(commit_size, records)

    async def status(self) -> pb.StatusResponse:
        return pb.StatusResponse.FromString(await self.call("Status", rpcs.FULL_STATUS_REQUEST.SerializeToString()))

    async def outcome(self, id: str) -> public.OutcomeResponse:
        request = public.OutcomeRequest(id=id)
        response = await self.call("Outcome", request.SerializeToString())
        return public.OutcomeResponse.FromString(response)

    def post_stream(self) -> RawPostStream:
        """Open a PostStream."""
        return RawPostStream(self)


class RawPostStream:
    """The client side of a PostStream RPC, driven one frame at a time."""

    def __init__(self, log: RawLog) -> None:
        call: aio.StreamStreamMultiCallable[bytes, bytes] = log.channel.stream_stream(f"{LOG}/PostStream")
        self.call = call(metadata=log.metadata)
        self._sequences = itertools.count(1)
        self._ready: list[FrameResult] = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.call.cancel()

    async def send(
        self,
        ids: Sequence[str],
        payloads: Sequence[bytes] | None = None,
        *,
        w: str | int = "",
        timeout_s: float = 0.0,
        headers: Sequence[Mapping[str, str]] = (),
    ) -> int:
        """Send a frame and return its sequence number. Each payload defaults to the message ID."""
        sequence = next(self._sequences)
        bodies = [message_id.encode() for message_id in ids] if payloads is None else payloads
        encoded = [encode_headers(message_headers) for message_headers in headers]
        await self.call.write(
            encode_post_frame(sequence, ids, bodies, encoded, write_concern=str(w), timeout_ms=int(timeout_s * 1000))
        )
        return sequence

    async def send_bytes(self, data: bytes) -> None:
        await self.call.write(data)

    async def result(self) -> FrameResult:
        """Return the next result in arrival order. Raises EOFError if the stream closed normally."""
        while not self._ready:
            async with asyncio.timeout(CALL_S):
                try:
                    data = await self.call.read()
                except aio.AioRpcError as exc:
                    raise error_of_call(exc) or exc from None
            if data is aio.EOF:
                raise EOFError
            self._ready = decode_post_results(cast(bytes, data))
        return self._ready.pop(0)

    async def end(self) -> None:
        """Close the sending side of the stream."""
        await self.call.done_writing()


def code_of(error: BaseException) -> str:
    """Return the name of an error's gRPC status."""
    return error.code().name if isinstance(error, grpc.aio.AioRpcError) else getattr(error, "grpc_status", "")
