"""Test that RPC helpers propagate task cancellation; otherwise stopped dialers and closed clients would reconnect."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import grpc
import pytest
from grpc import aio

from replicad.net.calls import next_message
from tests.support.ending_call import EndingCall, socket_closed_error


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
            for _ in range(50):  # not every call hits the race
                call = method()
                reader = asyncio.create_task(next_message(call))
                call.add_done_callback(lambda _, task=reader: task.cancel())  # type: ignore[misc]
                await asyncio.gather(reader, return_exceptions=True)
                assert reader.cancelled() == bool(reader.cancelling())
    finally:
        await server.stop(None)


@pytest.mark.parametrize("end", [None, socket_closed_error])
async def test_a_read_timeout_is_raised_as_a_timeout(end: Callable[[], Exception] | None) -> None:
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await next_message(EndingCall(end))


async def test_the_end_of_a_call_is_reported_to_an_uncancelled_reader() -> None:
    class Broken:
        async def read(self) -> bytes:
            raise socket_closed_error()

    with pytest.raises(aio.AioRpcError):
        await next_message(Broken())
