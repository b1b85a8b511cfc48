"""Disk access off the event loop: one thread writes, a few threads read.

All methods are called on the event loop, and callbacks run on it.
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

from replicad.errors import DiskFullError, DuplicateIdError
from replicad.log.batch import Append
from replicad.log.state import StoreState
from replicad.net.turns import FairThreads, Turns
from replicad.process.histogram import Histogram
from replicad.storage.store import READ_THREADS, Store

GROUP_BYTES = 8 << 20  # of bodies in one transaction; beyond this size, the cost of one more sync does not matter

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class _Append:
    generation: int
    append: Append
    commit_size: int


@dataclass(frozen=True, slots=True)
class _Call:
    """A write other than an append; ``done`` receives its result."""

    function: Callable[[], object]
    done: Callable[[Any], None]


_END = _Call(lambda: None, lambda _: None)  # ends the writing thread


class Disk:
    """The store's writing thread and reading threads.

    1. Writes happen in the order of the calls; appends that wait together share a transaction.
    2. After an append fails, the appends that were queued before the caller was notified are dropped.
    3. Any error other than a full disk or a duplicate id is fatal: nothing more is written.
    """

    def __init__(
        self,
        store: Store,
        *,
        loop: asyncio.AbstractEventLoop,
        stored: Callable[[int, int], None],
        failed: Callable[[str, str, StoreState], None],
        fatal: Callable[[BaseException], None],
    ) -> None:
        """``stored(size, commit_size)`` reports appends that are on disk. ``failed(reason, text, state)`` reports that
        an append failed, and all appends queued behind it were dropped: the reason is full or duplicate, and the log on
        disk is ``state``. ``fatal`` gets an error after which the node must stop.
        """
        self._store, self._loop = store, loop
        self._stored, self._failed, self._fatal = stored, failed, fatal
        self._queue: SimpleQueue[_Append | _Call] = SimpleQueue()
        self._generation = 0  # of appends that are queued now
        self._dropped_generation = -1  # appends up to this generation are dropped; used by the writing thread only
        self._busy_since: float | None = None
        self._clock: int | None = None  # the writing thread's CPU clock, during a write that may be long
        self._used_s, self._progress_at = 0.0, 0.0  # the last reading of that clock, and when it last changed
        self._dead = False
        self.syncs, self.written_bytes = Histogram(), 0  # of appends; only the writing thread changes them
        self._readers = ThreadPoolExecutor(READ_THREADS, thread_name_prefix="replicad-read")
        self._fair_readers = FairThreads(self._readers)
        self.turns = Turns()  # of the principals
        self._writer = threading.Thread(target=self._run, name="replicad-write", daemon=True)
        self._writer.start()

    def append(self, append: Append, *, commit_size: int) -> None:
        self._queue.put(_Append(self._generation, append, commit_size))

    def write(self, function: Callable[[], T], done: Callable[[T | DiskFullError], None]) -> None:
        """Queue ``function`` for the writing thread. ``done`` is then called on the loop with its result, or with the
        DiskFullError that it raised: nothing was written.
        """
        self._queue.put(_Call(function, done))

    async def written(self, function: Callable[[], T]) -> T:
        """Queue ``function`` for the writing thread, and return its result. Raises DiskFullError."""
        done: asyncio.Future[T | DiskFullError] = self._loop.create_future()

        def set_result(result: T | DiskFullError) -> None:
            if not done.cancelled():  # the node stops
                done.set_result(result)

        self.write(function, set_result)
        result = await done
        if isinstance(result, DiskFullError):
            raise result
        return result

    def read(self, function: Callable[[], T], principal: str = "") -> asyncio.Future[T]:
        """Run ``function`` in a reading thread. The reads for one ``principal`` use one thread at a time."""
        if principal:
            return self._fair_readers.run(principal, partial(self.turns.of(principal).in_thread, function))
        return self._loop.run_in_executor(self._readers, function)

    def probe(self, function: Callable[[], T], done: Callable[[T], None]) -> None:
        """Run ``function`` in a thread of its own, so that its time is that of the disk and not of a queue."""
        thread = threading.Thread(target=lambda: self._notify(done, function()), name="replicad-probe", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # the system allows no more threads
            self.write(function, cast(Callable[[object], None], done))

    def stalled_s(self) -> float:
        """Return for how many seconds the current write has made no progress, for the watchdog; 0.0 if there is none.

        An append counts from its start. Other writes may copy gigabytes to quarantine, so they count from when the
        thread last used CPU time. A thread that waits for a hung disk uses none.
        """
        since, clock, now = self._busy_since, self._clock, time.monotonic()
        if since is None:
            return 0.0
        if clock is not None:
            with suppress(OSError):  # the thread has ended just now
                if (used_s := time.clock_gettime(clock)) > self._used_s:
                    self._used_s, self._progress_at = used_s, now
            since = max(since, self._progress_at)
        return now - since

    def close(self) -> None:
        """Finish the queued writes, stop the threads and close the store."""
        self._queue.put(_END)
        self._writer.join()
        self._readers.shutdown(wait=True)
        self._store.close()

    # --- the writing thread ---------------------------------------------------------------------------------------

    def _run(self) -> None:
        clock = time.pthread_getcpuclockid(threading.get_ident())
        ahead: _Call | None = None
        while (write := ahead or self._queue.get()) is not _END:
            ahead = None
            if self._dead:
                continue
            self._clock = clock if isinstance(write, _Call) else None
            self._busy_since = time.monotonic()
            try:
                if isinstance(write, _Call):
                    self._perform(write)
                else:
                    group, ahead = self._group(write)
                    self._append(group)
            except BaseException as exc:  # after any unexpected error nothing more may be written
                self._dead = True
                self._notify(self._fatal, exc)
            finally:
                self._busy_since = None

    def _group(self, first: _Append) -> tuple[list[_Append], _Call | None]:
        """Return ``first`` and the appends queued behind it, and the other write that ended the group."""
        group, size = [first], len(first.append.batch.body)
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
        live = [write for write in group if write.generation > self._dropped_generation]
        if not live:
            return
        appends = [write.append for write in live]
        commit_size = max(write.commit_size for write in live)
        began = time.monotonic()
        try:
            self._store.append(appends, commit_size=commit_size)
        except (DiskFullError, DuplicateIdError) as exc:
            self._dropped_generation = live[-1].generation
            reason = "full" if isinstance(exc, DiskFullError) else "duplicate"
            self._notify(self._handle_failure, reason, str(exc), self._store.load())
        else:
            self.syncs.observe(time.monotonic() - began)
            self.written_bytes += sum(len(append.batch.body) for append in appends)
            self._notify(self._stored, appends[-1].batch.end, commit_size)

    def _perform(self, write: _Call) -> None:
        try:
            result = write.function()
        except DiskFullError as exc:
            result = exc
        self._notify(write.done, result)

    def _notify(self, callback: Callable[..., None], *args: object) -> None:
        try:
            self._loop.call_soon_threadsafe(callback, *args)
        except RuntimeError:  # the loop is closed
            self._dead = True

    # --- on the loop ----------------------------------------------------------------------------------------------

    def _handle_failure(self, reason: str, text: str, state: StoreState) -> None:
        self._generation += 1
        self._failed(reason, text, state)
