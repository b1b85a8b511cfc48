"""Disk access off the event loop, with one writer thread and a small pool of reader threads.

All public methods are called on the event loop, and all callbacks run on it.

Appends are pipelined. If one fails, the appends queued behind it would leave a gap in the log, and the caller may queue
more before it learns of the failure. Each append therefore carries a *generation*. After a failure, the writer thread
discards the rest of that generation, and the event loop starts a new one when it notifies the caller.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, TypeVar, cast

from replicad.errors import CorruptionError, DiskFullError
from replicad.limits.fair_scheduling import FairScheduler, FairThreads
from replicad.log.batch import Append
from replicad.log.state import StoreState
from replicad.process.histogram import Histogram
from replicad.storage.store import READ_THREADS, Store

GROUP_BYTES = 8 << 20  # batch bytes per transaction; beyond this, the cost of an extra sync is negligible

#: Records per transaction. In a large log, every four records rewrite an ID index row of up to 2 KB, so GROUP_BYTES of
#: small records would require hundreds of MiB of memory.
GROUP_RECORDS = 8192

#: The group commit delay during catch-up. A fast disk finishes each write before the next batch has been verified, so
#: without a delay, every small batch would cost a transaction, an acknowledgment and a disk read on the master.
BACKLOG_DELAY_S = 0.05
SMALL_BATCH_BYTES = 32 << 10  # larger batches are not delayed, because they would fill the master's window meanwhile

T = TypeVar("T")

COMPUTE_THREADS = 4  # how many principals can search concurrently; each thread drives one search process


@dataclass(frozen=True, slots=True)
class _Append:
    generation: int
    append: Append
    commit_size: int
    is_backlog: bool


@dataclass(frozen=True, slots=True)
class _Call:
    """A write other than an append; ``on_result`` receives its result."""

    function: Callable[[], object]
    on_result: Callable[[Any], None]


_END = _Call(lambda: None, lambda _: None)  # stops the writer thread


class _StallWatch:
    """Measures how long a write has been stalled. The writer thread sets the public attributes."""

    def __init__(self) -> None:
        self.busy_since: float | None = None  # when the current write started; None between writes
        self.cpu_clock: int | None = None  # the thread's CPU clock ID, set during potentially long writes
        self._cpu_s = 0.0  # the last reading of that clock
        self._progress_at = 0.0  # when that reading last increased

    def stalled_s(self) -> float:
        # Read each attribute only once, because the writer thread may change it at any time.
        since = self.busy_since
        cpu_clock = self.cpu_clock
        now = time.monotonic()
        if since is None:
            return 0.0
        if cpu_clock is not None:
            with suppress(OSError):  # the thread has just exited
                cpu_s = time.clock_gettime(cpu_clock)
                if cpu_s > self._cpu_s:
                    self._cpu_s = cpu_s
                    self._progress_at = now
            since = max(since, self._progress_at)
        return now - since


class Disk:
    """The store's writer and reader threads.

    1. Writes are performed in call order, and consecutive queued appends share a transaction.
    2. After an append fails, all appends queued before the caller was notified are discarded.
    3. Any error other than a full disk is fatal and stops all further writes.
    """

    def __init__(
        self,
        store: Store,
        *,
        loop: asyncio.AbstractEventLoop,
        stored: Callable[[int, int], None],
        failed: Callable[[str, StoreState], None],
        fatal: Callable[[BaseException], None],
        cpu_scheduler: FairScheduler,
    ) -> None:
        """Start the writer thread.

        Args:
            store: The on-disk log, which :meth:`close` closes.
            loop: The event loop on which callbacks run.
            stored: Called with the log size and commit size once appends are on disk.
            failed: Called with the error message and the stored state when an append fails on a full disk. The appends
                queued behind it are discarded.
            fatal: Called with an error that requires the node to stop.
            cpu_scheduler: Charges each principal for the CPU time of its reads and computations.
        """
        self._store = store
        self._loop = loop
        self._stored = stored
        self._failed = failed
        self._fatal = fatal
        self._queue: SimpleQueue[_Append | _Call] = SimpleQueue()
        self._unqueued: deque[_Append] = deque()  # see append()
        self._generation = 0  # assigned to newly queued appends
        self._dropped_generation = -1  # appends up to this generation are discarded; writer thread only
        self._stall = _StallWatch()
        self._dead = False  # writes have stopped after a fatal error or because the loop is closed
        # Append metrics, updated only by the writer thread.
        self.syncs = Histogram()
        self.written_bytes = 0

        self._readers = ThreadPoolExecutor(READ_THREADS, thread_name_prefix="replicad-read")
        self._fair_readers = FairThreads(self._readers)
        self._compute_pool = ThreadPoolExecutor(COMPUTE_THREADS, thread_name_prefix="replicad-compute")
        self._fair_compute_pool = FairThreads(self._compute_pool, entry_threads=COMPUTE_THREADS // 2)
        self._cpu_scheduler = cpu_scheduler
        self._writer = threading.Thread(target=self._run, name="replicad-write", daemon=True)
        self._writer.start()

    def append(self, append: Append, *, commit_size: int, is_backlog: bool = False) -> None:
        """Queue a batch and the commit size to store with it. Completes by calling ``stored`` or ``failed``.

        Set ``is_backlog`` if more batches are about to follow and no commit depends on this one. The write then waits
        briefly, so that they can share its transaction.
        """
        # The writer thread would take the GIL before the tasks that send this batch to the workers have run. They are
        # woken after this call, so wait for two loop iterations.
        if not self._unqueued:
            self._loop.call_soon(self._loop.call_soon, self.hand_over)
        self._unqueued.append(_Append(self._generation, append, commit_size, is_backlog))

    def hand_over(self) -> None:
        """Pass the appends to the writer thread now."""
        while self._unqueued:
            self._queue.put(self._unqueued.popleft())

    def write(self, function: Callable[[], T], on_result: Callable[[T | DiskFullError], None]) -> None:
        """Queue ``function`` for the writer thread.

        ``on_result`` is called on the event loop with the return value, or with DiskFullError if the disk was full and
        nothing was written.
        """
        self.hand_over()
        self._queue.put(_Call(function, on_result))

    async def written(self, function: Callable[[], T]) -> T:
        """Run ``function`` in the writer thread and return its result. Raises DiskFullError."""
        future: asyncio.Future[T | DiskFullError] = self._loop.create_future()

        def set_result(result: T | DiskFullError) -> None:
            if not future.cancelled():  # canceled during shutdown
                future.set_result(result)

        self.write(function, set_result)
        result = await future
        if isinstance(result, DiskFullError):
            raise result
        return result

    async def repaired(self, function: Callable[[], T]) -> T:
        """Like :meth:`written`, but raise CorruptionError to the caller instead of stopping the node."""

        def write() -> T | CorruptionError:
            try:
                return function()
            except CorruptionError as exc:
                return exc

        result = await self.written(write)
        if isinstance(result, CorruptionError):
            raise result
        return result

    def read(self, function: Callable[[], T], principal: str = "") -> asyncio.Future[T]:
        """Run ``function`` in a reader thread. Each principal is limited to one thread at a time."""
        if principal:
            return self._fair_readers.run(principal, partial(self._cpu_scheduler.of(principal).in_thread, function))
        return self._loop.run_in_executor(self._readers, function)

    def compute(self, function: Callable[[], T], principal: str) -> asyncio.Future[T]:
        """Run a long computation, using at most one thread per principal. ``function`` must not access the store.

        A separate pool keeps the reader threads available for posts and replication.
        """
        return self._fair_compute_pool.run(principal, partial(self._cpu_scheduler.of(principal).in_thread, function))

    def probe(self, function: Callable[[], T], on_result: Callable[[T], None]) -> None:
        """Run ``function`` in a dedicated thread, so that its duration reflects disk latency rather than queuing."""
        thread = threading.Thread(
            target=lambda: self._notify(on_result, function()), name="replicad-probe", daemon=True
        )
        try:
            thread.start()
        except RuntimeError:  # the system's thread limit was reached
            self.write(function, cast(Callable[[object], None], on_result))

    def stalled_s(self) -> float:
        """Return how many seconds the current write has been stalled, or 0.0 if idle. Used by the watchdog.

        For an append, this is the time since it started. Other writes can legitimately take a long time, for example to
        copy gigabytes to quarantine. For those writes, this is the time since the writer thread last used any CPU,
        because a thread that is blocked on a hung disk uses none.
        """
        return self._stall.stalled_s()

    def close(self) -> None:
        """Finish the queued writes, stop the threads and close the store."""
        self.hand_over()
        self._queue.put(_END)
        self._writer.join()
        self._compute_pool.shutdown(wait=False)
        self._readers.shutdown(wait=True)
        self._store.close()

    # --- the writer thread ----------------------------------------------------------------------------------------

    def _run(self) -> None:
        """Perform the queued writes until close() is called."""
        cpu_clock = time.pthread_getcpuclockid(threading.get_ident())
        next_call: _Call | None = None  # already dequeued while collecting a group of appends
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
            except BaseException as exc:  # any unexpected error must stop all further writes
                self._dead = True
                self._notify(self._fatal, exc)
            finally:
                self._stall.busy_since = None

    def _group(self, first: _Append) -> tuple[list[_Append], _Call | None]:
        """Dequeue consecutive appends, starting with ``first``, to be written in one transaction.

        Returns a pair: the appends, and the non-append write that was dequeued after them (or None).
        """
        group = [first]
        size = len(first.append.batch.body)
        records = len(first.append.ids)
        if first.is_backlog and size < SMALL_BATCH_BYTES:
            time.sleep(BACKLOG_DELAY_S)
        while size < GROUP_BYTES and records < GROUP_RECORDS:
            try:
                write = self._queue.get_nowait()
            except Empty:
                break
            if isinstance(write, _Call):
                return group, write
            group.append(write)
            size += len(write.append.batch.body)
            records += len(write.append.ids)
        return group, None

    def _append(self, group: list[_Append]) -> None:
        """Write the appends in one transaction and report the result. Appends queued behind a failure are skipped."""
        live = [write for write in group if write.generation > self._dropped_generation]
        if not live:
            return
        appends = [write.append for write in live]
        commit_size = max(write.commit_size for write in live)
        started_at = time.monotonic()
        try:
            self._store.append(appends, commit_size=commit_size)
        except DiskFullError as exc:
            self._dropped_generation = live[-1].generation
            self._notify(self._handle_failure, str(exc), self._store.load())
        else:
            self.syncs.observe(time.monotonic() - started_at)
            self.written_bytes += sum(len(append.batch.body) for append in appends)
            self._notify(self._stored, appends[-1].batch.end, commit_size)

    def _perform(self, write: _Call) -> None:
        try:
            result = write.function()
        except DiskFullError as exc:
            result = exc
        self._notify(write.on_result, result)

    def _notify(self, callback: Callable[..., None], *args: object) -> None:
        """Schedule ``callback`` on the event loop."""
        try:
            self._loop.call_soon_threadsafe(callback, *args)
        except RuntimeError:  # the loop is closed
            self._dead = True

    # --- on the loop ----------------------------------------------------------------------------------------------

    def _handle_failure(self, text: str, state: StoreState) -> None:
        """Report a failed append, and increment the generation so that the writer thread accepts new appends."""
        self._generation += 1
        self._failed(text, state)
