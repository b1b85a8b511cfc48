"""Poll for a condition with a deadline, so that tests do not depend on fixed sleeps."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")

POLL_INTERVAL_S = 0.02  # short relative to typical waits, but not zero, since each poll may be an RPC

#: The default timeout for all waits. It only matters when a test fails, so it is generous enough for a busy machine. It
#: is shorter than the per-test ``timeout`` in pyproject.toml because it produces a more useful failure message.
PATIENCE_S = 120.0

#: The delay between a background client's requests. A higher request rate would not improve coverage.
PACE_S = 0.05


async def eventually(condition: Callable[[], Awaitable[T | None]], *, within_s: float = PATIENCE_S, what: str) -> T:
    """Poll ``condition`` and return its first truthy result. Raises AssertionError on timeout."""
    deadline = time.monotonic() + within_s
    while not (result := await condition()):
        assert time.monotonic() < deadline, f"{what}: timed out after {within_s:g} s; last result: {result!r}"
        await asyncio.sleep(POLL_INTERVAL_S)
    return result


def eventually_true(condition: Callable[[], T | None], *, within_s: float = PATIENCE_S, what: str) -> T:
    """Like :func:`eventually`, for a blocking function."""
    deadline = time.monotonic() + within_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"{what}: timed out after {within_s:g} s; last result: {result!r}"
        time.sleep(POLL_INTERVAL_S)
    return result
