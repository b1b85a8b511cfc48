"""A stock gRPC client of the public API for one node, without retries."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any

import pytest
from grpc import aio

from replicad.v1 import log_pb2 as pb
from replicad.wire.v1 import raw_pb2
from tests.support.rawlog import CALL_S, RawLog, new_id


class PublicLog:
    """Uses the channel and the metadata of a RawLog."""

    def __init__(self, log: RawLog) -> None:
        self._channel, self.metadata = log.channel, log.metadata

    def call(self, method: str, **fields: Any) -> Any:
        """Start a call with these fields in its request; PostStream has none."""
        request, response = getattr(pb, f"{method}Request"), getattr(pb, f"{method}Response")
        kind = {"PostStream": "stream_stream", "Tail": "unary_stream"}.get(method, "unary_unary")
        stub = getattr(self._channel, kind)(f"/replicad.v1.Log/{method}", _encode, response.FromString)
        argument = None if method == "PostStream" else request(**fields)
        return stub(argument, metadata=self.metadata, timeout=CALL_S, wait_for_ready=True)

    def post(self, **fields: Any) -> Any:
        return self.call("Post", **{"id": new_id()} | fields)

    async def pages(self, from_offset: int, **fields: Any) -> list[pb.ListResponse]:
        """Return all pages up to the end of the log."""
        pages = [await self.call("List", from_offset=from_offset, **fields)]
        while pages[-1].has_more:
            pages.append(await self.call("List", from_offset=pages[-1].next_offset, **fields))
        return pages


def _encode(request: Any) -> bytes:
    return request if isinstance(request, bytes) else bytes(request.SerializeToString())


async def failure(call: Awaitable[object]) -> tuple[str, pb.ErrorDetail]:
    """Return the name of the gRPC status and the detail of a call that a node fails."""
    with pytest.raises(aio.AioRpcError) as caught:
        await call
    trailers: dict[str, Any] = dict(iter(caught.value.trailing_metadata()))
    [packed] = raw_pb2.RpcStatus.FromString(trailers["grpc-status-details-bin"]).details
    detail = pb.ErrorDetail()
    assert packed.Unpack(detail), caught.value
    return caught.value.code().name, detail


async def verdict(call: Awaitable[object]) -> str:
    """Return the status, the error's name and ``applied`` of a call that a node fails."""
    status, detail = await failure(call)
    return f"{status} {detail.name} {pb.Applied.Name(detail.applied)}"
