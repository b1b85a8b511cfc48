"""A body as UTF-8, for a parser that must look at bytes before it knows what they are.

The methods that return ``Work`` pause, as stream.py explains.
"""

from __future__ import annotations

import codecs
import re
import sys

from replicad.gateway.sources.stream import WINDOW_BYTES, Stream, Work

MATCH_BYTES = 4096  # the longest text that a pattern sees

#: A byte order mark, or characters of ASCII, in the encodings that programs on Windows write. UTF-32 comes first,
#: because its mark begins with that of UTF-16.
_WIDE_ENCODINGS = {
    "utf-32-le": re.compile(rb"\xff\xfe\0\0|(?:[\t-~]\0\0\0){2}"),
    "utf-32-be": re.compile(rb"\0\0\xfe\xff|(?:\0\0\0[\t-~]){2}"),
    "utf-16-le": re.compile(rb"\xff\xfe|(?:[\t-~]\0){4}|\{\0[\"\r\n]\0"),
    "utf-16-be": re.compile(rb"\xfe\xff|(?:\0[\t-~]){4}|\0\{\0[\"\r\n]"),
}


class Lookahead:
    """``data`` has the next bytes of the body, and ``position`` bytes came before them.

    No result of a method depends on the parts in which the body arrives.
    """

    def __init__(self, stream: Stream) -> None:
        self.data = bytearray()
        self.position = 0
        self.is_at_line_start = True
        self.converted_from = ""  # the encoding in which the body was sent; "" for UTF-8
        self._stream = stream
        self._has_all = False  # the stream was read to its end
        self._decoder: codecs.IncrementalDecoder | None = None  # None unless the stream must be converted to UTF-8

    def detect_encoding(self) -> Work[None]:
        """Convert the body if it is UTF-16 or UTF-32. Call this first."""
        yield from self.fill(MATCH_BYTES)
        for encoding, beginning in _WIDE_ENCODINGS.items():
            if beginning.match(self.data):
                self.converted_from = encoding
                self._decoder = codecs.getincrementaldecoder(encoding)(errors="backslashreplace")
                self.data = bytearray(self._as_utf8(bytes(self.data)))
                return

    def fill(self, size_bytes: int = sys.maxsize) -> Work[None]:
        """Read until ``data`` has ``size_bytes``, or the whole rest of the body."""
        while len(self.data) < size_bytes and not self._has_all:
            part, part_bytes = yield from self._stream.read(WINDOW_BYTES, keep_bytes=WINDOW_BYTES)
            self._has_all = part_bytes < WINDOW_BYTES
            self.data += self._as_utf8(part)

    def match(self, pattern: re.Pattern[bytes], start: int = 0) -> Work[int | None]:
        """Return where the match that begins at ``start`` ends; None if there is none."""
        yield from self.fill(start + MATCH_BYTES)
        match = pattern.match(self.data, start, start + MATCH_BYTES)
        return match.end() if match else None

    def find(self, pattern: re.Pattern[bytes], start: int, end: int) -> Work[int]:
        """Return where the first match from ``start`` on begins; ``end`` or the end of the body if that is earlier."""
        while True:
            window_end = min(start + WINDOW_BYTES, end)
            # A match that begins in this window may reach into the next one.
            yield from self.fill(window_end + MATCH_BYTES)
            match = pattern.search(self.data, start, window_end + MATCH_BYTES)
            if match and match.start() < window_end:
                return match.start()
            if window_end == end or window_end >= len(self.data):
                return min(end, len(self.data))
            start = window_end
            yield

    def skip(self, size_bytes: int) -> None:
        """Remove the first bytes of ``data``."""
        self.is_at_line_start = self.data.endswith(b"\n", 0, size_bytes)
        del self.data[:size_bytes]  # cheap: a bytearray only advances its start
        self.position += size_bytes

    def _as_utf8(self, part: bytes) -> bytes:
        return self._decoder.decode(part, self._has_all).encode() if self._decoder else part
