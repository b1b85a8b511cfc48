"""The background thread that runs a blocking client's event loop.

A caller wraps a coroutine in a :class:`Call`, queues it, wakes the loop and waits for the call to complete.

``asyncio.run_coroutine_threadsafe`` is unsuitable for this because it uses locks: a signal handler or ``__del__``
method that re-entered the client could deadlock on a lock that its own thread already holds. This module never blocks
on a lock, so its thread safety depends on the order of assignments. See :mod:`replicad.client.threads` for the rules.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Generic, TypeVar

from replicad.client import os_fork, threads
from replicad.errors import Applied, Unavailable

T = TypeVar("T")

CLOSE_TIMEOUT_S = 2.0  # how long close() waits for running calls; exceeds the maximum retry delay


class Call(Generic[T]):
    """A coroutine that runs in a :class:`LoopThread`. At most one thread may wait for its result."""

    def __init__(self, thread: LoopThread, coroutine: Coroutine[object, object, T]) -> None:
        self._thread = thread
        self._coroutine = coroutine
        self._task: asyncio.Task[T] | None = None
        self._ended = threads.Flag()

    def start(self) -> None:
        """Start the coroutine. Must be called in the loop's thread."""
        self._task = asyncio.create_task(self._coroutine)
        self._task.add_done_callback(self._end)

    def reject(self) -> None:
        """Complete the call without running the coroutine."""
        self._coroutine.close()
        self._ended.set()

    def _end(self, task: asyncio.Task[T]) -> None:
        if not task.cancelled():
            task.exception()  # retrieve it, or asyncio logs it when the caller is gone
        self._ended.set()

    def cancel(self) -> bool:
        """Cancel the coroutine from any thread. Returns True, like ``Future.cancel``."""
        self._thread.call_soon(self._cancel_task)
        return True

    def _cancel_task(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def result(self, timeout_s: float | None = None) -> T:
        """Wait for the coroutine and return its result or raise its exception.

        If the wait is interrupted, the coroutine is canceled.
        """
        try:
            if self._thread.is_current:
                raise RuntimeError("cannot make a blocking call from the client's own thread; use another thread")
            if not self._ended.wait_yielding(timeout_s):
                raise _unknown_outcome(
                    "the client's thread is blocked; it may be waiting for a lock held by the caller"
                )
        except BaseException:
            self.cancel()
            raise
        if self._task is None:
            raise Unavailable("the client was closed")
        if self._task.cancelled():
            raise _unknown_outcome("the client was closed")
        return self._task.result()


def _unknown_outcome(text: str) -> Unavailable:
    """Return an Unavailable error with ``applied`` set to unknown, since the call may have posted a message."""
    error = Unavailable(text)
    error.applied = Applied.UNKNOWN
    return error


class LoopThread:
    """A background thread that runs an event loop and starts calls in FIFO order.

    The thread is not started until the first call.
    """

    def __init__(self, close_client: Callable[[], Coroutine[object, object, None]], *, is_closed: bool) -> None:
        self.is_closed = is_closed
        self._close_client = close_client
        self._calls: deque[Call[Any]] = deque()  # not yet started; whoever pops a call must start or reject it
        self._loop: asyncio.AbstractEventLoop | None = None
        self._id: int | None = None  # the thread ID, while it is running
        self._running = threads.Lock()  # held by the thread; only ever acquired without blocking
        self._is_started = False
        self._closers: list[threads.Flag] = []  # one flag per close() call, set when the thread exits
        self._serves = False  # the thread is running and not yet shutting down
        self._has_ended = False

    @property
    def is_current(self) -> bool:
        return self._id == threads.current_id()

    def start(self, coroutine: Coroutine[object, object, T]) -> Call[T]:
        """Start a call. Raises Unavailable."""
        if not (self._is_started or self.is_closed):
            if not threads.start(self._run):
                coroutine.close()
                raise Unavailable("the client cannot start its thread: the program is exiting or has too many threads")
            self._is_started = True
        call = Call(self, coroutine)
        # Append before checking is_closed. Otherwise the thread could exit in between, and the call would never be
        # started or rejected.
        self._calls.append(call)
        if self.is_closed:
            self._take_calls()
        else:
            self.call_soon(self._take_calls)
        return call

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Run the callback in the loop's thread, if the loop exists."""
        if self._loop is not None:
            self._loop.call_soon_threadsafe(callback)

    def close(self) -> None:
        """Terminate all calls, stop the thread and wait for it to exit."""
        ended = threads.Flag()
        # Register first, so that if the thread exits right now, it either sets our flag or we see _has_ended below.
        self._closers.append(ended)
        self.is_closed = True
        self.call_soon(self._stop)
        if self._is_started and not (self._has_ended or self.is_current):
            ended.wait_yielding()

    def _stop(self) -> None:
        """Stop the event loop unless it is already shutting down, so that a second close() cannot interrupt cleanup."""
        loop = self._loop
        if loop is not None and self._serves:
            loop.stop()

    def _take_calls(self) -> None:
        """Start all queued calls, or reject them if close() has been called.

        After close(), this method is safe to call from any thread.
        """
        with suppress(IndexError):  # queue empty; checking before popleft() would race with other threads
            while True:
                call = self._calls.popleft()
                if self.is_closed:
                    call.reject()
                else:
                    call.start()

    def _run(self) -> None:
        """Run the loop until close(). This is the thread's main function."""
        if not self._running.acquire(blocking=False):  # two callers raced to start a thread; keep only one
            return
        self._id = threads.current_id()
        self._serves = True
        try:
            loop = os_fork.never_free(_Loop())
            loop.set_default_executor(_Executor())
            self._loop = loop
            loop.call_soon(self._take_calls)  # pick up calls queued before the loop existed
            if not self.is_closed:
                loop.run_forever()
            self._serves = False
            loop.run_until_complete(self._shut_down())
            loop.close()
            threads.release_hub()
        finally:
            self.is_closed = True
            self._id = None
            self._has_ended = True
            self._take_calls()
            for closer in self._closers:
                closer.set()

    async def _shut_down(self) -> None:
        """Close the client, cancel the remaining tasks and finalize async generators."""
        await self._close_client()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        if others:
            await asyncio.wait(others, timeout=CLOSE_TIMEOUT_S)  # let them notice that the client is closed
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        await asyncio.get_running_loop().shutdown_asyncgens()


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that ignores callbacks scheduled after it has been closed.

    This is needed because a gRPC connection attempt can complete after the loop has closed, in which case gRPC may
    still schedule the callback from another event loop.
    """

    def call_soon_threadsafe(self, callback: Callable[..., object], *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        try:
            return super().call_soon_threadsafe(callback, *args, context=context)
        except RuntimeError:
            if not self.is_closed():
                raise
            return asyncio.Handle(callback, args, self, context)


class _Executor(ThreadPoolExecutor):
    """The executor used to encrypt large payloads.

    It runs the work in the calling thread if a new thread cannot be started or threads have been replaced by greenlets.
    """

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        if not threads.is_patched():
            with suppress(RuntimeError):  # executors reject work from atexit handlers
                return super().submit(fn, *args, **kwargs)
        finished: Future[T] = Future()
        finished.set_result(fn(*args, **kwargs))
        return finished
