"""A lookahead buffer that presents a request body as UTF-8.

Methods that return ``Work`` are cooperative generators; see stream.py.
"""

from __future__ import annotations

import codecs
import re
import sys

from replicad.ingest.stream import WINDOW_BYTES, Stream, Work

MATCH_BYTES = 4096  # maximum lookahead for a pattern match

#: Matches a byte order mark or ASCII characters in the wide encodings used on Windows. UTF-32 is tested first because
#: its byte order mark starts with the UTF-16 one.
_WIDE_ENCODINGS = {
    "utf-32-le": re.compile(rb"\xff\xfe\0\0|(?:[\t-~]\0\0\0){2}"),
    "utf-32-be": re.compile(rb"\0\0\xfe\xff|(?:\0\0\0[\t-~]){2}"),
    "utf-16-le": re.compile(rb"\xff\xfe|(?:[\t-~]\0){4}|\{\0[\"\r\n]\0"),
    "utf-16-be": re.compile(rb"\xfe\xff|(?:\0[\t-~]){4}|\0\{\0[\"\r\n]"),
}


def wide_encoding(start: bytes | bytearray) -> str:
    """Return the name of the UTF-16 or UTF-32 encoding with which a body starts, or "" for UTF-8."""
    return next((encoding for encoding, beginning in _WIDE_ENCODINGS.items() if beginning.match(start)), "")


class Lookahead:
    """Buffers the unconsumed bytes of a body in ``data``, starting at byte offset ``position``.

    Results do not depend on how the body was split into parts in transit.
    """

    def __init__(self, stream: Stream) -> None:
        self.data = bytearray()
        self.position = 0
        self.is_at_line_start = True
        self.converted_from = ""  # the body's original encoding, or "" for UTF-8
        self._stream = stream
        self._has_all = False  # the stream has reached EOF
        self._decoder: codecs.IncrementalDecoder | None = None  # None unless the stream must be converted to UTF-8

    def detect_encoding(self, converted_from: str | None = None) -> Work[None]:
        """Convert a UTF-16 or UTF-32 body to UTF-8, unless the caller has. Call this before any other method."""
        if converted_from is not None:
            self.converted_from = converted_from
            return
        yield from self.fill(MATCH_BYTES)
        self.converted_from = wide_encoding(self.data)
        if self.converted_from:
            self._decoder = codecs.getincrementaldecoder(self.converted_from)(errors="backslashreplace")
            self.data = bytearray(self._as_utf8(bytes(self.data)))

    def fill(self, size_bytes: int = sys.maxsize) -> Work[None]:
        """Read until ``data`` contains at least ``size_bytes`` or the body is exhausted."""
        while len(self.data) < size_bytes and not self._has_all:
            part, part_bytes = yield from self._stream.read(WINDOW_BYTES, keep_bytes=WINDOW_BYTES)
            self._has_all = part_bytes < WINDOW_BYTES
            self.data += self._as_utf8(part)

    def match(self, pattern: re.Pattern[bytes], start: int = 0) -> Work[int | None]:
        """Match ``pattern`` at ``start`` and return the end position, or None if it does not match."""
        yield from self.fill(start + MATCH_BYTES)
        match = pattern.match(self.data, start, start + MATCH_BYTES)
        return match.end() if match else None

    def find(self, pattern: re.Pattern[bytes], start: int, end: int) -> Work[int]:
        """Return the position of the first match between ``start`` and ``end``.

        If there is no match, return ``end`` or the end of the body, whichever comes first.
        """
        while True:
            window_end = min(start + WINDOW_BYTES, end)
            # A match that starts in this window may extend into the next.
            yield from self.fill(window_end + MATCH_BYTES)
            match = pattern.search(self.data, start, window_end + MATCH_BYTES)
            if match and match.start() < window_end:
                return match.start()
            if window_end == end or window_end >= len(self.data):
                return min(end, len(self.data))
            start = window_end
            yield

    def skip(self, size_bytes: int) -> None:
        """Consume the first ``size_bytes`` of ``data``."""
        self.is_at_line_start = self.data.endswith(b"\n", 0, size_bytes)
        del self.data[:size_bytes]  # cheap: a bytearray only advances its start
        self.position += size_bytes

    def _as_utf8(self, part: bytes) -> bytes:
        return self._decoder.decode(part, self._has_all).encode() if self._decoder else part
