"""Send HTTP responses, disconnecting clients that stop reading.

Endpoints send their own responses instead of leaving that to aiohttp. This lets the gateway enforce a send timeout and
charge a large response to the token's limits until it has been delivered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from itertools import chain

from aiohttp import web

from replicad.gateway.connections import set_sending, slow_down_flood
from replicad.gateway.problems import (
    HEADERS,
    json_response,
)
from replicad.process import exposition

WRITE_BYTES = 64 << 10  # chunk size for encoding and sending responses


def text_response(text: str) -> web.Response:
    """Return a text/plain response."""
    return web.Response(text=text, headers=HEADERS)


async def send_metrics(request: web.BaseRequest, text: bytes) -> web.StreamResponse:
    """Send metrics in the Prometheus text format."""
    return await send(request, web.Response(body=text, headers={**HEADERS, "Content-Type": exposition.CONTENT_TYPE}))


async def send_json(request: web.BaseRequest, parts: Iterable[str]) -> web.StreamResponse:
    """Send a JSON document. Large documents are encoded only as fast as the client reads them."""
    chunks = in_chunks(parts)
    first = next(chunks)
    # Only the last chunk can be short, so a short first chunk is the entire document.
    if len(first) < WRITE_BYTES:
        return await send(request, json_response(first.decode()))
    response = web.StreamResponse(headers={**HEADERS, "Content-Type": "application/json"})
    if request.method != "HEAD":
        await write_all(request, response, chain([first], chunks, [b"\n"]))
    return await send(request, response)


async def write_all(request: web.BaseRequest, response: web.StreamResponse, chunks: Iterable[bytes]) -> bool:
    """Send response chunks. Return False if the client has disconnected or stopped reading."""
    for chunk in chunks:
        if not await write(request, response, chunk):
            return False
        await asyncio.sleep(0)  # yield to other requests, since writes to a fast client never block
    return True


async def send(request: web.BaseRequest, response: web.StreamResponse) -> web.StreamResponse:
    """Send a complete response, or finish a streaming one."""
    await slow_down_flood(request, response)
    if response.status == 401 and not request.headers.get("Authorization", "").lower().startswith("bearer"):
        # Do not offer Basic to bearer token clients, or the browser would show a password dialog over the web UI.
        response.headers.add("WWW-Authenticate", 'Basic realm="replicad"')
    if not request.content.is_eof():
        # The client may or may not send the rest of the unread body, so we cannot tell where the next request starts.
        response.force_close()
    await write(request, response, None)
    return response


async def write(request: web.BaseRequest, response: web.StreamResponse, data: bytes | None) -> bool:
    """Send a chunk, or finish the response if ``data`` is None.

    If the client has disconnected or stopped reading, abort the connection and return False.
    """
    transport = request.transport
    if transport is None or transport.is_closing():
        return False
    set_sending(request, True)
    try:
        await response.prepare(request)
        if data is None:
            await response.write_eof()
        else:
            await response.write(data)
    except OSError:
        transport.abort()
    finally:
        set_sending(request, False)
    return not transport.is_closing()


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
