"""Throttle indexing so that it leaves the CPU to posts, and decide from the index's lag when to speed it up.

The lag is the number of committed records that are not indexed, and that searches therefore have to scan.

Indexing competes with posts for the CPU. A short burst of posts runs at full speed and is indexed afterward. Sustained
load leaves no time to catch up, so the indexer gets more CPU time if the lag stays above a target. The target is lower
if recent records were expensive to index.

A high lag is normal while the index is being rebuilt, for example after a restore. It is therefore reported as a
problem only if it is not decreasing, or if newly posted records alone will take long to index.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple, TypeVar

from replicad.config.tuning import Tuning
from replicad.core.health import Problem, Reason
from replicad.search.process.pool import ProcessPool
from replicad.server.node.runtime import Runtime

T = TypeVar("T")

MAX_REST_S = 10.0  # otherwise a payload that takes seconds to index would pause indexing for minutes
BUSY_LOAD = 0.1  # the fraction of a core above which a replicating node counts as busy
SAMPLE_S = 0.25  # the period over which that load is measured
CLOSE_S = 1.5  # how long a shutdown waits for the thread
#: Indexing waits this long once a node becomes busy. It is about the rest that one step earns, taken in advance.
HEAD_START_S = 10.0
BURST_S = 30.0  # how long the lag may exceed its target before indexing speeds up
RECORD_S = 100e-6  # records that take longer than this to index lower the target proportionally
MEMORY_S = 0.5  # the half-life of the average indexing cost, in CPU time
FLOOD_S = 30.0  # new records are reported if they need this much CPU time, because searches then start to time out
AUTHOR_MEMORY_S = 10.0  # like MEMORY_S, for each author's part of the cost
AUTHOR_SHARE = 1 / 5  # an author with a smaller part is not named
PERIOD_S = 300.0  # the interval at which a high lag is compared with its previous value
BAD_PERIODS = 2  # consecutive periods without progress; one is not enough, because deleting a split raises the lag


class IndexLag:
    """The lag and its recent history. All times are monotonic."""

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self._records = 0
        self._recent_records = 0.0  # a decaying count of indexed records
        self._recent_s = 0.0  # the CPU time spent on them
        self._new_records = 0
        self._author_s: dict[str, float] = {}  # decaying CPU time during a flood
        self.must_hurry = False
        self._burst_ends_at = math.inf
        self._period_began_at = -math.inf
        self._records_before_period = math.inf
        self._bad_periods = 0

    def note_indexed(self, records: int, *, used_s: float) -> None:
        """Record the CPU time spent indexing some records."""
        kept = 0.5 ** (used_s / MEMORY_S)
        self._recent_records = kept * self._recent_records + records
        self._recent_s = kept * self._recent_s + used_s

    def note_authors(self, sizes: Mapping[str, int], *, used_s: float) -> None:
        """Divide the CPU time of an indexing step among its authors, according to their bytes."""
        kept = 0.5 ** (used_s / AUTHOR_MEMORY_S)
        self._author_s = {author: kept * cpu_s for author, cpu_s in self._author_s.items()}
        total_bytes = sum(sizes.values())
        for author, size_bytes in sizes.items():
            self._author_s[author] = self._author_s.get(author, 0.0) + used_s * size_bytes / total_bytes

    @property
    def is_flooded(self) -> bool:
        return self._new_records * self._record_s > FLOOD_S

    @property
    def _record_s(self) -> float:
        return self._recent_s / max(1.0, self._recent_records)

    def observe(self, records: int, *, now: float, is_in_sync: bool, new_records: int = 0) -> None:
        """Record the current lag.

        ``is_in_sync`` is False while the node is catching up with the master. ``new_records`` is the part of the lag
        that is not due to a rebuild.
        """
        self._new_records = new_records
        self._records = records
        self._follow_burst(now)
        self._follow_trend(now, is_in_sync=is_in_sync)

    def problem(self, *, node: str, lacks_space: bool) -> Problem | None:
        """Return the current problem, if any. ``lacks_space`` means that indexing is paused for lack of disk space."""
        values = {}
        if lacks_space and self._is_high:
            cause = "has stopped because the disk is nearly full"
            remedy = f"free space on {node}; see docs/operate/disk-space.md"
        elif self.must_hurry and self.is_flooded and (authors := self._costliest_authors()):
            cause = f"is busy with those from {', '.join(authors)}"
            remedy = f"if these posts are unexpected, revoke the token; add NOT @author:{authors[0]} to slow queries"
            values = {"authors": ",".join(authors)}
        elif self._bad_periods >= BAD_PERIODS:
            cause = "is not catching up"
            remedy = f"check the log on {node} for index_failed; otherwise reduce the post rate or add CPUs"
        else:
            return None
        text = f"searches are slow: the search index is {self._records} records behind and {cause}"
        return Problem(Reason.INDEX_BEHIND.value, text, remedy).with_values(records=self._records, **values)

    def _costliest_authors(self) -> list[str]:
        threshold_s = AUTHOR_SHARE * sum(self._author_s.values())
        return sorted(author for author, cpu_s in self._author_s.items() if cpu_s > threshold_s)

    @property
    def _is_high(self) -> bool:
        """Whether the lag is well above the target, around which it fluctuates under sustained load."""
        return self._records > 2 * self._tuning.index_lag_records

    def _follow_burst(self, now: float) -> None:
        target = self._tuning.index_lag_records / max(1.0, self._record_s / RECORD_S)
        if self._records > target:
            self._burst_ends_at = min(self._burst_ends_at, now + BURST_S)
        elif self._records < target / 2:
            # Without this hysteresis, sustained load would count as a new burst whenever the lag reached the target.
            self._burst_ends_at = math.inf
            self._author_s.clear()
        self.must_hurry = self._records > target and now >= self._burst_ends_at

    def _follow_trend(self, now: float, *, is_in_sync: bool) -> None:
        if self._is_high and now < self._period_began_at + PERIOD_S:
            return
        has_fallen = self._records < self._records_before_period
        # Catch-up replication outpaces indexing, but only temporarily.
        if self._is_high and not has_fallen and is_in_sync:
            self._bad_periods += 1
        else:
            self._bad_periods = 0
        self._period_began_at = now
        self._records_before_period = self._records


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
        self._busy_since: float | None = None  # None unless the node was busy between the last two samples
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
            if not (is_replicating and load > BUSY_LOAD):
                self._busy_since = None
            elif self._busy_since is None:
                self._busy_since = sample.at
            self._sample = sample
        return self._busy_since is not None

    def has_burst_just_begun(self) -> bool:
        """Return whether the node is busy, but has been for less than HEAD_START_S."""
        self.is_node_busy()
        return self._busy_since is not None and time.monotonic() < self._busy_since + HEAD_START_S

    def _take_sample(self) -> _Sample:
        cpu_s = time.process_time() - self._thread_cpu_s
        return _Sample(time.monotonic(), cpu_s, self._runtime.machine.log.stored_size, self._runtime.batches_read)
