"""Schedule the maintenance of the search index: verification, indexing, retention and eviction.

No failure here stops the node.
"""

from __future__ import annotations

import asyncio
import math
import shutil
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path

from replicad.config.live import LiveConfig
from replicad.core.health import Problem
from replicad.errors import CorruptionError, OffsetExpired
from replicad.log.erasure import NO_ORDERS
from replicad.log.limits import MAX_INT64
from replicad.process.logger import Logger
from replicad.process.resources import cpu_limit, memory_limit_bytes
from replicad.search.index.builder import MAX_FAILURES, IndexBuilder
from replicad.search.index.catalog import SearchIndex
from replicad.search.index.extraction import process_count
from replicad.search.process.pool import ProcessFailed, ProcessPool
from replicad.server.node.runtime import Runtime
from replicad.server.services.search.pacing import IndexLag, PacedThread
from replicad.text.units import DAY_S

BUSY_SHARE = 1 / 30  # the fraction of a core for indexing while the node is busy with posts
POST_CPUS = 1.5  # posts cannot use more, because of the GIL
RETRY_S = 5.0  # the delay after encountering corrupt records, which the scrub repairs
#: While the log keeps growing, wait for this many records or for IndexLimits.batch_s, because commits are expensive.
MIN_BACKLOG = 1024
RECHECK_SLICE_S = 1.0
IDLE_PROCESS_S = 120.0  # an idle indexing process exits after this time
#: The indexing process is replaced after this much CPU time, because heap fragmentation makes its memory use grow.
RECYCLE_CPU_S = 20.0
# Thresholds of free disk space, in addition to twice limits.disk_reserve. The difference leaves room for a batch and a
# merge, so that the index does not alternate between growing and shrinking.
GROW_ABOVE_BYTES = 384 << 20
EVICT_BELOW_BYTES = 128 << 20


def hurried_share(cpus: float) -> float:
    """Return the CPUs for indexing on a busy node whose lag is too high."""
    return max(0.6 * cpus, cpus - POST_CPUS)


