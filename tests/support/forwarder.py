"""A TCP forwarder that simulates a different client address or a slow connection."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress


@asynccontextmanager
async def forwarding_from(source: str, address: str, *, delay_s: float = 0.0) -> AsyncIterator[str]:
    """Yield an address that forwards to ``address`` from the IP address ``source``, adding ``delay_s`` each way."""
    host, _, port = address.rpartition(":")
    tasks: set[asyncio.Task[None]] = set()

    async def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        upstream_reader, upstream_writer = await asyncio.open_connection(host, int(port), local_addr=(source, 0))
        tasks.add(asyncio.create_task(_relay(reader, upstream_writer, delay_s)))
        tasks.add(asyncio.create_task(_relay(upstream_reader, writer, delay_s)))

    server = await asyncio.start_server(on_connection, "127.0.0.1", 0)
    try:
        listen_host, listen_port = server.sockets[0].getsockname()
        yield f"{listen_host}:{listen_port}"
    finally:
        server.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
    try:
        with suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                await asyncio.sleep(delay_s)
                writer.write(data)
                await writer.drain()
    finally:
        writer.close()
