"""Incremental, I/O-free decompression of gzip (RFC 1952), deflate (RFC 1950 and 1951) and zstd (RFC 8878).

A request body may consist of several concatenated compressed streams, called *members* (frames in zstd). Sizes declared
in the body are never trusted. Instead, each decompression step produces at most STEP_BYTES, so the caller can enforce
its own size limit.
"""

from __future__ import annotations

import math
import re
import sys
import zlib
from enum import StrEnum

from replicad.errors import BadRequest

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

STEP_BYTES = 128 << 10  # also the maximum zstd block size
ZSTD_WINDOW_BYTES = 8 << 20  # the limit for HTTP (RFC 9659); `zstd -19` stays within it
STEPS = 64  # maximum steps per read, since empty members and blocks cost time without producing output
INPUT_BYTES = 16 << 10  # input per step; kept small because the decoders copy unconsumed input


class Coding(StrEnum):
    """Supported Content-Encoding values."""

    GZIP = "gzip"
    DEFLATE = "deflate"
    ZSTD = "zstd"


# zlib's `wbits` argument also selects the header format.
_GZIP_WBITS = 16 + zlib.MAX_WBITS
_ZLIB_WBITS = zlib.MAX_WBITS
_RAW_DEFLATE_WBITS = -zlib.MAX_WBITS

_MAGIC_BYTES = 4
_SKIPPABLE_FRAME = re.compile(rb"[\x50-\x5f]\x2a\x4d\x18")  # pzstd output starts with such a frame
#: Magic numbers. Plain text, JSON and OTLP requests never start with these bytes.
_MAGIC = {
    Coding.GZIP: re.compile(rb"\x1f\x8b\x08"),
    Coding.DEFLATE: re.compile(rb"\x78[\x9c\xda]"),
    Coding.ZSTD: re.compile(rb"\x28\xb5\x2f\xfd|" + _SKIPPABLE_FRAME.pattern),
}


class Decompressor:
    """Decodes one layer of compression.

    Call :meth:`read` until ``is_done`` is set. Whenever ``needs_input`` is set, supply more data with :meth:`add`.

    Args:
        declared: The coding declared by the sender, if any.
        detect: Detect the coding from the leading bytes, overriding ``declared``. Uncompressed data passes through.
        max_members: Maximum number of members to accept.
    """

    def __init__(self, declared: Coding | None, *, detect: bool, max_members: float = math.inf) -> None:
        self.coding = declared
        self.needs_input = True
        self.is_done = False
        self.content_bytes = 0  # total returned by read()
        self._must_detect = detect
        self._max_members = max_members
        self._unread = bytearray()  # input not yet decompressed
        self._has_all_input = False
        self._member: _ZlibMember | _ZstdFrame | None = None  # None between members
        self._members = 0  # number of members started

    @property
    def window_bytes(self) -> int:
        """The size of the zstd window in bytes, or 0 for other codings, whose memory use is negligible."""
        return min(self.content_bytes, ZSTD_WINDOW_BYTES) if self.coding is Coding.ZSTD else 0

    def add(self, part: bytes) -> None:
        """Append input. Pass b"" to signal EOF."""
        self._unread += part
        self._has_all_input = not part
        self.needs_input = False

    def read(self) -> bytes:
        """Return the next chunk of output, which is smaller than 2 * STEP_BYTES. An empty result does not imply EOF.

        Raises:
            BadRequest: The input is corrupt, is incomplete or exceeds a limit.
        """
        content = bytearray()
        for _ in range(STEPS):
            piece = self._step()
            if piece is None:
                self._handle_exhausted_input()
                break
            content += piece
            if len(content) >= STEP_BYTES:
                break
        self.content_bytes += len(content)
        return bytes(content)

    def _step(self) -> bytes | None:
        """Return the next piece of output, or None if more input is needed."""
        if not self._members and len(self._unread) < _MAGIC_BYTES and not self._has_all_input:
            return None
        if self._must_detect:
            self._must_detect = False
            self.coding = self._detect_coding()
        if self.coding is None:
            self._members = 1  # uncompressed content counts as one member, so that an empty body is valid
            return _take(self._unread, STEP_BYTES) or None
        if self._member is None:
            if self._members and self._unread.startswith(b"\0"):  # some programs pad the last block with NULs
                self._unread = self._unread.lstrip(b"\0")
            if len(self._unread) < 2:  # _next_member() needs two bytes to tell the two kinds of deflate apart
                return None
            self._member = self._next_member()
        try:
            piece = self._member.step(self._unread)
        except (zlib.error, zstd.ZstdError) as exc:
            raise BadRequest(
                f"the data is not valid {self.coding}; check that it is complete and in this format"
            ) from exc
        if self._member.is_complete:
            self._member = None
        return piece

    def _detect_coding(self) -> Coding | None:
        """Detect the compression format from the leading bytes. Return None for uncompressed input."""
        for coding, magic in _MAGIC.items():
            if magic.match(self._unread):
                return coding
        # Only deflate is valid without a magic number. For other codings, assume that a proxy decoded the body but left
        # the header in place.
        return Coding.DEFLATE if self.coding is Coding.DEFLATE and self._unread else None

    def _next_member(self) -> _ZlibMember | _ZstdFrame:
        """Create a decoder for the next member."""
        self._members += 1
        if self._members > self._max_members:
            raise BadRequest(
                f"the body consists of more than {self._max_members} separately compressed members; compress it as a "
                "single stream"
            )
        if self.coding is Coding.ZSTD:
            return _ZstdFrame()
        if self.coding is Coding.GZIP:
            return _ZlibMember(_GZIP_WBITS)
        # Some senders omit the RFC 1950 header (see RFC 9110, section 8.4.1.2). If present, it holds the compression
        # method in the low four bits of its first byte, and its 16-bit value is a multiple of 31.
        has_header = self._unread[0] & 0x0F == zlib.DEFLATED and int.from_bytes(self._unread[:2]) % 31 == 0
        return _ZlibMember(_ZLIB_WBITS if has_header else _RAW_DEFLATE_WBITS)

    def _handle_exhausted_input(self) -> None:
        """Request more input, or finish at EOF."""
        if not self._has_all_input:
            self.needs_input = True
        elif self._member or self._unread or not self._members:
            raise BadRequest(f"the {self.coding} body is incomplete; check the file and resend it")
        else:
            self.is_done = True


