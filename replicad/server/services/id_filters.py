"""Build the ID index's Bloom filters in the background.

On a large log, this takes minutes, during which posts with random IDs are slow. Workers therefore build them too, so
that a new master can absorb the backlog that follows a failover.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator

from replicad.errors import CorruptionError, StorageError
from replicad.process.resources import memory_limit_bytes
from replicad.progress import Progress
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service
from replicad.storage.store import FilteringStore
from replicad.wire.v1.log_pb2 import StatusResponse

CHECK_S = 1.0


class IdFilterService(Service):
    """Keeps the filters complete, as far as the node's memory limit at startup allows."""

    def __init__(self, node: NodeContext, store: FilteringStore) -> None:
        self._runtime = node.runtime
        self._store = store
        store.memory_limit_bytes = memory_limit_bytes()

    async def run(self) -> None:
        while True:
            try:
                while self._store.filter_progress():
                    # The reader threads may be occupied by the very lookups that the filters would speed up.
                    cpu_s = await asyncio.to_thread(self._step)
                    await asyncio.sleep(cpu_s)  # leaves the GIL to the event loop at least half of the time
            except CorruptionError as exc:
                self._runtime.report_corruption(exc)
            except StorageError:
                pass  # lookups read the affected rows themselves, and report a failure
            await asyncio.sleep(CHECK_S)

    def _step(self) -> float:
        """Build some filters and return the CPU time in seconds."""
        before_s = time.thread_time()
        self._store.build_filters()
        return time.thread_time() - before_s

    def progress(self) -> Iterator[Progress]:
        if progress := self._store.filter_progress():
            yield progress

    def add_status(self, status: StatusResponse) -> None:
        status.id_filter_capacity = self._store.filter_capacity
