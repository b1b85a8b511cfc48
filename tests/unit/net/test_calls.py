"""gRPC must not swallow a task's cancellation, or stopped dialers and closed clients would reconnect."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest
from grpc import aio


@pytest.mark.parametrize("status", [grpc.StatusCode.OK, grpc.StatusCode.UNAVAILABLE])
async def test_cancellation_propagates_while_a_call_ends(status: grpc.StatusCode) -> None:
    async def handle(_: AsyncIterator[bytes], context: Any) -> None:
        context.set_code(status)

    server = aio.server()
    methods: dict[str, Any] = {"End": grpc.stream_stream_rpc_method_handler(handle)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Test", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
            method: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream("/Test/End")
            for _ in range(200):  # the race is rare
                call = method()
                reader = asyncio.create_task(call.read())
                call.add_done_callback(lambda _, task=reader: task.cancel())  # type: ignore[misc]
                await asyncio.gather(reader, return_exceptions=True)
                assert reader.cancelled() == bool(reader.cancelling())
    finally:
        await server.stop(None)