class _ZlibMember:
    """Decodes one gzip or deflate member."""

    def __init__(self, wbits: int) -> None:
        self._decoder = zlib.decompressobj(wbits)

    @property
    def is_complete(self) -> bool:
        return self._decoder.eof

    def step(self, unread: bytearray) -> bytes | None:
        """Consume and decode a prefix of ``unread``. Return None if more input is needed."""
        compressed = bytes(unread[:INPUT_BYTES])
        content = self._decoder.decompress(compressed, STEP_BYTES)
        unused = self._decoder.unused_data if self._decoder.eof else self._decoder.unconsumed_tail
        del unread[: len(compressed) - len(unused)]
        return content if content or compressed else None


class _ZstdFrame:
    """Decodes one zstd frame."""

    def __init__(self) -> None:
        window_log = ZSTD_WINDOW_BYTES.bit_length() - 1
        self._decoder = zstd.ZstdDecompressor(options={zstd.DecompressionParameter.window_log_max: window_log})

    @property
    def is_complete(self) -> bool:
        return self._decoder.eof

    def step(self, unread: bytearray) -> bytes | None:
        """Consume and decode a prefix of ``unread``. Return None if more input is needed."""
        if self._decoder.needs_input and not unread:
            return None
        compressed = bytes(unread[:INPUT_BYTES]) if self._decoder.needs_input else b""
        try:
            content = self._decoder.decompress(compressed, STEP_BYTES)
        except zstd.ZstdError as exc:
            if "too much memory" not in str(exc):  # the exception carries no error code
                raise
            raise BadRequest(
                f"the zstd body needs a window of more than {ZSTD_WINDOW_BYTES >> 20} MiB, which is not supported; "
                "send the body uncompressed, or recompress it without zstd's --long and --ultra options"
            ) from exc
        unread[: len(compressed)] = self._decoder.unused_data  # empty until the frame ends
        return content


def _take(unread: bytearray, size_bytes: int) -> bytes:
    """Remove and return up to ``size_bytes`` from the front of ``unread``."""
    taken = bytes(unread[:size_bytes])
    del unread[:size_bytes]
    return taken
