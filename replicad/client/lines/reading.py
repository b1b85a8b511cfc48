"""Read lines from a file descriptor, and split lines that are too long for one message."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, AsyncIterator, Iterator

from replicad.errors import TooLarge
from replicad.log.limits import MAX_PAYLOAD_BYTES

READ_BYTES = 256 << 10  # some thousand lines, so that the number of reads does not matter
_UTF8_BYTES = 4  # the maximum length of a character
_UTF8_CONTINUATION = range(0x80, 0xC0)  # the values of all bytes of a character but the first


class UnreadableInput(Exception):
    """Reading the descriptor has failed. It is no OSError, so that it differs from errors of sockets and the output."""

    def __init__(self, error: OSError) -> None:
        super().__init__(error)
        self.error = error


async def read_lines(
    descriptor: int, *, split_long: bool = False, max_bytes: int = MAX_PAYLOAD_BYTES
) -> AsyncGenerator[list[bytes], None]:
    """Yield lines without their line feeds, in lists, as soon as they can be read.

    Args:
        descriptor: A file, pipe, terminal or socket.
        split_long: Whether a line above ``max_bytes`` becomes several lines, instead of an error.
        max_bytes: Limits the memory for input without line feeds. A line can exceed it by one read.

    Raises:
        TooLarge: A line is too long.
        UnreadableInput: Reading has failed.
    """
    parts: list[bytes] = []  # of an incomplete line; joined only once, at its end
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
                raise TooLarge(f"the line is longer than {max_bytes >> 20} MiB, the maximum for a message")
            line = b"".join(parts)
            parts = []
            parts_bytes = 0
            yield [line]
    if parts:  # the last line has no line feed
        yield [b"".join(parts)]


async def read_chunks(descriptor: int) -> AsyncIterator[bytes]:
    """Yield data as soon as it can be read, without blocking the event loop. Raises UnreadableInput.

    The descriptor stays in blocking mode, because other programs may share it, such as a terminal.
    """
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    while True:
        readable.clear()
        with contextlib.suppress(PermissionError):  # epoll refuses a regular file, which can always be read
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
    """Split a line into pieces of at most ``max_bytes``, between characters if it is UTF-8."""
    start = 0
    while len(line) - start > max_bytes:
        end = start + max_bytes
        # Move the end back to the start of a character. If none is near, the line is not UTF-8, and any place will do.
        for steps_back in range(min(_UTF8_BYTES, max_bytes)):
            if line[end - steps_back] not in _UTF8_CONTINUATION:
                end -= steps_back
                break
        yield line[start:end]
        start = end
    yield line[start:]
