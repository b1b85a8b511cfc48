"""A plain gRPC client for a single node's public API, without retries."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any

import pytest
from grpc import aio

from replicad.v1 import log_pb2 as pb
from replicad.wire.v1 import raw_pb2
from tests.support.rawlog import CALL_S, RawLog, new_id


class PublicLog:
    """A public API client that borrows the channel and credentials of a RawLog."""

    def __init__(self, log: RawLog) -> None:
        self._channel = log.channel
        self.metadata = log.metadata

    def call(self, method: str, **fields: Any) -> Any:
        """Start an RPC with a request built from ``fields``. PostStream starts without a request."""
        request_type = getattr(pb, f"{method}Request")
        response_type = getattr(pb, f"{method}Response")
        kind = {"PostStream": "stream_stream", "Tail": "unary_stream"}.get(method, "unary_unary")
        stub = getattr(self._channel, kind)(f"/replicad.v1.Log/{method}", _encode, response_type.FromString)
        argument = None if method == "PostStream" else request_type(**fields)
        return stub(argument, metadata=self.metadata, timeout=CALL_S, wait_for_ready=True)

    def post(self, **fields: Any) -> Any:
        fields.setdefault("id", new_id())
        return self.call("Post", **fields)

    async def pages(self, from_offset: int, **fields: Any) -> list[pb.ListResponse]:
        """Return all pages up to the end of the log."""
        pages = [await self.call("List", from_offset=from_offset, **fields)]
        while pages[-1].has_more:
            pages.append(await self.call("List", from_offset=pages[-1].next_offset, **fields))
        return pages


def _encode(request: Any) -> bytes:
    return request if isinstance(request, bytes) else bytes(request.SerializeToString())


async def failure(call: Awaitable[object]) -> tuple[str, pb.ErrorDetail]:
    """Assert that the RPC fails, and return its gRPC status name and error detail."""
    with pytest.raises(aio.AioRpcError) as caught:
        await call
    trailers: dict[str, Any] = dict(iter(caught.value.trailing_metadata()))
    [packed] = raw_pb2.RpcStatus.FromString(trailers["grpc-status-details-bin"]).details
    detail = pb.ErrorDetail()
    assert packed.Unpack(detail), caught.value
    return caught.value.code().name, detail


async def error_summary(call: Awaitable[object]) -> str:
    """Assert that the RPC fails, and return its status, error name and ``applied`` value as one string."""
    status, detail = await failure(call)
    return f"{status} {detail.name} {pb.Applied.Name(detail.applied)}"
