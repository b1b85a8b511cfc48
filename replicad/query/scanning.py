"""Search large payloads in steps, because ``re`` and ``bytes.find`` hold the GIL until they return."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextvars import ContextVar

STEP_BYTES = 64 << 10
MAX_MATCH_BYTES = 24 << 10  # how far a pattern may look ahead from the start of its match

#: The callback invoked by :func:`end_step`. Searches use it for heartbeats and cancellation.
AFTER_STEP = ContextVar[Callable[[], None] | None]("after_step", default=None)


def end_step() -> None:
    """Signal that a long-running search is making progress. Raises an exception if the search was canceled."""
    if after_step := AFTER_STEP.get():
        after_step()


def position_of(part: bytes, content: bytes, start: int = 0) -> int:
    """Equivalent to ``content.find(part, start)``."""
    while True:
        position = content.find(part, start, start + STEP_BYTES + len(part))
        start += STEP_BYTES
        if position >= 0 or start >= len(content):
            return position
        end_step()


def matches_in(pattern: re.Pattern[bytes], content: bytes) -> Iterator[re.Match[bytes]]:
    """Equivalent to ``pattern.finditer(content)``."""
    return pattern.finditer(content) if len(content) <= STEP_BYTES else _matches_in_steps(pattern, content)


def _matches_in_steps(pattern: re.Pattern[bytes], content: bytes) -> Iterator[re.Match[bytes]]:
    start = 0
    while len(content) - start > STEP_BYTES:
        border = start + STEP_BYTES
        next_start = border
        for match in pattern.finditer(content, start, border + MAX_MATCH_BYTES):
            if match.start() >= border:  # possibly truncated; the next step finds the full match
                break
            next_start = max(border, match.end())
            yield match
        start = next_start
        end_step()
    yield from pattern.finditer(content, start)


def replace_matches(pattern: re.Pattern[bytes], replace: Callable[[re.Match[bytes]], bytes], content: bytes) -> bytes:
    """Equivalent to ``pattern.sub(replace, content)``."""
    if len(content) <= STEP_BYTES:
        return pattern.sub(replace, content)
    result = bytearray()  # a list of millions of fragments would use far more memory
    copied = 0
    for match in matches_in(pattern, content):
        result += content[copied : match.start()]
        result += replace(match)
        copied = match.end()
    result += content[copied:]
    return bytes(result)
