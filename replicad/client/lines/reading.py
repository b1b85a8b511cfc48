"""Read lines from a file descriptor, and split lines that are too long for one message."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, AsyncIterator, Iterator

from replicad.errors import TooLarge
from replicad.log.limits import MAX_PAYLOAD_BYTES

READ_BYTES = 256 << 10  # a few thousand lines, which makes the per-read overhead negligible
_UTF8_BYTES = 4  # the maximum length of a character
_UTF8_CONTINUATION = range(0x80, 0xC0)  # the range of UTF-8 continuation bytes


class UnreadableInput(Exception):
    """Raised when the input cannot be read.

    This does not inherit from OSError, so that callers can distinguish it from socket and output errors.
    """

    def __init__(self, error: OSError) -> None:
        super().__init__(error)
        self.error = error


async def read_lines(
    descriptor: int, *, split_long: bool = False, max_bytes: int = MAX_PAYLOAD_BYTES
) -> AsyncGenerator[list[bytes], None]:
    """Yield lists of lines, without line feeds, as soon as they are available.

    Args:
        descriptor: A file, pipe, terminal or socket.
        split_long: Split lines longer than ``max_bytes`` instead of raising an error.
        max_bytes: Bounds memory use for input without line feeds. A line can exceed it by up to one read.

    Raises:
        TooLarge: A line is too long.
        UnreadableInput: The input could not be read.
    """
    parts: list[bytes] = []  # chunks of an incomplete line, joined once it is complete
    parts_bytes = 0
    async for chunk in read_chunks(descriptor):
        head, line_feed, tail = chunk.rpartition(b"\n")
        if line_feed:
            lines = b"".join([*parts, head]).split(b"\n")
            parts = [tail] if tail else []
            parts_bytes = len(tail)
            yield lines
            continue
        parts.append(chunk)
        parts_bytes += len(chunk)
        if parts_bytes > max_bytes:
            if not split_long:
                raise TooLarge(f"the line is longer than {max_bytes >> 20} MiB, the maximum message size")
            line = b"".join(parts)
            parts = []
            parts_bytes = 0
            yield [line]
    if parts:  # the last line has no line feed
        yield [b"".join(parts)]


async def read_chunks(descriptor: int) -> AsyncIterator[bytes]:
    """Yield data as soon as it is available, without blocking the event loop. Raises UnreadableInput.

    The descriptor is not switched to non-blocking mode, because that would affect any other programs that share it (for
    example, if it is a terminal).
    """
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    while True:
        readable.clear()
        with contextlib.suppress(PermissionError):  # epoll rejects regular files, which are always readable
            loop.add_reader(descriptor, readable.set)
            try:
                await readable.wait()
            finally:
                loop.remove_reader(descriptor)
        try:
            chunk = os.read(descriptor, READ_BYTES)
        except OSError as exc:
            raise UnreadableInput(exc) from exc
        if not chunk:
            return
        yield chunk


def pieces_of(line: bytes, max_bytes: int) -> Iterator[bytes]:
    """Split a line into pieces of at most ``max_bytes``, on character boundaries if it is UTF-8."""
    start = 0
    while len(line) - start > max_bytes:
        end = start + max_bytes
        # Back up to a character boundary. If there is none nearby, the line is not UTF-8 and can be split anywhere.
        for steps_back in range(min(_UTF8_BYTES, max_bytes)):
            if line[end - steps_back] not in _UTF8_CONTINUATION:
                end -= steps_back
                break
        yield line[start:end]
        start = end
    yield line[start:]
