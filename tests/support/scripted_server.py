"""A real gRPC server with scripted responses, for testing how clients handle rare or invalid ones."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from types import TracebackType
from typing import Any, Self

import grpc
from grpc import aio

from replicad.errors import ServiceError
from replicad.log.body import decode_records
from replicad.log.results import FrameResult, Run
from replicad.v1 import log_pb2 as public
from replicad.wire.errors import failure
from replicad.wire.posts import PostFrame, decode_post_frame, encode_post_results
from replicad.wire.records import encode_list_response
from replicad.wire.v1 import log_pb2
from tests.support.builders import block_from

DEADLINE_S = 10.0  # generous, since an expected event occurs within milliseconds or not at all
_CODES = {code.name: code for code in grpc.StatusCode}


async def soon(awaitable: Awaitable[Any]) -> Any:
    """Await ``awaitable`` for at most DEADLINE_S."""
    async with asyncio.timeout(DEADLINE_S):
        return await awaitable


class PostCall:
    """The server side of a PostStream RPC, through which the test reads frames and responds to them."""

    def __init__(self, metadata: dict[str, str]) -> None:
        self.metadata = metadata
        self.frames: asyncio.Queue[PostFrame] = asyncio.Queue()
        self.half_closed = asyncio.Event()
        self.out: asyncio.Queue[bytes | ServiceError | None] = asyncio.Queue()

    async def frame(self) -> PostFrame:
        """Return the next received frame."""
        frame: PostFrame = await soon(self.frames.get())
        return frame

    def respond(self, *results: FrameResult) -> None:
        """Send a single response containing these results."""
        self.out.put_nowait(encode_post_results(results))

    def accept(self, *frames: PostFrame, first_offset: int = 0, nodes: int = 2, duplicate: bool = False) -> None:
        """Send a response that accepts these frames at consecutive offsets."""
        results = []
        for frame in frames:
            count = len(frame.messages)
            results.append(FrameResult(frame.sequence, (Run(0, count, first_offset, duplicate),), nodes=nodes))
            first_offset += count
        self.respond(*results)

    def reject(self, frame: PostFrame, error: ServiceError) -> None:
        self.respond(FrameResult(frame.sequence, error=error))

    def end(self, error: ServiceError | None = None) -> None:
        """Finish the RPC, either normally or with the status and trailer for ``error``."""
        self.out.put_nowait(error)


#: The encoded responses to one List or Tail request. A ServiceError aborts the RPC.
Script = Iterable[bytes | ServiceError] | Callable[[Any], AsyncIterator[bytes | ServiceError]]


class ScriptedServer:
    """A fake node that listens on loopback.

    :meth:`call` hands incoming PostStream RPCs to the test. List and Tail responses come from ``scripts`` and unary
    responses from ``unary``. The corresponding requests are recorded in ``requests``.
    """

    def __init__(self) -> None:
        self.address = ""
        self.calls: asyncio.Queue[PostCall] = asyncio.Queue()
        self.scripts: list[Script] = []
        self.requests: list[Any] = []
        self.unary: Callable[[Any], Any] = lambda request: log_pb2.StatusResponse()
        self.principal = log_pb2.PrincipalResponse(name="anna", roles=["reader", "writer"])
        self.principal_calls = 0
        self.reject_streams: ServiceError | None = None
        self.receive_bytes = -1  # gRPC's message size limit; takes effect at the next start
        self.epoch = 0  # reported in the greeting
        self.streams = 0  # the number of PostStream RPCs, including rejected ones
        self.greets = True  # whether to send an empty response as soon as a stream is accepted
        self.on_frame: Callable[[PostCall, PostFrame], None] | None = None  # if set, handles frames automatically
        self._server: aio.Server | None = None

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.stop()

    async def start(self) -> None:
        """Start listening. A restarted server reuses its previous address."""
        self._server = aio.server(
            options=[("grpc.max_receive_message_length", self.receive_bytes), ("grpc.so_reuseport", 0)]
        )
        methods: dict[str, Any] = {
            "PostStream": grpc.stream_stream_rpc_method_handler(self._post_stream),
            "List": grpc.unary_stream_rpc_method_handler(self._streaming_handler(log_pb2.ListRequest)),
            "Tail": grpc.unary_stream_rpc_method_handler(self._streaming_handler(log_pb2.TailRequest)),
            "Status": grpc.unary_unary_rpc_method_handler(self._unary_handler(log_pb2.StatusRequest)),
            "Principal": grpc.unary_unary_rpc_method_handler(self._principal),
        }
        public_methods: dict[str, Any] = {
            "Post": grpc.unary_unary_rpc_method_handler(self._unary_handler(public.PostRequest)),
            "List": grpc.unary_stream_rpc_method_handler(self._streaming_handler(public.ListRequest)),
            "Tail": grpc.unary_stream_rpc_method_handler(self._streaming_handler(public.TailRequest)),
            "Count": grpc.unary_unary_rpc_method_handler(self._unary_handler(public.CountRequest)),
            "Outcome": grpc.unary_unary_rpc_method_handler(self._unary_handler(public.OutcomeRequest)),
        }
        for service, handlers in ("replicad.wire.v1.Log", methods), ("replicad.v1.Log", public_methods):
            self._server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, handlers),))
        port = self._server.add_insecure_port(self.address or "127.0.0.1:0")
        self.address = f"127.0.0.1:{port}"
        await self._server.start()

    async def stop(self) -> None:
        """Abort all calls and close the port."""
        if self._server is not None:
            await self._server.stop(None)
            self._server = None

    async def call(self) -> PostCall:
        """Return the next PostStream call."""
        call: PostCall = await soon(self.calls.get())
        return call

    async def _post_stream(self, requests: object, context: Any) -> AsyncIterator[bytes]:
        del requests
        self.streams += 1
        if self.reject_streams is not None:
            await _abort(context, self.reject_streams)
        if self.greets:
            yield log_pb2.PostFrameResults(epoch=self.epoch).SerializeToString()
        call = PostCall(dict(context.invocation_metadata() or ()))
        if self.on_frame is None:
            self.calls.put_nowait(call)
        reader = asyncio.create_task(self._read_frames(call, context))
        try:
            while (response := await call.out.get()) is not None:
                if isinstance(response, ServiceError):
                    await _abort(context, response)
                else:
                    yield response
        finally:
            reader.cancel()

    async def _principal(self, _request: bytes, _context: Any) -> bytes:
        self.principal_calls += 1
        return self.principal.SerializeToString()

    async def _read_frames(self, call: PostCall, context: Any) -> None:
        while (data := await context.read()) is not aio.EOF:
            frame = decode_post_frame(data, payload_bytes=1 << 30, frame_bytes=1 << 30)
            if self.on_frame is None:
                call.frames.put_nowait(frame)
            else:
                self.on_frame(call, frame)
        call.half_closed.set()

    def _streaming_handler(self, request_type: Any) -> Callable[[bytes, Any], AsyncIterator[bytes]]:
        async def handler(data: bytes, context: Any) -> AsyncIterator[bytes]:
            request = request_type.FromString(data)
            self.requests.append(request)
            script = self.scripts.pop(0)
            responses = script(request) if callable(script) else _iterate_async(script)
            async for response in responses:
                if isinstance(response, ServiceError):
                    await _abort(context, response)
                else:
                    yield response

        return handler

    def _unary_handler(self, request_type: Any) -> Callable[[bytes, Any], Awaitable[bytes]]:
        async def handler(data: bytes, context: Any) -> bytes:
            request = request_type.FromString(data)
            self.requests.append(request)
            response = self.unary(request)
            if isinstance(response, ServiceError):
                await _abort(context, response)
            if isinstance(response, grpc.StatusCode):  # simulates a failure in gRPC itself
                await context.abort(response)
            encoded: bytes = response.SerializeToString()
            return encoded

        return handler


async def _iterate_async(responses: Iterable[bytes | ServiceError]) -> AsyncIterator[bytes | ServiceError]:
    for response in responses:
        yield response


async def forever() -> None:
    """Wait forever."""
    await asyncio.Event().wait()


async def _abort(context: Any, error: ServiceError) -> None:
    context.set_trailing_metadata((("grpc-status-details-bin", failure(error).trailer),))
    await context.abort(_CODES[error.grpc_status], error.message)


def list_response(*bodies: bytes, commit_size: int = 1 << 40, stale: bool = False) -> bytes:
    """Return a List or Tail response with the records of these batch bodies."""
    blocks = [block_from(decode_records(body)) for body in bodies]
    return encode_list_response(commit_size, blocks, stale=stale)
