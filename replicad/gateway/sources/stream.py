"""The input of a parser: a body that arrives in parts.

A parser is a generator. It yields each entry, and None for a pause: other requests may run then, and the caller must
add the next part if the stream is waiting. The functions that a parser calls pause in the same way, with ``yield
from``.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterator
from typing import TypeVar

from replicad.gateway.sources.entry import Entry

T = TypeVar("T")

WINDOW_BYTES = 32 << 10  # that are parsed between two pauses

#: Work that pauses, and returns a T.
Work = Generator[None, None, T]
#: Raises ValueError if the body does not have its format.
Parser = Callable[["Stream"], Iterator[Entry | None]]


class Stream:
    """A window on a body. ``data[at:]`` is the part of the window that is not parsed yet."""

    def __init__(self, content: bytes = b"", *, is_complete: bool = True) -> None:
        self.data, self.at = content[:WINDOW_BYTES], 0
        self.is_complete, self.is_waiting = is_complete, False
        self._content, self._taken = content, len(self.data)

    def add(self, part: bytes) -> None:
        """Add the next part of a stream that is new or waiting; b"" at its end."""
        self._content, self._taken = part, 0
        self.is_complete, self.is_waiting = not part, False

    def more(self) -> Work[bool]:
        """Drop the parsed bytes of the window, and add new ones. Return False at the end of the body."""
        yield
        while self._taken == len(self._content) and not self.is_complete:
            self.is_waiting = True
            yield
        new = self._content[self._taken : self._taken + WINDOW_BYTES]
        self.data, self.at, self._taken = self.data[self.at :] + new, 0, self._taken + len(new)
        return bool(new)

    def read(self, size_bytes: int, *, keep_bytes: int) -> Work[tuple[bytes, int]]:
        """Read ``size_bytes``, or up to the end. Return the first ``keep_bytes`` of them, and how many were read."""
        kept, read_bytes = bytearray(), 0
        while True:
            piece = self.data[self.at : self.at + size_bytes - read_bytes]
            kept += piece[: keep_bytes - len(kept)]
            self.at, read_bytes = self.at + len(piece), read_bytes + len(piece)
            if read_bytes == size_bytes or not (yield from self.more()):
                return bytes(kept), read_bytes

    def rest(self) -> Work[bytes]:
        """Read up to the end. The caller must limit the size of the body."""
        content, _ = yield from self.read(sys.maxsize, keep_bytes=sys.maxsize)
        return content
