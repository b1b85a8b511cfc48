"""Send responses, and drop clients that do not read them.

The endpoints send a response themselves, instead of returning it to aiohttp. So sending has a timeout, and a large
response counts for the limits of its token until the client has it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from itertools import chain

from aiohttp import web

from replicad.gateway.connections import send_timeout_s
from replicad.gateway.problems import (
    HEADERS,
    json_response,
)

WRITE_BYTES = 64 << 10  # this much of a response is encoded and sent at a time


def text_response(text: str) -> web.Response:
    """Return a response of the type text/plain."""
    return web.Response(text=text, headers=HEADERS)


async def send_json(request: web.BaseRequest, parts: Iterable[str]) -> web.StreamResponse:
    """Send a JSON text. A large one is encoded only as fast as the client reads it."""
    chunks = in_chunks(parts)
    first = next(chunks)
    # Only the last chunk can be short, so this one is the whole text.
    if len(first) < WRITE_BYTES:
        return await send(request, json_response(first.decode()))
    response = web.StreamResponse(headers={**HEADERS, "Content-Type": "application/json"})
    if request.method != "HEAD":
        await write_all(request, response, chain([first], chunks, [b"\n"]))
    return await send(request, response)


async def write_all(request: web.BaseRequest, response: web.StreamResponse, chunks: Iterable[bytes]) -> bool:
    """Send parts of a response. Return False if the client has left or does not read."""
    for chunk in chunks:
        if not await write(request, response, chunk):
            return False
        await asyncio.sleep(0)  # lets other requests run: a write to a fast client never waits
    return True


async def send(request: web.BaseRequest, response: web.StreamResponse) -> web.StreamResponse:
    """Send a response, or the end of a stream."""
    if response.status == 401 and not request.headers.get("Authorization", "").lower().startswith("bearer"):
        # Basic is not offered after a bearer token: on the status page, the browser would show its own password dialog.
        response.headers.add("WWW-Authenticate", 'Basic realm="replicad"')
    if not request.content.is_eof():
        # The body is unread, and the client may or may not send its rest. We could not tell where the next request
        # begins.
        response.force_close()
    await write(request, response, None)
    return response


async def write(request: web.BaseRequest, response: web.StreamResponse, data: bytes | None) -> bool:
    """Send a part of a response; None ends it. Return False, and drop the client, if it has left or does not read."""
    transport = request.transport
    if transport is None or transport.is_closing():
        return False
    try:
        async with asyncio.timeout(send_timeout_s(request)):
            await response.prepare(request)
            if data is None:
                await response.write_eof()
            else:
                await response.write(data)
    except OSError:  # also TimeoutError
        transport.abort()
        return False
    return True


def in_chunks(parts: Iterable[str]) -> Iterator[bytes]:
    """Yield the text in chunks of at least WRITE_BYTES; only the last one may be smaller."""
    pending: list[str] = []
    size_bytes = 0
    for part in parts:
        pending.append(part)
        size_bytes += len(part)
        if size_bytes >= WRITE_BYTES:
            yield "".join(pending).encode()
            pending = []
            size_bytes = 0
    if pending:
        yield "".join(pending).encode()
