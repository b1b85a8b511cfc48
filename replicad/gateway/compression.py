"""Decompress a body in small steps: gzip (RFC 1952), deflate (RFC 1950 and 1951) and zstd (RFC 8878). No I/O.

A body consists of members, which zstd calls frames: two compressed files that are joined are one valid file. No size
that a body declares is trusted. One step returns at most STEP_BYTES, so the caller can stop at its own limit.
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

STEP_BYTES = 128 << 10  # also the most that a block of zstd can have
ZSTD_WINDOW_BYTES = 8 << 20  # the limit for HTTP (RFC 9659); `zstd -19` stays within it
STEPS = 64  # the most steps of one read: empty members and blocks cost time, and return nothing
INPUT_BYTES = 16 << 10  # the input for one step; the decoders copy what they have not used


class Coding(StrEnum):
    """The values of Content-Encoding that the gateway decodes."""

    GZIP = "gzip"
    DEFLATE = "deflate"
    ZSTD = "zstd"


# zlib's argument `wbits` also selects the header that it expects.
_GZIP_WBITS = 16 + zlib.MAX_WBITS
_ZLIB_WBITS = zlib.MAX_WBITS
_RAW_DEFLATE_WBITS = -zlib.MAX_WBITS

_MAGIC_BYTES = 4
_SKIPPABLE_FRAME = re.compile(rb"[\x50-\x5f]\x2a\x4d\x18")  # pzstd begins with one
#: No text, JSON or OTLP request begins with one of these.
_MAGIC = {
    Coding.GZIP: re.compile(rb"\x1f\x8b\x08"),
    Coding.DEFLATE: re.compile(rb"\x78[\x9c\xda]"),
    Coding.ZSTD: re.compile(rb"\x28\xb5\x2f\xfd|" + _SKIPPABLE_FRAME.pattern),
}


class Decompressor:
    """Removes one layer of compression. Call :meth:`read` until ``is_done``, and :meth:`add` if ``needs_input``.

    Args:
        declared: The coding that the sender names, if any.
        detect: Trust the first bytes more than ``declared``. Content that is not compressed passes unchanged.
        max_members: More members are an error.
    """

    def __init__(self, declared: Coding | None, *, detect: bool, max_members: float = math.inf) -> None:
        self.coding = declared
        self.needs_input = True
        self.is_done = False
        self.content_bytes = 0  # how much read() has returned
        self._must_detect = detect
        self._max_members = max_members
        self._unread = bytearray()  # input that is not decompressed yet
        self._has_all_input = False
        self._member: _ZlibMember | _ZstdFrame | None = None  # None between two members
        self._members = 0  # how many have begun

    @property
    def window_bytes(self) -> int:
        """The memory in which zstd keeps earlier content. That of the other codings is too small to count."""
        return min(self.content_bytes, ZSTD_WINDOW_BYTES) if self.coding is Coding.ZSTD else 0

    def add(self, part: bytes) -> None:
        """Add the next part of the input; b"" at its end."""
        self._unread += part
        self._has_all_input = not part
        self.needs_input = False

    def read(self) -> bytes:
        """Return the next content, less than twice STEP_BYTES. It can be empty before the end.

        Raises:
            BadRequest: The input is damaged, incomplete, or beyond a limit.
        """
        content = bytearray()
        for _ in range(STEPS):
            piece = self._step()
            if piece is None:
                self._handle_lack_of_input()
                break
            content += piece
            if len(content) >= STEP_BYTES:
                break
        self.content_bytes += len(content)
        return bytes(content)

    def _step(self) -> bytes | None:
        """Return a piece of the content; None if the input does not suffice for a step."""
        if not self._members and len(self._unread) < _MAGIC_BYTES and not self._has_all_input:
            return None
        if self._must_detect:
            self._must_detect = False
            self.coding = self._detect_coding()
        if self.coding is None:
            self._members = 1  # content that is not compressed counts as one member, so it may be empty
            return _take(self._unread, STEP_BYTES) or None
        if self._member is None:
            if self._members and self._unread.startswith(b"\0"):  # some programs fill the last block of a file
                self._unread = self._unread.lstrip(b"\0")
            if len(self._unread) < 2:  # _next_member() needs two bytes to tell the two kinds of deflate apart
                return None
            self._member = self._next_member()
        try:
            piece = self._member.step(self._unread)
        except (zlib.error, zstd.ZstdError) as exc:
            raise BadRequest(f"the body is not valid {self.coding}; check the file, and Content-Encoding") from exc
        if self._member.is_complete:
            self._member = None
        return piece

    def _detect_coding(self) -> Coding | None:
        """Return the coding that the first bytes show; None if the input is not compressed."""
        for coding, magic in _MAGIC.items():
            if magic.match(self._unread):
                return coding
        # Only deflate can lack its magic number. Otherwise a proxy has decoded the body, and has left the header.
        return Coding.DEFLATE if self.coding is Coding.DEFLATE and self._unread else None

    def _next_member(self) -> _ZlibMember | _ZstdFrame:
        """Return a decoder for the member with which the unread input begins."""
        self._members += 1
        if self._members > self._max_members:
            raise BadRequest(f"the body has more than {self._max_members} members; compress it in one piece")
        if self.coding is Coding.ZSTD:
            return _ZstdFrame()
        if self.coding is Coding.GZIP:
            return _ZlibMember(_GZIP_WBITS)
        # Some senders omit the header of RFC 1950 (RFC 9110, section 8.4.1.2). That header has the method in its low
        # four bits, and its two bytes are a multiple of 31.
        has_header = self._unread[0] & 0x0F == zlib.DEFLATED and int.from_bytes(self._unread[:2]) % 31 == 0
        return _ZlibMember(_ZLIB_WBITS if has_header else _RAW_DEFLATE_WBITS)

    def _handle_lack_of_input(self) -> None:
        """Ask for more input, or end if there is none."""
        if not self._has_all_input:
            self.needs_input = True
        elif self._member or self._unread or not self._members:
            raise BadRequest(f"the {self.coding} body is incomplete; check the file, and post it again")
        else:
            self.is_done = True


class _ZlibMember:
    """Decodes one member of gzip or deflate."""

    def __init__(self, wbits: int) -> None:
        self._decoder = zlib.decompressobj(wbits)

    @property
    def is_complete(self) -> bool:
        return self._decoder.eof

    def step(self, unread: bytearray) -> bytes | None:
        """Decode and remove the beginning of ``unread``. Return None if it needs more."""
        compressed = bytes(unread[:INPUT_BYTES])
        content = self._decoder.decompress(compressed, STEP_BYTES)
        unused = self._decoder.unused_data if self._decoder.eof else self._decoder.unconsumed_tail
        del unread[: len(compressed) - len(unused)]
        return content if content or compressed else None


class _ZstdFrame:
    """Decodes one frame of zstd."""

    def __init__(self) -> None:
        window_log = ZSTD_WINDOW_BYTES.bit_length() - 1
        self._decoder = zstd.ZstdDecompressor(options={zstd.DecompressionParameter.window_log_max: window_log})

    @property
    def is_complete(self) -> bool:
        return self._decoder.eof

    def step(self, unread: bytearray) -> bytes | None:
        """Decode and remove the beginning of ``unread``. Return None if it needs more."""
        if self._decoder.needs_input and not unread:
            return None
        compressed = bytes(unread[:INPUT_BYTES]) if self._decoder.needs_input else b""
        try:
            content = self._decoder.decompress(compressed, STEP_BYTES)
        except zstd.ZstdError as exc:
            if "too much memory" not in str(exc):  # the exception carries no error code
                raise
            raise BadRequest(
                f"the zstd body needs a window of more than {ZSTD_WINDOW_BYTES >> 20} MiB; decompress it, or compress"
                " it without --long and --ultra"
            ) from exc
        unread[: len(compressed)] = self._decoder.unused_data  # empty until the frame ends
        return content


def _take(unread: bytearray, size_bytes: int) -> bytes:
    """Remove and return the first bytes."""
    taken = bytes(unread[:size_bytes])
    del unread[:size_bytes]
    return taken
