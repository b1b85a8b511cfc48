"""The forms in which exporters, editors, log rotation and other operating systems put events into a body."""

from __future__ import annotations

import gzip
import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import zstandard

from replicad.gateway.compression import Coding, Decompressor


def _each(before: str, after: str) -> Callable[[list[str]], str]:
    return lambda events: "".join(before + event + after for event in events)


def _all(before: str, between: str, after: str) -> Callable[[list[str]], str]:
    return lambda events: before + between.join(events) + after


#: Those with "Records" in their name need each=/Records.
FRAMINGS = {
    "lines": _each("", "\n"),
    "lines of DOS": _all("", "\r\n", "\r\n\x1a"),
    "carriage returns": _each("", "\r"),
    "no separator": _each("", ""),
    "commas": _each("  ", ",\n\n"),
    "RFC 7464": _each("\x1e", "\n"),
    "NULs": _each("", "\0"),
    "joined files with byte order marks": _each("\ufeff", ""),
    "array": _all("[\n", ",\n", "\n]\n"),
    "pages": _each("[", "][]"),
    "Records": _all('{"before": [{}], "Records": [', ",", '], "after": {"a": "]"}}'),
    "Records in each file": _each('{"Records":[', "]}"),
}
ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-be")


class Compression(NamedTuple):
    declared: str  # as Content-Encoding
    compress: Callable[[bytes], bytes]


def _zstd_frames(body: bytes) -> bytes:
    skippable = b"\x50\x2a\x4d\x18\x02\0\0\0ab"
    checked = zstandard.ZstdCompressor(write_checksum=True, write_content_size=False)
    return skippable + checked.compress(body[:5]) + zstandard.compress(b"") + zstandard.compress(body[5:])


COMPRESSIONS = {
    "plain": Compression("", bytes),
    "plain, after a proxy has decoded it": Compression("gzip", bytes),
    "gzip": Compression("gzip", gzip.compress),
    "gzip files": Compression("", lambda body: gzip.compress(body[:5]) + gzip.compress(body[5:]) + bytes(9)),
    "gzip twice": Compression("gzip", lambda body: gzip.compress(gzip.compress(body))),
    "deflate": Compression("deflate", zlib.compress),
    "deflate without a header": Compression("deflate", lambda body: zlib.compress(body, wbits=-15)),
    "zstd": Compression("zstd", zstandard.compress),
    "zstd files": Compression("", _zstd_frames),
}


def decompressed(parts: Iterable[bytes], declared: str = "") -> Iterator[bytes]:
    """Yield the content of a source's body, without one layer of compression. Raises BadRequest."""
    decompressor = Decompressor(Coding(declared) if declared else None, detect=True)
    remaining = filter(None, parts)
    while not decompressor.is_done:
        if decompressor.needs_input:
            decompressor.add(next(remaining, b""))
        yield decompressor.read()
