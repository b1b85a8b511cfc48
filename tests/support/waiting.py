"""Wait in tests for a condition, with a deadline."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")

LOOK_AGAIN_S = 0.02  # between two looks: what is waited for takes many of these, and a look may be a call

#: The deadline of every wait. It matters only when a test fails, so it leaves room for a machine that is busy. Shorter
#: than the time limit of a cluster test (``timeout`` in pyproject.toml), because its message says more.
PATIENCE_S = 120.0

#: The pause between two calls of a background client; more calls would prove no more.
PACE_S = 0.05


async def eventually(look: Callable[[], Awaitable[T | None]], *, within_s: float = PATIENCE_S, what: str) -> T:
    """Return the first true result of ``look``. Raises AssertionError with the last result at the deadline."""
    deadline = time.monotonic() + within_s
    while not (seen := await look()):
        assert time.monotonic() < deadline, f"{what}: not within {within_s:g} s; last seen: {seen!r}"
        await asyncio.sleep(LOOK_AGAIN_S)
    return seen


def eventually_true(look: Callable[[], T | None], *, within_s: float = PATIENCE_S, what: str) -> T:
    """Like :func:`eventually`, for a blocking function."""
    deadline = time.monotonic() + within_s
    while not (seen := look()):
        assert time.monotonic() < deadline, f"{what}: not within {within_s:g} s; last seen: {seen!r}"
        time.sleep(LOOK_AGAIN_S)
    return seen
