"""Read and decode the body of a request (RFC 9110, section 8.4)."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from aiohttp import HttpVersion11, web
from aiohttp.http import HttpProcessingError

from replicad.errors import TooLarge
from replicad.gateway.compression import Coding, Decompressor
from replicad.gateway.problems import IncompleteBody, RequestTimeout, UnsupportedEncoding

PART_BYTES = 128 << 10  # this much is read at a time
#: The most members (separately compressed pieces) of a single message. Each costs time, even if it is empty. bgzip
#: writes one for each 64 KiB.
MAX_MEMBERS = 1024

_CODINGS = {coding.value: coding for coding in Coding} | {"x-gzip": Coding.GZIP, "zlib": Coding.DEFLATE}


class Body:
    """The body of a request. Nothing is read, or asked for, before the first call of a method.

    Args:
        request: The request.
        max_bytes: The limit for the body, both as it is sent and decoded.
        remedy: What to do about a larger body.
        detect_compression: Decompress the body also if no header says that it is compressed, and allow any number of
            members. :mod:`replicad.gateway.ingest` needs this to parse the events in, for example, an uploaded .gz
            file. The caller must then limit the processor time, with ``TokenLimits.turn``.

    Raises:
        BadRequest, TooLarge: Also from each method.
    """

    def __init__(
        self, request: web.BaseRequest, *, max_bytes: float, remedy: str, detect_compression: bool = False
    ) -> None:
        self._request = request
        self._max_bytes = max_bytes
        self._remedy = remedy
        self._check_size(request.content_length or 0)
        declared = _declared_coding(request)
        self._layers: list[Decompressor] = []  # the outermost compression first
        if detect_compression:  # two layers, because a sender can compress a compressed file again
            self._layers = [Decompressor(declared, detect=True), Decompressor(None, detect=True)]
        elif declared:
            self._layers = [Decompressor(declared, detect=False, max_members=MAX_MEMBERS)]
        self._received_bytes = 0
        # Such a client sends its body only after the interim response "100 Continue".
        self._must_ask = (
            request.headers.get("Expect", "").lower() == "100-continue" and request.version == HttpVersion11
        )

    @property
    def size_bytes(self) -> int | None:
        """The size after decoding; None if only reading can show it.

        With ``detect_compression``, read a part first: only the first bytes show whether the body is compressed.
        """
        return None if any(layer.coding for layer in self._layers) else self._request.content_length

    @property
    def window_bytes(self) -> int:
        """The memory that decompression keeps until the end of the body."""
        return sum(layer.window_bytes for layer in self._layers)

    async def whole(self, *, timeout_s: float) -> bytes:
        """Return the body, which must arrive within ``timeout_s``."""
        content = self._request.content
        if content.is_eof() and self.size_bytes == content.total_bytes and not content.exception():
            return content.read_nowait()  # all of it has arrived and is not compressed, so no timer is needed
        parts = []
        try:
            async with asyncio.timeout(timeout_s):
                while part := await self._next_part(self._layers):
                    parts.append(part)
        except TimeoutError as exc:
            raise RequestTimeout(f"the body did not arrive within {timeout_s:g} s; post it again") from exc
        return b"".join(parts)

    async def part(self, *, timeout_s: float) -> bytes:
        """Return the next bytes, which must arrive within ``timeout_s``; b"" at the end."""
        try:
            async with asyncio.timeout(timeout_s):
                return await self._next_part(self._layers)
        except TimeoutError as exc:
            raise RequestTimeout(f"the sender was silent for {timeout_s:g} s; send the request again") from exc

    async def _next_part(self, layers: list[Decompressor]) -> bytes:
        """Return the next bytes that have passed these layers; b"" at the end."""
        if not layers:
            return await self._receive()
        *outer_layers, layer = layers
        while not layer.is_done:
            if layer.needs_input:
                layer.add(await self._next_part(outer_layers))
            else:
                await asyncio.sleep(0)  # lets other requests run: a small input can be much work
            part = layer.read()
            if layer.coding and any(outer.coding is Coding.ZSTD for outer in outer_layers):
                # zstd keeps its recent output in memory, as its "window". _transfer() in replicad.gateway.ingest
                # reserves that memory only after part() has returned. If this inner layer consumed zstd's output
                # without producing any, part() would not return, and the window would fill without being counted.
                raise UnsupportedEncoding("the zstd body contains compressed data; compress it only once")
            if part:
                self._check_size(layer.content_bytes)
                return part
        return b""

    async def _receive(self) -> bytes:
        """Return the next bytes as they were sent; b"" at the end."""
        if self._must_ask:
            self._must_ask = False
            with suppress(ConnectionError):
                await self._request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        try:
            received = await self._request.content.read(PART_BYTES)
        except (OSError, HttpProcessingError, web.RequestPayloadError) as exc:
            raise IncompleteBody("the body is incomplete or malformed; post it again") from exc
        self._received_bytes += len(received)
        self._check_size(self._received_bytes)
        return received

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > self._max_bytes:
            raise TooLarge(f"the body has more than {self._max_bytes} bytes; {self._remedy}")


def _declared_coding(request: web.BaseRequest) -> Coding | None:
    """Return the request's Content-Encoding. Raises UnsupportedEncoding."""
    content = _codings(request, "Content-Encoding")
    transfer = _codings(request, "Transfer-Encoding")
    coding = _CODINGS.get(",".join(content))  # None if there are several
    if (content and not coding) or transfer not in ([], ["chunked"]):
        raise UnsupportedEncoding(
            f"the gateway cannot decode {', '.join(content + transfer)[:32]!r}; send the body as it is, or with one"
            f" Content-Encoding of {', '.join(Coding)}"
        )
    return coding


def _codings(request: web.BaseRequest, header: str) -> list[str]:
    """Return the codings that all headers of this name list, except those that mean "not compressed"."""
    listed = ",".join(request.headers.getall(header, []))
    names = (name.strip(" \t").lower() for name in listed.split(","))
    return [name for name in names if name not in ("", "identity", "none", "utf-8")]  # the last two are common mistakes
