"""Keep the search index up to date, in a thread of its own and in steps with pauses. No failure here stops the node.

The index has one file for each range of offsets. Only the *open* file grows; the others have a checksum. The *scrub* is
the regular check of all stored records. The *begin* is the oldest offset that a node keeps. The *lag* is the number
of committed records that the index lacks.
"""

from __future__ import annotations

import asyncio
import math
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import NamedTuple, TypeVar

from replicad.config.live import LiveConfig
from replicad.config.tuning import Tuning
from replicad.config.units import DAY_S
from replicad.core.health import Problem
from replicad.errors import CorruptionError, OffsetExpired
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.services.search.index import SearchIndex
from replicad.services.search.lag import IndexLag

T = TypeVar("T")

BUSY_SHARE = 1 / 30  # the part of a core for the index while posts keep the node busy
HURRIED_SHARE = 1 / 2  # the same while the lag is too high; posts need the rest, because all threads share the GIL
REST = 0.1  # the least seconds of rest for each second of work
#: After one piece of work. Else a payload that takes seconds would stop the index for minutes.
MAX_REST_S = 10.0
BUSY_LOAD = 0.1  # the part of a core from which a node that replicates is busy
SAMPLE_S = 0.25  # over which that is measured
FREE_BYTES = 128 << 20  # with less than this and twice limits.disk_reserve, the index does not grow
RETRY_S = 5.0  # after damaged records, which the scrub repairs
CLOSE_S = 1.5  # for the open file at a stop; otherwise it is built again after the start


class _Sample(NamedTuple):
    at: float  # by the monotonic clock
    used_s: float  # the processor time of the node, without indexing
    size: int  # of the log
    batches_read: int  # for nodes that catch up


class _PacedThread:
    """A thread that rests after each piece of work: briefly on an idle node, and long while posts keep it busy."""

    def __init__(self, runtime: Runtime, tuning: Tuning, busy_share: Callable[[], float]) -> None:
        """``busy_share`` returns the part of a core that the thread may use now if the node is busy."""
        self._runtime = runtime
        self._tuning = tuning
        self._busy_share = busy_share
        self._executor = ThreadPoolExecutor(1, "replicad-index")
        self._used_s = 0.0  # the processor time of all work so far
        self._sample = self._take_sample()
        self._was_busy = False  # between the last two samples

    async def run(self, work: Callable[[], T]) -> T:
        """Run ``work`` in the thread, rest in proportion to its processor time, and return its result."""

        def timed() -> tuple[T, float]:
            before_s = time.thread_time()
            return work(), time.thread_time() - before_s

        began = time.monotonic()
        result, used_s = await asyncio.wrap_future(self._executor.submit(timed))
        self._used_s += used_s
        await asyncio.sleep(REST * used_s)
        while self._is_node_busy():  # the long rest ends early if the posts end, or the share grows
            # The time in which the work has waited for the processor counts as rest.
            rest_until = began + min(used_s / self._busy_share(), used_s + MAX_REST_S)
            wait_s = min(self._tuning.index_idle_s, rest_until - time.monotonic())
            if wait_s <= 0:
                break
            await asyncio.sleep(wait_s)
        return result

    async def close(self, last_work: Callable[[], None]) -> None:
        """Give ``last_work`` at most CLOSE_S, ignore its failure, and end the thread."""
        with suppress(Exception):
            await asyncio.wait_for(asyncio.wrap_future(self._executor.submit(last_work)), CLOSE_S)
        self._executor.shutdown(wait=False)

    def _is_node_busy(self) -> bool:
        """Return whether the log grows or a node copies it, and the rest of this one uses more than BUSY_LOAD."""
        sample = self._take_sample()
        passed_s = sample.at - self._sample.at
        if passed_s >= SAMPLE_S:
            load = (sample.used_s - self._sample.used_s) / passed_s
            replicates = sample.size > self._sample.size or sample.batches_read > self._sample.batches_read
            self._was_busy = replicates and load > BUSY_LOAD
            self._sample = sample
        return self._was_busy

    def _take_sample(self) -> _Sample:
        used_s = time.process_time() - self._used_s
        return _Sample(time.monotonic(), used_s, self._runtime.machine.log.stored_size, self._runtime.batches_read)


class _IndexProgress(NamedTuple):
    commit_size: int
    indexed_records: int


