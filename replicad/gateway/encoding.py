"""Decode the body of a request (RFC 9110, section 8.4)."""

from __future__ import annotations

import zlib

from aiohttp import web

from replicad.errors import BadRequest
from replicad.gateway.problems import UnsupportedEncoding

MAX_MEMBERS = 1024  # of a gzip body; each costs time, even if it is empty. bgzip writes one for each 64 KiB

_GZIP = 16 + zlib.MAX_WBITS


def is_gzip(request: web.BaseRequest) -> bool:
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


class Gunzip:
    """Decodes a gzip body (RFC 1952) part by part. The methods raise BadRequest."""

    def __init__(self) -> None:
        self._member, self._members = zlib.decompressobj(_GZIP), 1

    def decode(self, part: bytes, *, at_most_bytes: int) -> bytes:
        """Return the content of the next part. If it has ``at_most_bytes``, the rest is lost: refuse the body then."""
        content = bytearray()
        while part and len(content) < at_most_bytes:
            if self._member.eof:
                self._member, self._members = zlib.decompressobj(_GZIP), self._members + 1
            if self._members > MAX_MEMBERS:
                raise BadRequest(f"the body has more than {MAX_MEMBERS} gzip members; compress it in one piece")
            try:
                content += self._member.decompress(part, at_most_bytes - len(content))
            except zlib.error as exc:
                raise BadRequest("the body is not valid gzip; compress it, or omit Content-Encoding") from exc
            part = self._member.unused_data
        return bytes(content)

    def finish(self) -> None:
        """Check that the body is complete."""
        if not self._member.eof:
            raise BadRequest("the gzip body is incomplete; post it again")