class Indexer:
    """Indexes committed records, and verifies the splits after startup and as often as the log is scrubbed."""

    def __init__(
        self,
        live: LiveConfig,
        runtime: Runtime,
        index: SearchIndex,
        new_pool: Callable[[], ProcessPool],
        *,
        log: Logger,
    ) -> None:
        self._live = live
        self._runtime = runtime
        self._index = index
        self._pool = new_pool()  # of one process, the writer
        self._term_pool = new_pool()
        self._cpus = cpu_limit()
        self._memory_bytes = memory_limit_bytes()
        self._log = log
        self._builder = IndexBuilder(index, runtime.store, self._pool, self._term_pool)
        self._thread = PacedThread(runtime, live.tuning, [self._pool, self._term_pool], self._busy_share)
        self._lag = IndexLag(live.tuning)
        self.purged_orders = NO_ORDERS  # no file contains content that these orders erased
        self._is_out_of_space = False
        self._failures = 0  # since the last commit
        self._recycle_at_cpu_s = RECYCLE_CPU_S
        self._seen_size = 0  # the commit size at the previous step
        self._new_from = MAX_INT64  # unindexed records below this offset are due to a rebuild, rather than to posts
        self._idle_state: object = None  # the state in which there was last nothing to index
        self._is_starting = True  # until every adopted split has been verified once
        # Monotonic times.
        self._recheck_at = 0.0
        self._checked_at: float | None = None
        self._extended_at = time.monotonic()
        # The start offset when fully and partly expired splits were last deleted, and when the latter happened.
        self._expired_to = 0
        self._partly_expired_to = 0
        self._partly_expired_at = -math.inf

    async def run(self) -> None:
        """Maintain the index until canceled."""
        try:
            while True:
                wait_s = await self._attempt()
                self._observe_lag()
                await asyncio.sleep(wait_s)
        finally:
            self._pool.close()
            self._term_pool.close()
            await self._thread.close(self._builder.abort)

    def problem(self) -> Problem | None:
        """Return a problem if the index stays far behind the log."""
        return self._lag.problem(node=self._live.config.node, lacks_space=self._is_out_of_space)

    def spare_cpus(self) -> float:
        """Return the number of CPUs that posts do not need at the moment."""
        return self._cpus - POST_CPUS if self._thread.is_node_busy() else self._cpus

    def evict(self) -> int:
        """Delete splits if the log is about to run out of space, and return the bytes freed.

        This blocks. Call it from a separate thread, so that it is not delayed by throttled or hung indexing.
        """
        with suppress(OSError):
            needed_bytes = EVICT_BELOW_BYTES - self._spare_bytes()
            if needed_bytes > 0:
                return self._index.evict(needed_bytes)
        return 0

    def _spare_bytes(self) -> int:
        config = self._live.config
        return shutil.disk_usage(config.data_dir).free - 2 * config.limits.disk_reserve

    def _observe_lag(self) -> None:
        commit_size = self._runtime.commit_on_disk
        is_in_sync = self._runtime.is_in_sync
        records = commit_size - self._index.records
        if records < self._index.limits.min_records or (is_in_sync and self._new_from == MAX_INT64):
            self._new_from = commit_size if is_in_sync else MAX_INT64
        new_records = 0
        if commit_size > self._new_from:
            gaps = self._index.gaps(commit_size)
            new_records = sum(len(range(max(gap.start, self._new_from), gap.stop)) for gap in gaps)
        self._lag.observe(records, now=time.monotonic(), is_in_sync=is_in_sync, new_records=new_records)

    def _busy_share(self) -> float:
        self._observe_lag()
        return hurried_share(self._cpus) if self._must_hurry else BUSY_SHARE

    @property
    def _must_hurry(self) -> bool:
        return self._lag.must_hurry or self._is_starting

    def _term_processes(self) -> int:
        if self._live.tuning.index_processes is not None:
            return self._live.tuning.index_processes
        cpus = self._busy_share() if self._thread.is_node_busy() else self._cpus
        return process_count(cpus=cpus, memory_bytes=self._memory_bytes)

    async def _attempt(self) -> float:
        """Do whatever is due, and return the delay in seconds until the next attempt."""
        tuning = self._live.tuning
        try:
            await self._check_if_due()
            await self._delete_expired()  # first, because it stands in for the orders that this node never saw
            await self._delete_erased()
            if self._thread.has_burst_just_begun() and not self._must_hurry:
                return tuning.index_idle_s
            extend = partial(self._extend, self._runtime.commit_on_disk, processes=self._term_processes())
            if records := await self._thread.run(extend):
                used_s = self._thread.last_cpu_s
                self._lag.note_indexed(records, used_s=used_s)
                if self._lag.is_flooded:
                    self._lag.note_authors(await self._runtime.disk.read(self._builder.last_authors), used_s=used_s)
                return 0.0
        except CorruptionError as exc:
            self._runtime.report_corruption(exc)
            return RETRY_S
        except OffsetExpired:  # retention deleted records while they were being indexed
            pass
        except Exception as exc:
            if not isinstance(exc, ProcessFailed):  # the pool has already reported that
                text = f"the search index cannot be written: {exc}; searches will scan the unindexed records"
                self._log.warning("index_failed", text)
            self._failures += 1
            if self._failures > MAX_FAILURES:
                return tuning.index_failed_s
        return tuning.index_idle_s

    async def _check_if_due(self) -> None:
        index = self._index
        config = self._live.config
        interval_s = config.timeouts.scrub_interval_s if config.limits.scrub_rate != 0 else math.inf
        if self._checked_at is None:
            await self._thread.run(self._builder.abort)
            await self._check(await self._thread.run(index.paths), only_manifest=True)
            self._checked_at = -math.inf  # the first verification is due now, even if the scrub is disabled
        if not index.unverified and time.monotonic() - self._checked_at >= interval_s:
            index.unverified = sorted(await self._thread.run(index.paths))
            self._checked_at = time.monotonic()
        # Verifying a large index takes a long time, so it gets half of the time while indexing and erasure continue.
        started_at = time.monotonic()
        if index.unverified and started_at >= self._recheck_at:
            while index.unverified and time.monotonic() < started_at + RECHECK_SLICE_S:
                await self._check([index.unverified.pop()])
            self._checked_at = time.monotonic()
            self._recheck_at = self._checked_at + (self._checked_at - started_at)
        if not index.unverified:
            self._is_starting = False
        if index.suspects:
            await self._check([Path(index.suspects.pop().path)])

    async def _check(self, paths: Iterable[Path], *, only_manifest: bool = False) -> None:
        for path in paths:
            commit_size = self._runtime.commit_on_disk
            check = partial(self._index.check, path, commit_size=commit_size, only_manifest=only_manifest)
            try:
                if corruption := await self._thread.run(check):
                    self._log.warning("index_failed", f"{path} is corrupt and will be rebuilt: {corruption}")
            except OSError as exc:
                self._log.warning("index_failed", f"{path} cannot be verified or deleted: {exc}")

    async def _delete_erased(self) -> None:
        """Delete the draft and the splits that an erasure has made unusable."""
        index = self._index
        orders = index.orders
        if orders == self.purged_orders:
            return
        await self._thread.run(self._builder.abort)
        in_use = {Path(split.path) for split in index.splits}
        for path in [index.draft, *await self._thread.run(index.paths)]:
            if path not in in_use:
                await self._thread.run(partial(index.remove, path))
        self.purged_orders = orders

    async def _delete_expired(self) -> None:
        """Delete the terms of records that retention has deleted.

        Terms reveal a record's content, and docs/operate/retention.md promises that they are gone within a day. A split
        that also covers retained records has to be rebuilt, so it is deleted only twice a day. Like retention itself,
        this uses the wall clock; a jump in either direction makes it due.
        """
        begin = self._runtime.store.begin
        partly = begin > self._partly_expired_to and abs(time.time() - self._partly_expired_at) >= DAY_S / 2
        draft_start = self._builder.draft_start
        if partly and draft_start is not None and draft_start < begin:
            await self._thread.run(self._builder.abort)
        if partly or begin > self._expired_to:
            await self._thread.run(partial(self._index.delete_expired, partly=partly))
            self._expired_to = begin
        if partly:
            self._partly_expired_to = begin
            self._partly_expired_at = time.time()

    def _extend(self, commit_size: int, *, processes: int) -> int:
        """Index some records, if that is due and the disk has room, and return their number. This blocks."""
        builder = self._builder
        is_between_batches = builder.draft_start is None
        self._is_out_of_space = self._spare_bytes() < (GROW_ABOVE_BYTES if is_between_batches else EVICT_BELOW_BYTES)
        if self._is_out_of_space:
            builder.abort()
            return 0
        if is_between_batches:
            self._release_process()

        waited_s = time.monotonic() - self._extended_at
        is_log_quiet = commit_size == self._seen_size and waited_s >= self._live.tuning.index_idle_s
        self._seen_size = commit_size
        min_backlog = 0 if is_log_quiet or waited_s >= self._index.limits.batch_s else MIN_BACKLOG
        state = (commit_size, self._index.records, min_backlog)
        if state == self._idle_state:
            return 0
        records = builder.extend(commit_size, min_backlog=min_backlog, processes=processes)
        self._idle_state = None if records else state
        if records:
            self._extended_at = time.monotonic()
            if builder.draft_start is None:
                self._failures = 0
                self._cpus = cpu_limit()  # the limits of a running service can be changed
                self._memory_bytes = memory_limit_bytes()
        return records

    def _release_process(self) -> None:
        self._term_pool.stop_idle(idle_s=IDLE_PROCESS_S)
        if self._pool.cpu_s >= self._recycle_at_cpu_s:
            self._recycle_at_cpu_s = self._pool.cpu_s + RECYCLE_CPU_S
            self._pool.stop_idle()
        else:
            self._pool.stop_idle(idle_s=IDLE_PROCESS_S)
