"""Read and decode the body of a request (RFC 9110, section 8.4)."""

from __future__ import annotations

import asyncio
import zlib
from contextlib import suppress

from aiohttp import HttpVersion11, web
from aiohttp.http import HttpProcessingError

from replicad.errors import BadRequest, TooLarge
from replicad.gateway.problems import IncompleteBody, RequestTimeout, UnsupportedEncoding

PART_BYTES = 128 << 10  # that are read at a time
MAX_MEMBERS = 1024  # of a gzip body; each costs time, even if it is empty. bgzip writes one for each 64 KiB

_GZIP = 16 + zlib.MAX_WBITS


class Body:
    """The body of a request, of at most ``max_bytes``, both as it is sent and decoded. ``remedy`` is for a larger one.

    All methods raise BadRequest or TooLarge. Nothing is read, or asked for, before the first call of one.
    """

    def __init__(self, request: web.BaseRequest, *, max_bytes: float, remedy: str) -> None:
        self._request, self._max_bytes, self._remedy = request, max_bytes, remedy
        self._check_size(request.content_length or 0)
        self._gunzip = _Gunzip() if _is_gzip(request) else None
        #: The size after decoding; None if only reading can show it.
        self.size_bytes = None if self._gunzip else request.content_length
        self._received_bytes = self._decoded_bytes = 0
        self._must_ask = (
            request.headers.get("Expect", "").lower() == "100-continue" and request.version == HttpVersion11
        )

    async def whole(self, *, timeout_s: float) -> bytes:
        """Return the body, which must arrive within ``timeout_s``."""
        content, parts = self._request.content, []
        if content.is_eof() and self.size_bytes == content.total_bytes and not content.exception():
            return content.read_nowait()  # it came with the head
        try:
            async with asyncio.timeout(timeout_s):
                while part := await self._next_part():
                    parts.append(part)
        except TimeoutError as exc:
            raise RequestTimeout(f"the body did not arrive within {timeout_s:g} s; post it again") from exc
        return b"".join(parts)

    async def part(self, *, timeout_s: float) -> bytes:
        """Return the next bytes, which must arrive within ``timeout_s``; b"" at the end."""
        try:
            async with asyncio.timeout(timeout_s):
                return await self._next_part()
        except TimeoutError as exc:
            raise RequestTimeout(f"the sender was silent for {timeout_s:g} s; send the request again") from exc

    async def _next_part(self) -> bytes:
        if self._gunzip is None:
            return await self._receive()
        while not (part := self._gunzip.read()):
            if not (received := await self._receive()):
                self._gunzip.finish()
                break
            self._gunzip.add(received)
        self._decoded_bytes += len(part)
        self._check_size(self._decoded_bytes)
        return part

    async def _receive(self) -> bytes:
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


def _is_gzip(request: web.BaseRequest) -> bool:
    """Return whether the body is compressed with gzip. Raises UnsupportedEncoding if it has another encoding."""
    content, transfer = _codings(request, "Content-Encoding"), _codings(request, "Transfer-Encoding")
    if content not in ([], ["gzip"], ["x-gzip"]) or transfer not in ([], ["chunked"]):
        raise UnsupportedEncoding(
            f"the gateway cannot decode {', '.join(content + transfer)[:32]!r}; send the body as it is, or with"
            " `Content-Encoding: gzip`"
        )
    return bool(content)


def _codings(request: web.BaseRequest, header: str) -> list[str]:
    names = (each.strip(" \t").lower() for each in ",".join(request.headers.getall(header, [])).split(","))
    return [name for name in names if name not in ("", "identity")]


class _Gunzip:
    """Decodes a gzip body (RFC 1952) part by part. The methods raise BadRequest."""

    def __init__(self) -> None:
        self._member, self._members, self._unread = zlib.decompressobj(_GZIP), 1, b""

    def add(self, received: bytes) -> None:
        self._unread += received

    def read(self) -> bytes:
        """Return at most PART_BYTES of the content; b"" if more must be added first."""
        while True:
            if self._member.eof:
                if not self._unread:
                    return b""
                self._member, self._members = zlib.decompressobj(_GZIP), self._members + 1
            if self._members > MAX_MEMBERS:
                raise BadRequest(f"the body has more than {MAX_MEMBERS} gzip members; compress it in one piece")
            try:
                content = self._member.decompress(self._unread, PART_BYTES)
            except zlib.error as exc:
                raise BadRequest("the body is not valid gzip; compress it, or omit Content-Encoding") from exc
            self._unread = self._member.unused_data if self._member.eof else self._member.unconsumed_tail
            if content or not self._member.eof:
                return content

    def finish(self) -> None:
        """Check that the body is complete."""
        if not self._member.eof:
            raise BadRequest("the gzip body is incomplete; post it again")