class Indexer:
    """Checks the files after the start and as often as the log is scrubbed, and adds the committed records."""

    def __init__(self, live: LiveConfig, runtime: Runtime, index: SearchIndex, *, log: Logger) -> None:
        self._live = live
        self._runtime = runtime
        self._index = index
        self._log = log
        self._thread = _PacedThread(runtime, live.tuning, self._busy_share)
        self._lag = IndexLag(live.tuning)
        self._lacks_space = False  # at the last attempt to add records
        self._was_checked = False  # since the start
        # When the index had caught up after the last check; None until then. The interval to the next check begins
        # only then, because a check discards the open file.
        self._caught_up_at: float | None = None
        self._idle_at: _IndexProgress | None = None  # in this state there was nothing to add
        self._forgotten_to = 0  # the begin of the log when the files of dropped records were last deleted
        self._partly_forgotten_to = 0  # the same for the file that has both dropped and kept records
        self._partly_forgotten_at_s = -math.inf  # when that was, by the wall clock

    async def run(self) -> None:
        """Index until cancelled."""
        try:
            while True:
                wait_s = await self._attempt()
                self._observe_lag()
                await asyncio.sleep(wait_s)
        finally:
            await self._thread.close(self._index.close_open_file)

    def problem(self) -> Problem | None:
        """Return the problem of an index that stays far behind the log; otherwise None."""
        return self._lag.problem(node=self._live.config.node, lacks_space=self._lacks_space)

    def _observe_lag(self) -> None:
        """Note the lag. Call it only between two pieces of work: a file does not count while it is being closed."""
        records = self._runtime.commit_on_disk - self._index.records
        self._lag.observe(records, now=time.monotonic(), is_in_sync=self._runtime.is_in_sync)

    def _busy_share(self) -> float:
        self._observe_lag()
        return HURRIED_SHARE if self._lag.must_hurry else BUSY_SHARE

    async def _attempt(self) -> float:
        """Do what is due. Return the seconds until the next attempt."""
        try:
            if self._is_check_due():
                await self._check()
            await self._delete_dropped()
            await self._catch_up()
        except CorruptionError as exc:
            self._runtime.report_corruption(exc)
            return RETRY_S
        except OffsetExpired:  # retention has dropped records while they were indexed
            await self._thread.run(self._index.discard_open_file)
        except Exception as exc:
            text = f"the search index cannot be written: {exc}; searches will scan the unindexed records"
            self._log.warning("index_failed", text)
            await self._thread.run(self._index.discard_open_file)
            return self._live.tuning.index_failed_s
        return self._live.tuning.index_idle_s

    @property
    def _interval_s(self) -> float:
        """The time between two checks. They read the log again, so ``limits.scrub_rate: 0`` turns them off, too."""
        config = self._live.config
        return config.timeouts.scrub_interval_s if config.limits.scrub_rate else math.inf

    def _is_check_due(self) -> bool:
        if not self._was_checked:
            return True
        return self._caught_up_at is not None and time.monotonic() >= self._caught_up_at + self._interval_s

    async def _check(self) -> None:
        """Let the index use its intact files, and delete the others."""
        for path in await self._thread.run(self._index.begin_check):
            commit_size = self._runtime.commit_on_disk
            check = partial(self._index.check, path, commit_size=commit_size, max_age_s=self._interval_s)
            if damage := await self._thread.run(check):
                self._log.warning("index_failed", f"{path} is corrupt and will be rebuilt: {damage}")
        self._was_checked = True
        self._caught_up_at = None

    async def _delete_dropped(self) -> None:
        """Delete the words of the records that retention has dropped.

        The words reveal their content, and docs/operate/retention.md promises that they are gone within a day. A file
        that also has kept records must be built again, which is costly, so it is deleted only twice a day. The wall
        clock counts, as for retention itself; a jump in either direction makes it due.
        """
        begin = self._runtime.store.begin
        partly = begin > self._partly_forgotten_to and abs(time.time() - self._partly_forgotten_at_s) >= DAY_S / 2
        if partly or begin > self._forgotten_to:
            await self._thread.run(partial(self._index.forget, partly=partly))
            self._forgotten_to = begin
            self._idle_at = None
        if partly:
            self._partly_forgotten_to = begin
            self._partly_forgotten_at_s = time.time()

    async def _catch_up(self) -> None:
        """Add committed records to the index for as long as it grows."""
        has_grown = True
        while has_grown:
            commit_size = self._runtime.commit_on_disk
            if _IndexProgress(commit_size, self._index.records) == self._idle_at:
                break
            await self._delete_dropped()  # on a busy node, this loop may not end for a long time
            has_grown = await self._thread.run(partial(self._extend, commit_size))
            self._observe_lag()
        if self._caught_up_at is None:
            self._caught_up_at = time.monotonic()

    def _extend(self, commit_size: int) -> bool:
        """Index some records unless the disk is nearly full. Return whether the index has grown. This blocks."""
        config = self._live.config
        self._lacks_space = shutil.disk_usage(config.data_dir).free < FREE_BYTES + 2 * config.limits.disk_reserve
        if self._lacks_space:
            return False
        records_before = self._index.records
        began_s = time.thread_time()
        has_grown = self._index.extend(commit_size)
        if has_grown:
            self._lag.note_indexed(max(1, self._index.records - records_before), used_s=time.thread_time() - began_s)
        else:
            self._idle_at = _IndexProgress(commit_size, self._index.records)
        return has_grown
