"""Throttle indexing so that it leaves the CPU to posts."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple, TypeVar

from replicad.config.tuning import Tuning
from replicad.search.process.pool import ProcessPool
from replicad.server.node.runtime import Runtime

T = TypeVar("T")

MAX_REST_S = 10.0  # otherwise a payload that takes seconds to index would pause indexing for minutes
BUSY_LOAD = 0.1  # the fraction of a core above which a replicating node counts as busy
SAMPLE_S = 0.25  # the period over which that load is measured
CLOSE_S = 1.5  # how long a shutdown waits for the thread


class _Sample(NamedTuple):
    at: float  # monotonic time
    cpu_s: float  # used by the node, excluding indexing
    size: int  # of the log
    batches_read: int  # for workers that are catching up


class PacedThread:
    """A thread that rests after each piece of work while the node is busy with posts.

    Attributes:
        last_cpu_s: The CPU time of the last piece of work, including the time spent in child processes.
    """

    def __init__(
        self, runtime: Runtime, tuning: Tuning, pools: Sequence[ProcessPool], busy_share: Callable[[], float]
    ) -> None:
        """``busy_share`` returns the number of CPUs that indexing may currently use on a busy node."""
        self._runtime = runtime
        self._tuning = tuning
        self._pools = pools
        self._busy_share = busy_share
        self._executor = ThreadPoolExecutor(1, "replicad-index")
        self._thread_cpu_s = 0.0
        self._charged_cpu_s = 0.0  # term processes keep working during a rest, which the next one accounts for
        self._sample = self._take_sample()
        self._was_busy = False  # between the last two samples
        self.last_cpu_s = 0.0

    async def run(self, work: Callable[[], T]) -> T:
        """Run ``work`` in the thread, rest in proportion to its CPU time, and return its result."""

        def timed() -> T:
            try:
                return work()
            finally:
                self._thread_cpu_s = time.thread_time()

        started = time.monotonic()
        result = await asyncio.wrap_future(self._executor.submit(timed))
        cpu_s = self._thread_cpu_s + sum(pool.cpu_s for pool in self._pools) - self._charged_cpu_s
        self._charged_cpu_s += cpu_s
        self.last_cpu_s = cpu_s
        while self.is_node_busy():  # the rest ends early if the posts stop or the share grows
            # Time spent waiting for the CPU counts as rest.
            rest_until = started + min(cpu_s / self._busy_share(), cpu_s + MAX_REST_S)
            wait_s = min(self._tuning.index_idle_s, rest_until - time.monotonic())
            if wait_s <= 0:
                break
            await asyncio.sleep(wait_s)
        return result

    async def close(self, last_work: Callable[[], None]) -> None:
        """Wait up to CLOSE_S for ``last_work``, ignoring any failure, and stop the thread."""
        with suppress(Exception):
            await asyncio.wait_for(asyncio.wrap_future(self._executor.submit(last_work)), CLOSE_S)
        self._executor.shutdown(wait=False)

    def is_node_busy(self) -> bool:
        """Return whether the node is replicating and, apart from indexing, uses more than BUSY_LOAD."""
        sample = self._take_sample()
        elapsed_s = sample.at - self._sample.at
        if elapsed_s >= SAMPLE_S:
            load = (sample.cpu_s - self._sample.cpu_s) / elapsed_s
            is_replicating = sample.size > self._sample.size or sample.batches_read > self._sample.batches_read
            self._was_busy = is_replicating and load > BUSY_LOAD
            self._sample = sample
        return self._was_busy

    def _take_sample(self) -> _Sample:
        cpu_s = time.process_time() - self._thread_cpu_s
        return _Sample(time.monotonic(), cpu_s, self._runtime.machine.log.stored_size, self._runtime.batches_read)
