"""Parser input: a request body that arrives in parts.

Parsers perform no I/O and must not block the event loop, so they are cooperative generators that yield either an entry
or None to *pause*. During a pause, the caller (gateway/ingest.py) can run other requests. If ``Stream.is_waiting`` is
set, the caller must also supply the next part of the body before the parser can continue.

Helper functions pause in the same way and return ``Work[T]``. Read ``x = yield from f()`` as ``x = await f()``, and a
bare ``yield`` as ``await asyncio.sleep(0)``.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterator
from typing import TypeVar

from replicad.ingest.entry import Entry

T = TypeVar("T")

PART_BYTES = 128 << 10  # the most that a caller reads at once
WINDOW_BYTES = 32 << 10  # approximate amount parsed between pauses

#: A computation that can pause and eventually returns a T.
Work = Generator[None, None, T]
#: A parser raises ValueError if the body is not in the expected format.
Parser = Callable[["Stream"], Iterator[Entry | None]]


class Stream:
    """A sliding window over a request body. ``data[at:]`` is the unparsed input, and parsers advance ``at``.

    Args:
        content: The body, or its first part.
        is_complete: False if more parts will be supplied through :meth:`add`.
    """

    def __init__(self, content: bytes = b"", *, is_complete: bool = True) -> None:
        self.data = content[:WINDOW_BYTES]
        self.at = 0
        self.is_complete = is_complete
        self.is_waiting = False  # the parser is blocked until the next part arrives
        self._part = content  # the newest part, which can be larger than a window
        self._taken_bytes = len(self.data)  # bytes of that part already copied into the window

    def add(self, part: bytes) -> None:
        """Supply the next chunk of the body, or b"" for EOF. Call only on a new stream or if ``is_waiting`` is set."""
        self._part = part
        self._taken_bytes = 0
        self.is_complete = not part
        self.is_waiting = False

    def more(self) -> Work[bool]:
        """Let other requests run, then discard the parsed bytes and refill ``data``. Return False at EOF."""
        yield
        while self._taken_bytes == len(self._part) and not self.is_complete:
            self.is_waiting = True
            yield
        new_bytes = self._part[self._taken_bytes : self._taken_bytes + WINDOW_BYTES]
        self._taken_bytes += len(new_bytes)
        self.data = self.data[self.at :] + new_bytes
        self.at = 0
        return bool(new_bytes)

    def read(self, size_bytes: int, *, keep_bytes: int) -> Work[tuple[bytes, int]]:
        """Consume up to ``size_bytes``. Return the first ``keep_bytes`` and the total number of bytes consumed."""
        kept = bytearray()
        read_bytes = 0
        while True:
            piece = self.data[self.at : self.at + size_bytes - read_bytes]
            kept += piece[: keep_bytes - len(kept)]
            self.at += len(piece)
            read_bytes += len(piece)
            if read_bytes == size_bytes or not (yield from self.more()):
                return bytes(kept), read_bytes

    def rest(self) -> Work[bytes]:
        """Read to EOF. The caller must limit the body size."""
        content, _ = yield from self.read(sys.maxsize, keep_bytes=sys.maxsize)
        return content
