"""Run the small reads that one principal asks for at the same time in one call to a thread.

All callers that wait for a checkpoint continue together. If each proof came back from the thread by itself, the thread
and the event loop would compete for the GIL all the time, and the callers' next posts would each make a batch.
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
from replicad.node.runtime import Runtime

T = TypeVar("T")

GROUP_S = 0.02  # no further read of a group begins after this time, because other principals need the thread


class _Read(NamedTuple):
    function: Callable[[], Any]
    result: Future[Any]


class _Queue:
    """The reads of one principal that have not begun."""

    def __init__(self) -> None:
        self.reads: deque[_Read] = deque()
        self.group: asyncio.Future[None] | None = None  # the latest call to the thread; all callers wait for it


class GroupedReads:
    """Like :meth:`Runtime.read`, for many small reads."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._queues = WeakValueDictionary[str, _Queue]()  # an entry disappears with the principal's last call

    async def read(self, function: Callable[[], T], principal: str) -> T:
        """Return ``function()``, or raise its error. Raises Unavailable for damage."""
        result: Future[T] = Future()
        queue = self._queues.setdefault(principal, _Queue())
        queue.reads.append(_Read(function, result))
        try:
            while not result.done():
                if queue.group is None or queue.group.done():
                    queue.group = self._runtime.disk.read(partial(_run_group, queue.reads), principal)
                await asyncio.shield(queue.group)  # a caller that gives up must not cancel the reads of others
            return result.result()
        except CorruptionError as exc:
            raise self._runtime.damaged(exc) from exc
        finally:
            result.cancel()  # if the caller has given up before its read began


def _run_group(reads: deque[_Read]) -> None:
    """Run the oldest reads. A principal has only one thread at a time, so nobody else takes any."""
    until = time.monotonic() + GROUP_S
    while reads and time.monotonic() < until:
        function, result = reads.popleft()
        if result.set_running_or_notify_cancel():
            try:
                result.set_result(function())
            except Exception as exc:
                result.set_exception(exc)
