"""The interface between the daemon and each feature of the node."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any, ClassVar

from replicad.core.health import Problem
from replicad.process.metric import Metric, Values
from replicad.progress import Progress
from replicad.server.transport.call import Methods
from replicad.wire.v1.log_pb2 import StatusResponse


class Service:
    """Base class for node features. Subclasses override only the hooks they need.

    All hooks are called on the event loop. :meth:`problems`, :meth:`metrics` and :meth:`add_status` must not access the
    disk, because a node must be able to report a hung disk. They return values cached by :meth:`run` instead.
    """

    #: The service's metrics. Names and labels must never change, because dashboards and alerts depend on them. Names
    #: follow https://prometheus.io/docs/practices/naming/.
    METRICS: ClassVar[tuple[Metric, ...]] = ()

    def methods(self) -> Methods:
        """Return a handler for each RPC in :mod:`replicad.wire.rpcs` that this service implements."""
        return {}

    async def run(self) -> None:
        """Run background work until canceled at shutdown. An exception stops the node."""

    def problems(self) -> Iterable[Problem]:
        """Return the current problems, which are surfaced in the log, status, verdict, metrics and alerts."""
        return ()

    def metrics(self) -> Values:
        """Return the values of METRICS by name. Another thread reads the result, so do not mutate it afterward."""
        return {}

    def progress(self) -> Iterable[Progress]:
        """Return the running long operations without accessing the disk. The status service adds the estimates."""
        return ()

    def add_status(self, status: StatusResponse) -> None:
        """Fill in this service's fields in the node status."""

    async def close(self) -> None:
        """Save state and release resources. Called after the last RPC finishes, while the store is still open."""


async def run_together(*works: Coroutine[Any, Any, None]) -> None:
    """Run coroutines concurrently. If one fails, cancel the others and re-raise its exception.

    The exception's class determines the node's exit code, so we cannot use asyncio.TaskGroup, which would wrap it in an
    ExceptionGroup.
    """
    tasks = [asyncio.create_task(work) for work in works]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            if not task.cancelling():  # a second cancellation would interrupt its cleanup
                task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
