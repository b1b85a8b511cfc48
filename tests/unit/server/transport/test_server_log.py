"""Tests for filtering gRPC's own server log messages."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import grpc
import pytest
from grpc import aio

from replicad.server.transport.server import _is_relevant


@pytest.fixture
def _filtered() -> Iterator[None]:
    logger = logging.getLogger("grpc._cython.cygrpc")
    logger.addFilter(_is_relevant)
    yield
    logger.removeFilter(_is_relevant)


@pytest.mark.usefixtures("_filtered")
async def test_a_call_ended_by_server_shutdown_is_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    stopped, ended = asyncio.Event(), asyncio.Event()

    async def late(_: bytes, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        await context.write(b"first")
        try:
            with suppress(asyncio.CancelledError):
                await stopped.wait()
            await stopped.wait()
            await context.write(b"last")
        finally:
            ended.set()

    server = aio.server()
    handlers: dict[str, Any] = {"Late": grpc.unary_stream_rpc_method_handler(late)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test.Service", handlers),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        call: aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream("/test.Service/Late")
        assert await call(b"").read() == b"first"
        await server.stop(0.01)
        stopped.set()
        await ended.wait()
        await asyncio.sleep(0)  # gRPC logs once the handler has ended
    assert caplog.messages == []
