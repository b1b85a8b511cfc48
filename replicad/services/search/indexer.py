"""Keep the search index up to date, in a thread of its own and in steps with pauses. No failure here stops the node."""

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
from replicad.config.units import DAY_S
from replicad.errors import DamagedError, OffsetExpired
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.services.search.index import SearchIndex

T = TypeVar("T")

IDLE_S = 1.0  # between two looks for new records
BUSY_REST = 29.0  # for each second of work while posts keep the node busy; so it takes a thirtieth of a core
REST = 0.1  # the same at other times
BUSY_LOAD = 0.1  # the part of a core from which a node whose log grows is busy
SAMPLE_S = 0.25  # over which that is measured
FREE_BYTES = 128 << 20  # with less than this and twice limits.disk_reserve, the index does not grow
RETRY_S = 5.0  # after damaged records, which the scrub repairs
FAILED_S = 60.0  # after any other failure
CLOSE_S = 1.5  # for the open file at a stop; otherwise it is built again after the start


class _Sample(NamedTuple):
    at: float
    used_s: float  # the processor time of the node, without indexing
    size: int  # of the log


class Indexer:
    """Checks the files after the start and as often as the log is scrubbed, and adds the committed records."""

    def __init__(self, live: LiveConfig, runtime: Runtime, index: SearchIndex, *, log: Logger) -> None:
        self._live, self._runtime, self._index, self._log = live, runtime, index, log
        self._thread = ThreadPoolExecutor(1, "replicad-index")
        self._checked_at: float | None = None  # inf while the index catches up after a check
        self._done = (-1, -1)  # with this commit size and so many indexed records, there was nothing to add
        self._begin = 0  # of the log, when the files of dropped records were last deleted
        self._forgotten = (0, -math.inf)  # the same for the file with the begin, and when that was, by the wall clock
        self._used_s = 0.0  # the processor time of all steps
        self._sample, self._is_busy = (
            _Sample(time.monotonic(), time.process_time(), runtime.machine.log.stored_size),
            False,
        )

    async def run(self) -> None:
        """Index until cancelled."""
        try:
            while True:
                wait_s = await self._attempt()
                await asyncio.sleep(wait_s)
        finally:
            with suppress(Exception):
                await asyncio.wait_for(asyncio.wrap_future(self._thread.submit(self._index.close_open_file)), CLOSE_S)
            self._thread.shutdown(wait=False)

    async def _attempt(self) -> float:
        """Do what is due. Return the seconds until the next attempt."""
        try:
            if self._checked_at is None or time.monotonic() >= self._checked_at + self._interval_s:
                await self._check()
            await self._forget()
            while (size := self._runtime.commit_on_disk, self._index.records) != self._done:
                await self._forget()
                if not await self._step(partial(self._extend, size)):
                    break
            self._checked_at = min(self._checked_at or math.inf, time.monotonic())
        except DamagedError as exc:
            self._runtime.damaged(exc)
            return RETRY_S
        except OffsetExpired:
            await self._step(self._index.discard_open_file)
        except Exception as exc:
            text = f"the search index cannot be written: {exc}; searches read the records that it lacks"
            self._log.warning("index_failed", text)
            await self._step(self._index.discard_open_file)
            return FAILED_S
        return IDLE_S

    @property
    def _interval_s(self) -> float:
        """The time between two checks. They read the log again, so ``limits.scrub_rate: 0`` turns them off, too."""
        config = self._live.config
        return config.timeouts.scrub_interval_s if config.limits.scrub_rate else math.inf

    async def _check(self) -> None:
        for path in await self._step(self._index.unchecked):
            size, age_s = self._runtime.commit_on_disk, self._interval_s
            if damage := await self._step(partial(self._index.check, path, commit_size=size, max_age_s=age_s)):
                self._log.warning("index_failed", f"{path} is damaged, and is built again: {damage}")
        self._checked_at = math.inf

    async def _forget(self) -> None:
        """Delete the words of dropped records. The file with the begin is built again, so only twice a day."""
        begin, (forgotten, at_s) = self._runtime.store.begin, self._forgotten
        partly = begin > forgotten and abs(time.time() - at_s) >= DAY_S / 2
        if partly or begin > self._begin:
            await self._step(partial(self._index.forget, partly=partly))
            self._begin, self._forgotten = begin, (begin, time.time()) if partly else self._forgotten
            self._done = (-1, -1)

    def _extend(self, commit_size: int) -> bool:
        config = self._live.config
        if shutil.disk_usage(config.data_dir).free < FREE_BYTES + 2 * config.limits.disk_reserve:
            return False
        if not (has_grown := self._index.extend(commit_size)):
            self._done = commit_size, self._index.records
        return has_grown

    async def _step(self, work: Callable[[], T]) -> T:
        """Return ``work()`` from the thread, after a rest for its processor time, or when the node is idle."""

        def timed() -> tuple[T, float]:
            began = time.thread_time()
            return work(), time.thread_time() - began

        result, used_s = await asyncio.wrap_future(self._thread.submit(timed))
        self._used_s += used_s
        rest_until, wait_s = time.monotonic() + BUSY_REST * used_s, REST * used_s
        while await self._is_busy_during(wait_s) and (wait_s := min(IDLE_S, rest_until - time.monotonic())) > 0:
            pass
        return result

    async def _is_busy_during(self, wait_s: float) -> bool:
        """Wait, and return whether posts keep the node busy."""
        await asyncio.sleep(wait_s)
        now = _Sample(time.monotonic(), time.process_time() - self._used_s, self._runtime.machine.log.stored_size)
        if (passed_s := now.at - self._sample.at) >= SAMPLE_S:
            self._is_busy = now.size > self._sample.size and now.used_s - self._sample.used_s > BUSY_LOAD * passed_s
            self._sample = now
        return self._is_busy
