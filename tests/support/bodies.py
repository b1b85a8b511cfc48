"""Request body framings, encodings and compressions, as produced by exporters, editors and log rotation tools."""

from __future__ import annotations

import gzip
import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import zstandard

from replicad.ingest.compression import Coding, Decompressor


def _wrap_each(before: str, after: str) -> Callable[[list[str]], str]:
    return lambda events: "".join(before + event + after for event in events)


def _join(before: str, between: str, after: str) -> Callable[[list[str]], str]:
    return lambda events: before + between.join(events) + after


#: Framings with "Records" in their name require each=/Records.
FRAMINGS = {
    "lines": _wrap_each("", "\n"),
    "lines of DOS": _join("", "\r\n", "\r\n\x1a"),
    "carriage returns": _wrap_each("", "\r"),
    "no separator": _wrap_each("", ""),
    "commas": _wrap_each("  ", ",\n\n"),
    "RFC 7464": _wrap_each("\x1e", "\n"),
    "NULs": _wrap_each("", "\0"),
    "joined files with byte order marks": _wrap_each("\ufeff", ""),
    "array": _join("[\n", ",\n", "\n]\n"),
    "pages": _wrap_each("[", "][]"),
    "Records": _join('{"before": [{}], "Records": [', ",", '], "after": {"a": "]"}}'),
    "Records in each file": _wrap_each('{"Records":[', "]}"),
}
ENCODINGS = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-be")


class Compression(NamedTuple):
    declared: str  # the Content-Encoding header
    compress: Callable[[bytes], bytes]


def _zstd_frames(body: bytes) -> bytes:
    skippable = b"\x50\x2a\x4d\x18\x02\0\0\0ab"
    with_checksum = zstandard.ZstdCompressor(write_checksum=True, write_content_size=False)
    return skippable + with_checksum.compress(body[:5]) + zstandard.compress(b"") + zstandard.compress(body[5:])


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
    """Remove one layer of compression from a request body and yield the result. Raises BadRequest if it is invalid."""
    decompressor = Decompressor(Coding(declared) if declared else None, detect=True)
    remaining = filter(None, parts)
    while not decompressor.is_done:
        if decompressor.needs_input:
            decompressor.add(next(remaining, b""))
        yield decompressor.read()
