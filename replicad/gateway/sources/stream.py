"""The input of a parser: a body that arrives in parts.

A parser does no I/O, and must not block the event loop. So it is a generator that yields each entry, and None for a
*pause*. During a pause, its caller (gateway/ingest.py) may let other requests run. If ``Stream.is_waiting``, the caller
must also add the next part of the body before the parser can go on.

The functions that a parser calls pause in the same way. Their return type is ``Work[T]``: read ``x = yield from f()``
like ``x = await f()``, and a bare ``yield`` like ``await asyncio.sleep(0)``.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterator
from typing import TypeVar

from replicad.gateway.sources.entry import Entry

T = TypeVar("T")

WINDOW_BYTES = 32 << 10  # about this much is parsed between two pauses

#: Work that pauses, and returns a T.
Work = Generator[None, None, T]
#: Raises ValueError if the body does not have its format.
Parser = Callable[["Stream"], Iterator[Entry | None]]


class Stream:
    """A window on a body. ``data[at:]`` is the part of the window that is not parsed yet; parsers advance ``at``.

    Args:
        content: The body, or its first part.
        is_complete: False if more parts follow through :meth:`add`.
    """

    def __init__(self, content: bytes = b"", *, is_complete: bool = True) -> None:
        self.data = content[:WINDOW_BYTES]
        self.at = 0
        self.is_complete = is_complete
        self.is_waiting = False  # the parser cannot go on without the next part
        self._part = content  # the newest part, which can be larger than a window
        self._taken_bytes = len(self.data)  # how much of that part was moved into the window

    def add(self, part: bytes) -> None:
        """Add the next part of a stream that is new or waiting; b"" at its end."""
        self._part = part
        self._taken_bytes = 0
        self.is_complete = not part
        self.is_waiting = False

    def more(self) -> Work[bool]:
        """Pause, drop the parsed bytes of the window, and add new ones. Return False at the end of the body."""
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
        """Read ``size_bytes``, or up to the end. Return the first ``keep_bytes`` of them, and how many were read."""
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
        """Read up to the end. The caller must limit the size of the body."""
        content, _ = yield from self.read(sys.maxsize, keep_bytes=sys.maxsize)
        return content
