"""Run blocking search work in a thread, and stop it when its request is canceled."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import CancelledError
from typing import TypeVar

from replicad.query.scanning import AFTER_STEP
from replicad.server.node.runtime import Runtime

T = TypeVar("T")


async def in_thread(runtime: Runtime, work: Callable[[], T], principal: str) -> T:
    """Return ``work()``, which must not use the store. After a cancellation, its next ``end_step()`` raises."""
    is_abandoned = threading.Event()

    def raise_if_abandoned() -> None:
        if is_abandoned.is_set():
            raise CancelledError

    def run() -> T:
        token = AFTER_STEP.set(raise_if_abandoned)
        try:
            return work()
        finally:
            AFTER_STEP.reset(token)

    try:
        return await runtime.disk.compute(run, principal)
    finally:
        is_abandoned.set()
