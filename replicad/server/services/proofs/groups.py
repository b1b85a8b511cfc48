"""Coalesce a principal's concurrent small reads into a single job on a reader thread.

When a checkpoint becomes available, all the callers waiting for it read their proofs at the same time. If the reader
thread returned each proof separately, it would constantly contend with the event loop for the GIL. The callers would
also resume one by one, so their next posts could not be batched together.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, NamedTuple, TypeVar
from weakref import WeakValueDictionary

from replicad.errors import CorruptionError
from replicad.server.node.runtime import Runtime

T = TypeVar("T")

GROUP_S = 0.02  # a group stops starting reads after this time, to free the thread for other principals


class _Read(NamedTuple):
    function: Callable[[], Any]
    result: Future[Any]


class _Queue:
    """One principal's reads that have not started yet."""

    def __init__(self) -> None:
        self.reads: deque[_Read] = deque()
        self.group: asyncio.Future[None] | None = None  # the latest thread job, which all callers await


class GroupedReads:
    """Like :meth:`Runtime.read`, but combines concurrent small reads into one thread job."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._queues = WeakValueDictionary[str, _Queue]()  # an entry is removed when the principal's last call returns

    async def read(self, function: Callable[[], T], principal: str) -> T:
        """Run ``function`` on a reader thread and return its result.

        Exceptions are propagated, except that corruption errors are converted to Unavailable.
        """
        result: Future[T] = Future()
        queue = self._queues.setdefault(principal, _Queue())
        queue.reads.append(_Read(function, result))
        try:
            while not result.done():
                if queue.group is None or queue.group.done():
                    queue.group = self._runtime.disk.read(partial(_run_group, queue.reads), principal)
                await asyncio.shield(queue.group)  # one caller's cancellation must not cancel the others' reads
            return result.result()
        except CorruptionError as exc:
            raise self._runtime.report_corruption(exc) from exc
        finally:
            result.cancel()  # in case the caller was canceled before its read started


def _run_group(reads: deque[_Read]) -> None:
    """Run queued reads, oldest first. No lock is needed, because a principal uses only one thread at a time."""
    until = time.monotonic() + GROUP_S
    while reads and time.monotonic() < until:
        function, result = reads.popleft()
        if result.set_running_or_notify_cancel():
            try:
                result.set_result(function())
            except Exception as exc:
                result.set_exception(exc)
