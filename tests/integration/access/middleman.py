"""A man-in-the-middle attacker that can modify, drop and delay the frames that a master sends to a worker.

The master must be configured with the attacker's address in place of the worker's.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Any, Self, cast

import grpc
from grpc import aio

from replicad.wire.v1 import replication_pb2 as pb
from tests.support.fake_master import REPLICATE
from tests.support.rawlog import OPTIONS

#: Maps an Append frame from the master to the frames that the worker receives in its place.
Tamper = Callable[[pb.MasterFrame], Iterable[pb.MasterFrame]]


def honest(frame: pb.MasterFrame) -> Iterable[pb.MasterFrame]:
    return (frame,)


class Middleman:
    """A proxy from ``address`` to ``worker`` that passes every batch through ``tamper``."""

    def __init__(self, address: str, worker: str) -> None:
        self._worker = worker
        self.tamper: Tamper = honest
        self.tampered = 0  # the number of batches that were not forwarded unchanged
        self._server = aio.server(options=OPTIONS)
        methods: dict[str, Any] = {"Replicate": grpc.stream_stream_rpc_method_handler(self._replicate)}
        handler = grpc.method_handlers_generic_handler("replicad.wire.v1.Replication", methods)
        self._server.add_generic_rpc_handlers((handler,))
        self._server.add_insecure_port(address)

    async def __aenter__(self) -> Self:
        await self._server.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._server.stop(0)

    async def _replicate(self, _: object, context: Any) -> None:
        metadata = [pair for pair in context.invocation_metadata() if pair[0] == "authorization"]
        async with aio.insecure_channel(self._worker, options=OPTIONS) as channel:
            replicate: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(REPLICATE)
            call = replicate(metadata=metadata)
            forwarding = asyncio.create_task(self._forward_to_worker(context, call))
            try:
                with contextlib.suppress(aio.AioRpcError):  # a worker error closes the master's stream
                    while (data := await call.read()) is not aio.EOF:
                        await context.write(data)
            finally:
                forwarding.cancel()
                call.cancel()

    async def _forward_to_worker(self, context: Any, call: Any) -> None:
        with contextlib.suppress(aio.AioRpcError, asyncio.InvalidStateError):  # the worker closed the stream
            while (data := await context.read()) is not aio.EOF:
                frame = pb.MasterFrame.FromString(cast(bytes, data))
                frames = [frame]
                if frame.WhichOneof("kind") == "append":
                    frames = list(self.tamper(frame))
                    if frames != [frame]:
                        self.tampered += 1
                for outgoing in frames:
                    await call.write(outgoing.SerializeToString())
            await call.done_writing()
