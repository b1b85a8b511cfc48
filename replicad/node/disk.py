"""Disk access off the event loop: one thread writes, a few threads read.

All public methods are called on the event loop, and callbacks run on it.

The caller queues appends without waiting for the earlier ones. If one fails, those behind it no longer continue the
log, and the caller may queue even more before it hears of the failure. So each append carries a *generation*. After a
failure, the writing thread drops the rest of that generation. The event loop begins the next generation at the moment
when it tells the caller.

The *commit size* is the number of records that a majority has. A *principal* is a caller with a name and roles.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, TypeVar, cast

from replicad.errors import DiskFullError
from replicad.log.batch import Append
from replicad.log.state import StoreState
from replicad.net.fair_scheduling import FairScheduler, FairThreads
from replicad.process.histogram import Histogram
from replicad.storage.store import READ_THREADS, Store

GROUP_BYTES = 8 << 20  # of bodies in one transaction; beyond this size, the cost of one more sync does not matter

T = TypeVar("T")

COMPUTE_THREADS = 4  # so many principals can have slow searches before others wait; each thread competes for the GIL


@dataclass(frozen=True, slots=True)
class _Append:
    generation: int
    append: Append
    commit_size: int


@dataclass(frozen=True, slots=True)
class _Call:
    """A write other than an append; ``on_result`` receives its result."""

    function: Callable[[], object]
    on_result: Callable[[Any], None]


_END = _Call(lambda: None, lambda _: None)  # ends the writing thread


class _StallWatch:
    """Measures how long a write has made no progress. The writing thread sets the public attributes."""

    def __init__(self) -> None:
        self.busy_since: float | None = None  # when the current write began; None between writes
        self.cpu_clock: int | None = None  # the id of the thread's CPU clock, during a write that may be long
        self._cpu_s = 0.0  # the last reading of that clock
        self._progress_at = 0.0  # when that reading was last seen to grow

    def stalled_s(self) -> float:
        # Each attribute is read only once, because the writing thread may change it at any time.
        since = self.busy_since
        cpu_clock = self.cpu_clock
        now = time.monotonic()
        if since is None:
            return 0.0
        if cpu_clock is not None:
            with suppress(OSError):  # the thread has ended just now
                cpu_s = time.clock_gettime(cpu_clock)
                if cpu_s > self._cpu_s:
                    self._cpu_s = cpu_s
                    self._progress_at = now
            since = max(since, self._progress_at)
        return now - since


class Disk:
    """The store's writing thread and reading threads.

    1. Writes happen in the order of the calls; appends that wait together share a transaction.
    2. After an append fails, the appends that were queued before the caller was notified are dropped.
    3. Any error other than a full disk is fatal: nothing more is written.
    """

    def __init__(
        self,
        store: Store,
        *,
        loop: asyncio.AbstractEventLoop,
        stored: Callable[[int, int], None],
        failed: Callable[[str, StoreState], None],
        fatal: Callable[[BaseException], None],
    ) -> None:
        """Start the writing thread.

        Args:
            store: The log on disk. :meth:`close` closes it.
            loop: Runs the callbacks.
            stored: Receives the size of the log and the commit size, once appends are on disk.
            failed: Is called when the disk is too full for an append, and all behind it were dropped. It receives the
                text of the error, and the state of the log on disk.
            fatal: Receives an error after which the node must stop.
        """
        self._store = store
        self._loop = loop
        self._stored = stored
        self._failed = failed
        self._fatal = fatal
        self._queue: SimpleQueue[_Append | _Call] = SimpleQueue()
        self._generation = 0  # of appends that are queued now
        self._dropped_generation = -1  # appends up to this generation are dropped; used by the writing thread only
        self._stall = _StallWatch()
        self._dead = False  # nothing more is written: there was a fatal error, or the loop is closed
        # Metrics of appends. Only the writing thread changes them.
        self.syncs = Histogram()
        self.written_bytes = 0

        self._readers = ThreadPoolExecutor(READ_THREADS, thread_name_prefix="replicad-read")
        self._fair_readers = FairThreads(self._readers)
        self._computers = ThreadPoolExecutor(COMPUTE_THREADS, thread_name_prefix="replicad-compute")
        self._fair_computers = FairThreads(self._computers)
        self.turns = FairScheduler()  # shares the node's time fairly between principals
        self._writer = threading.Thread(target=self._run, name="replicad-write", daemon=True)
        self._writer.start()

    def append(self, append: Append, *, commit_size: int) -> None:
        """Queue a batch, and a commit size to store with it. The result goes to ``stored`` or ``failed``."""
        self._queue.put(_Append(self._generation, append, commit_size))

    def write(self, function: Callable[[], T], on_result: Callable[[T | DiskFullError], None]) -> None:
        """Queue ``function`` for the writing thread. ``on_result`` is then called on the loop with its result, or with
        the DiskFullError that it raised: nothing was written.
        """
        self._queue.put(_Call(function, on_result))

    async def written(self, function: Callable[[], T]) -> T:
        """Queue ``function`` for the writing thread, and return its result. Raises DiskFullError."""
        future: asyncio.Future[T | DiskFullError] = self._loop.create_future()

        def set_result(result: T | DiskFullError) -> None:
            if not future.cancelled():  # the node stops
                future.set_result(result)

        self.write(function, set_result)
        result = await future
        if isinstance(result, DiskFullError):
            raise result
        return result

    def read(self, function: Callable[[], T], principal: str = "") -> asyncio.Future[T]:
        """Run ``function`` in a reading thread. The reads for one ``principal`` use one thread at a time."""
        if principal:
            return self._fair_readers.run(principal, partial(self.turns.of(principal).in_thread, function))
        return self._loop.run_in_executor(self._readers, function)

    def compute(self, function: Callable[[], T], principal: str) -> asyncio.Future[T]:
        """Run long work on what was read, in one thread at a time for each principal. It must not use the store.

        Posts and replication need the reading threads, so this has its own.
        """
        return self._fair_computers.run(principal, partial(self.turns.of(principal).in_thread, function))

    def probe(self, function: Callable[[], T], on_result: Callable[[T], None]) -> None:
        """Run ``function`` in a thread of its own, so that its time is that of the disk and not of a queue."""
        thread = threading.Thread(
            target=lambda: self._notify(on_result, function()), name="replicad-probe", daemon=True
        )
        try:
            thread.start()
        except RuntimeError:  # the system allows no more threads
            self.write(function, cast(Callable[[object], None], on_result))

    def stalled_s(self) -> float:
        """Return for how many seconds the current write has made no progress, for the watchdog; 0.0 if there is none.

        An append counts from its start. Other writes may copy gigabytes to quarantine, so they count from when the
        thread last used CPU time. A thread that waits for a hung disk uses none.
        """
        return self._stall.stalled_s()

    def close(self) -> None:
        """Finish the queued writes, stop the threads and close the store."""
        self._queue.put(_END)
        self._writer.join()
        self._computers.shutdown(wait=False)
        self._readers.shutdown(wait=True)
        self._store.close()

    # --- the writing thread ---------------------------------------------------------------------------------------

    def _run(self) -> None:
        """Perform the queued writes until close() is called."""
        cpu_clock = time.pthread_getcpuclockid(threading.get_ident())
        next_call: _Call | None = None  # taken from the queue already, while a group of appends was collected
        while True:
            write = next_call or self._queue.get()
            next_call = None
            if write is _END:
                return
            if self._dead:
                continue
            self._stall.cpu_clock = cpu_clock if isinstance(write, _Call) else None
            self._stall.busy_since = time.monotonic()
            try:
                if isinstance(write, _Call):
                    self._perform(write)
                else:
                    group, next_call = self._group(write)
                    self._append(group)
            except BaseException as exc:  # after any unexpected error nothing more may be written
                self._dead = True
                self._notify(self._fatal, exc)
            finally:
                self._stall.busy_since = None

    def _group(self, first: _Append) -> tuple[list[_Append], _Call | None]:
        """Return ``first`` and the appends queued behind it, and the other write that ended the group."""
        group = [first]
        size = len(first.append.batch.body)
        while size < GROUP_BYTES:
            try:
                write = self._queue.get_nowait()
            except Empty:
                break
            if isinstance(write, _Call):
                return group, write
            group.append(write)
            size += len(write.append.batch.body)
        return group, None

    def _append(self, group: list[_Append]) -> None:
        """Write these appends in one transaction, except those of a failed generation, and report the result."""
        live = [write for write in group if write.generation > self._dropped_generation]
        if not live:
            return
        appends = [write.append for write in live]
        commit_size = max(write.commit_size for write in live)
        began = time.monotonic()
        try:
            self._store.append(appends, commit_size=commit_size)
        except DiskFullError as exc:
            self._dropped_generation = live[-1].generation
            self._notify(self._handle_failure, str(exc), self._store.load())
        else:
            self.syncs.observe(time.monotonic() - began)
            self.written_bytes += sum(len(append.batch.body) for append in appends)
            self._notify(self._stored, appends[-1].batch.end, commit_size)

    def _perform(self, write: _Call) -> None:
        try:
            result = write.function()
        except DiskFullError as exc:
            result = exc
        self._notify(write.on_result, result)

    def _notify(self, callback: Callable[..., None], *args: object) -> None:
        """Have the event loop call ``callback``."""
        try:
            self._loop.call_soon_threadsafe(callback, *args)
        except RuntimeError:  # the loop is closed
            self._dead = True

    # --- on the loop ----------------------------------------------------------------------------------------------

    def _handle_failure(self, text: str, state: StoreState) -> None:
        """Report a failed append. Appends that are queued from now on take the failure into account."""
        self._generation += 1
        self._failed(text, state)
