"""The event loop for the daemon and benchmarks: uvloop if it is installed, otherwise asyncio's default.

uvloop uses less CPU, which makes posts about 10% faster, but only the ``server`` extra installs it. The CLI does not
use it, because uvloop leaves the file descriptors that it watches non-blocking for every process that shares them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

try:
    from uvloop import new_event_loop

    IS_UVLOOP = True
except ModuleNotFoundError:
    from asyncio import new_event_loop  # type: ignore[assignment]

    IS_UVLOOP = False

T = TypeVar("T")

#: uvloop's clock and timers have millisecond resolution, so a shorter timer may fire immediately.
TICK_S = 0.001


def run(main: Coroutine[Any, Any, T]) -> T:
    """Run ``main`` like :func:`asyncio.run`."""
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(main)
