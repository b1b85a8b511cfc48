"""The interface between the daemon and each feature of the node."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any, ClassVar

from replicad.core.health import Problem
from replicad.process.metric import Metric, Values
from replicad.transport.call import Methods
from replicad.wire.v1.log_pb2 import StatusResponse


class Service:
    """A feature of the node. It overrides only what it needs.

    Everything is called on the event loop. :meth:`problems`, :meth:`metrics` and :meth:`add_status` must not touch the
    disk, because a node must be able to report that its disk hangs: they return what :meth:`run` has found.
    """

    #: The metrics of the service. Names and labels never change, because dashboards and alerts use them. The names
    #: follow https://prometheus.io/docs/practices/naming/.
    METRICS: ClassVar[tuple[Metric, ...]] = ()

    def methods(self) -> Methods:
        """Return the handler of each method in :mod:`replicad.wire.rpcs` that this service answers."""
        return {}

    async def run(self) -> None:
        """Do the work in the background, until it is cancelled at the stop. An exception stops the node."""

    def problems(self) -> Iterable[Problem]:
        """Return what is wrong now. It appears in the log, the status, the verdict, a metric and an alert."""
        return ()

    def metrics(self) -> Values:
        """Return the values of METRICS by name. Another thread reads the result, so it must not change afterwards."""
        return {}

    def add_status(self, status: StatusResponse) -> None:
        """Set this service's fields of the node's status."""

    async def close(self) -> None:
        """Save and free what is left, after the last call has ended. The store is still open."""


async def run_together(*works: Coroutine[Any, Any, None]) -> None:
    """Run several loops as one. If one fails, cancel the others, and raise its exception.

    asyncio.TaskGroup would wrap the exception, whose class decides the node's exit code.
    """
    tasks = [asyncio.create_task(work) for work in works]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            if not task.cancelling():  # a second cancellation would interrupt its cleanup
                task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
