"""Read lines from a file descriptor, and split lines that are too long for one message."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, AsyncIterator, Iterator

from replicad.cli.errors import input_failure
from replicad.errors import TooLarge
from replicad.log.limits import MAX_PAYLOAD_BYTES

READ_BYTES = 256 << 10  # some thousand lines, so that the number of reads does not matter
_UTF8_BYTES = 4  # the maximum length of a character


async def read_lines(descriptor: int, *, splits: bool = False) -> AsyncGenerator[list[bytes], None]:
    """Yield lines without their line feeds, in lists, as soon as they can be read.

    A line above the log format's maximum raises TooLarge; with ``splits``, it becomes several lines.
    """
    parts: list[bytes] = []  # of an incomplete line; joined only once, at its end
    parts_bytes = 0
    async for chunk in read_chunks(descriptor):
        head, line_feed, tail = chunk.rpartition(b"\n")
        if line_feed:
            lines = b"".join([*parts, head]).split(b"\n")
            parts, parts_bytes = ([tail], len(tail)) if tail else ([], 0)
            yield lines
            continue
        parts.append(chunk)
        parts_bytes += len(chunk)
        if parts_bytes > MAX_PAYLOAD_BYTES:
            if not splits:
                raise TooLarge(f"the line is longer than {MAX_PAYLOAD_BYTES >> 20} MiB, the maximum for a message")
            line, parts, parts_bytes = b"".join(parts), [], 0
            yield [line]
    if parts:
        yield [b"".join(parts)]


async def read_chunks(descriptor: int) -> AsyncIterator[bytes]:
    """Yield data as soon as it can be read, without blocking the event loop. Raises Failure if reading fails.

    The descriptor stays in blocking mode, because other programs may share it, such as a terminal.
    """
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    while True:
        readable.clear()
        with contextlib.suppress(PermissionError):  # a regular file can always be read
            loop.add_reader(descriptor, readable.set)
            try:
                await readable.wait()
            finally:
                loop.remove_reader(descriptor)
        try:
            chunk = os.read(descriptor, READ_BYTES)
        except OSError as exc:
            raise input_failure(exc) from exc
        if not chunk:
            return
        yield chunk


def pieces_of(line: bytes, max_bytes: int) -> Iterator[bytes]:
    """Split a line into pieces of at most ``max_bytes``, between characters if it is UTF-8."""
    start = 0
    while len(line) - start > max_bytes:
        end = start + max_bytes
        end -= next((back for back in range(min(_UTF8_BYTES, max_bytes)) if line[end - back] & 0xC0 != 0x80), 0)
        yield line[start:end]
        start = end
    yield line[start:]
