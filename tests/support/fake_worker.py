"""A fake worker that sends arbitrary responses to a real master."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import grpc
from grpc import aio

from replicad.wire.frames import decode_master_frame, encode_worker_frame

#: Handles one replication stream, given functions to receive and to send a frame.
Behavior = Callable[[Callable[[], Awaitable[Any]], Callable[[Any], Awaitable[None]]], Awaitable[None]]


@asynccontextmanager
async def fake_worker(
    address: str, behavior: Behavior, *, credentials: grpc.ServerCredentials | None = None
) -> AsyncIterator[None]:
    """Listen at ``address`` and run ``behavior`` on every stream. Pass ``credentials`` to enable TLS."""

    async def replicate(_: object, context: Any) -> None:
        async def receive() -> Any:
            data = await context.read()
            return None if data is aio.EOF else decode_master_frame(data)

        async def send(frame: Any) -> None:
            await context.write(frame if isinstance(frame, bytes) else encode_worker_frame(frame))

        await behavior(receive, send)

    server = aio.server()
    methods: dict[str, Any] = {"Replicate": grpc.stream_stream_rpc_method_handler(replicate)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("replicad.wire.v1.Replication", methods),))
    if credentials is None:
        server.add_insecure_port(address)
    else:
        server.add_secure_port(address, credentials)
    await server.start()
    try:
        yield
    finally:
        await server.stop(0)
