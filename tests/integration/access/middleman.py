"""An attacker between a master and a worker, who can change, drop and delay frames.

The master connects to the attacker's port instead of the worker's.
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

#: Maps an Append of the master to the frames that the worker gets instead.
Meddle = Callable[[pb.MasterFrame], Iterable[pb.MasterFrame]]


def honest(frame: pb.MasterFrame) -> Iterable[pb.MasterFrame]:
    return (frame,)


class Middleman:
    """Listen at ``address``, forward everything to ``worker`` and back, and change every batch."""

    def __init__(self, address: str, worker: str) -> None:
        self._worker = worker
        self.meddle: Meddle = honest
        self.meddled = 0  # batches that were not forwarded unchanged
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
            onward = asyncio.create_task(self._onward(context, call))
            try:
                with contextlib.suppress(aio.AioRpcError):  # an error from the worker ends the master's stream
                    while (data := await call.read()) is not aio.EOF:
                        await context.write(data)
            finally:
                onward.cancel()
                call.cancel()

    async def _onward(self, context: Any, call: Any) -> None:
        with contextlib.suppress(aio.AioRpcError, asyncio.InvalidStateError):  # the worker has hung up
            while (data := await context.read()) is not aio.EOF:
                frame = pb.MasterFrame.FromString(cast(bytes, data))
                frames = [frame]
                if frame.WhichOneof("kind") == "append":
                    frames = list(self.meddle(frame))
                    self.meddled += frames != [frame]
                for each in frames:
                    await call.write(each.SerializeToString())
            await call.done_writing()
