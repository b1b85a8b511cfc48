"""Run the long work of a search in a thread, so that it disturbs the node little and ends with its call.

A query with hundreds of conditions can take a minute for one large record. Nothing can interrupt a thread, so such
work calls :func:`replicad.query.scanning.end_step` often.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import CancelledError
from typing import TypeVar

from replicad.node.runtime import Runtime
from replicad.query.scanning import AFTER_STEP

T = TypeVar("T")

# The event loop needs the GIL again after each system call, and may wait a whole step for it. It catches up in a rest.
WORK_S = 0.04
REST_S = 0.01


async def in_thread(runtime: Runtime, work: Callable[[], T], principal: str) -> T:
    """Return ``work()``, which must not use the store. If the call is cancelled, the work ends at its next rest."""
    job = _Job()
    try:
        return await runtime.disk.compute(lambda: job.run(work), principal)
    finally:
        job.is_abandoned.set()


class _Job:
    def __init__(self) -> None:
        self.is_abandoned = threading.Event()
        self._rest_at = 0.0  # by the monotonic clock

    def run(self, work: Callable[[], T]) -> T:
        self._rest_at = time.monotonic() + WORK_S
        token = AFTER_STEP.set(self._rest_if_due)
        try:
            return work()
        finally:
            AFTER_STEP.reset(token)

    def _rest_if_due(self) -> None:
        if time.monotonic() >= self._rest_at:
            if self.is_abandoned.wait(REST_S):
                raise CancelledError
            self._rest_at = time.monotonic() + WORK_S
