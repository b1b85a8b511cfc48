"""Read and decode request bodies (RFC 9110, section 8.4)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from aiohttp import HttpVersion11, web
from aiohttp.http import HttpProcessingError

from replicad.errors import TooLarge
from replicad.gateway.problems import IncompleteBody, RequestTimeout, UnsupportedEncoding
from replicad.ingest.compression import STEP_BYTES, Coding, Decompressor
from replicad.ingest.stream import PART_BYTES

#: Maximum number of compressed members in a single message, since even empty members cost CPU time. bgzip writes one
#: member per 64 KiB.
MAX_MEMBERS = 1024

# Padding costs CPU time but produces no records, so no rate limit covers it. A body may expand at full speed to:
FREE_BYTES = 17 << 20  # more than the largest event or OTLP request, which is parsed only once it is complete
FREE_PER_RECEIVED_BYTE = 128  # plus this multiple of its compressed size
FREE_PER_EVENT_BYTE = 8  # plus this multiple of the events found so far

_CODINGS = {coding.value: coding for coding in Coding} | {"x-gzip": Coding.GZIP, "zlib": Coding.DEFLATE}


class Body:
    """A lazily read request body. Nothing is read, and "100 Continue" is not sent, until a method is called.

    Args:
        request: The HTTP request.
        max_bytes: Size limit, applied both before and after decompression.
        remedy: Advice to include in the error for an oversized body.
        detect_compression: Decompress the body even if no header declares compression, and allow any number of members.
            :mod:`replicad.gateway.ingest` uses this for uploads such as .gz files. The caller must then limit CPU time
            with ``TokenLimits.time_slice``.
        throttle: Awaited after each decompression step beyond the free amount.

    Raises:
        BadRequest, TooLarge: The body is invalid or oversized. The read methods raise these too.
    """

    def __init__(
        self,
        request: web.BaseRequest,
        *,
        max_bytes: float,
        remedy: str,
        detect_compression: bool = False,
        throttle: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._request = request
        self._max_bytes = max_bytes
        self._remedy = remedy
        self._content_length = request.content_length
        self._check_size(self._content_length or 0)
        declared = _declared_coding(request)
        self._layers: list[Decompressor] = []  # outermost first
        if detect_compression:  # two layers, because a sender may compress an already compressed file
            self._layers = [Decompressor(declared, detect=True), Decompressor(None, detect=True)]
        elif declared:
            self._layers = [Decompressor(declared, detect=False, max_members=MAX_MEMBERS)]
        self._received_bytes = 0
        self._throttle = throttle
        self._expanded_bytes = 0  # by all layers
        self.event_bytes = 0  # updated by the caller
        # A client that sets this header waits for "100 Continue" before sending the body.
        self._expects_continue = (
            request.headers.get("Expect", "").lower() == "100-continue" and request.version == HttpVersion11
        )

    @property
    def size_bytes(self) -> int | None:
        """The size of the decoded body in bytes, or None if it is not known in advance.

        If ``detect_compression`` is set, call :meth:`part` first, because compression is detected from the leading
        bytes.
        """
        return None if self._layers and any(layer.coding for layer in self._layers) else self._content_length

    @property
    def window_bytes(self) -> int:
        """The memory, in bytes, that decompression requires while the body is being read."""
        return sum(layer.window_bytes for layer in self._layers)

    async def read_all(self, *, timeout_s: float) -> bytes:
        """Read the entire body, which must arrive within ``timeout_s``."""
        content = self._request.content
        if content.is_eof() and self.size_bytes == content.total_bytes and not content.exception():
            return content.read_nowait()  # fully received and uncompressed, so no timer is needed
        parts = []
        try:
            async with asyncio.timeout(timeout_s):
                while part := await self._next_part(self._layers):
                    parts.append(part)
        except TimeoutError as exc:
            raise RequestTimeout(f"the body did not arrive within {timeout_s:g} s; retry the request") from exc
        return b"".join(parts)

    async def part(self, *, timeout_s: float) -> bytes:
        """Read the next chunk of the decoded body, waiting up to ``timeout_s``. Return b"" at EOF."""
        try:
            async with asyncio.timeout(timeout_s):
                return await self._next_part(self._layers)
        except TimeoutError as exc:
            raise RequestTimeout(f"no data received for {timeout_s:g} s; retry the request") from exc

    async def _next_part(self, layers: list[Decompressor]) -> bytes:
        """Read the next chunk of the body and decompress it with ``layers``. Return b"" at EOF."""
        if not layers:
            return await self._receive()
        *outer_layers, layer = layers
        while not layer.is_done:
            if layer.needs_input:
                layer.add(await self._next_part(outer_layers))
            else:
                await asyncio.sleep(0)  # yield to other requests, since even a small input can be slow to decode
            part = layer.read()
            if layer.coding and any(outer.coding is Coding.ZSTD for outer in outer_layers):
                # zstd keeps a window of recent output in memory, which _transfer() in replicad.gateway.ingest only
                # accounts for after part() returns. If this inner layer consumed zstd's output without producing any,
                # part() would not return and the window would grow unaccounted for.
                raise UnsupportedEncoding(
                    "nested compression inside a zstd body is not supported; compress the body only once"
                )
            if layer.coding:
                is_full_step = not (layer.needs_input or layer.is_done)  # even if it found only empty members
                await self._charge(max(len(part), STEP_BYTES) if is_full_step else len(part))
            if part:
                self._check_size(layer.content_bytes)
                return part
        return b""

    async def _charge(self, size_bytes: int) -> None:
        """Count decompressed bytes, or wait for the throttle if they exceed the free amount."""
        earned_bytes = FREE_PER_RECEIVED_BYTE * self._received_bytes + FREE_PER_EVENT_BYTE * self.event_bytes
        if self._throttle and self._expanded_bytes > FREE_BYTES + earned_bytes:
            await self._throttle()
        else:
            self._expanded_bytes += size_bytes

    async def _receive(self) -> bytes:
        """Return the next raw bytes from the client, or b"" at EOF."""
        if self._expects_continue:
            self._expects_continue = False
            with suppress(ConnectionError):
                await self._request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        try:
            received = await self._request.content.read(PART_BYTES)
        except (OSError, HttpProcessingError, web.RequestPayloadError) as exc:
            raise IncompleteBody("the body is incomplete or malformed; retry the request") from exc
        self._received_bytes += len(received)
        self._check_size(self._received_bytes)
        return received

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > self._max_bytes:
            raise TooLarge(f"the body exceeds {self._max_bytes} bytes; {self._remedy}")


def _declared_coding(request: web.BaseRequest) -> Coding | None:
    """Return the request's Content-Encoding. Raises UnsupportedEncoding."""
    if "Content-Encoding" not in request.headers and "Transfer-Encoding" not in request.headers:
        return None
    content = _codings(request, "Content-Encoding")
    transfer = _codings(request, "Transfer-Encoding")
    coding = _CODINGS.get(",".join(content))  # None if there are several
    if (content and not coding) or transfer not in ([], ["chunked"]):
        raise UnsupportedEncoding(
            f"the gateway cannot decode {', '.join(content + transfer)[:32]!r}; send the body uncompressed or use a"
            f" single supported Content-Encoding: {', '.join(Coding)}"
        )
    return coding


def _codings(request: web.BaseRequest, header: str) -> list[str]:
    """Return the codings listed in all occurrences of ``header``, ignoring no-op values such as "identity"."""
    listed = ",".join(request.headers.getall(header, []))
    names = (name.strip(" \t").lower() for name in listed.split(","))
    return [name for name in names if name not in ("", "identity", "none", "utf-8")]  # the last two are common mistakes
