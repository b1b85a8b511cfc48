"""The thread with the event loop of a blocking client. It follows the rules in :mod:`replicad.net.threads`."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Generic, TypeVar

from replicad.errors import Applied, Unavailable
from replicad.net import os_fork, threads

T = TypeVar("T")

CLOSE_TIMEOUT_S = 2.0  # how long close() waits for running calls: more than the longest delay between two retries


class Call(Generic[T]):
    """A coroutine that runs in a :class:`LoopThread`. One thread may wait for it."""

    def __init__(self, thread: LoopThread, coroutine: Coroutine[object, object, T]) -> None:
        self._thread, self._coroutine = thread, coroutine
        self._task: asyncio.Task[T] | None = None
        self._ended = threads.Flag()

    def begin(self) -> None:
        """Start the coroutine, in the loop's thread."""
        self._task = asyncio.create_task(self._coroutine)
        self._task.add_done_callback(self._end)

    def refuse(self) -> None:
        """End the call without starting it."""
        self._coroutine.close()
        self._ended.set()

    def _end(self, task: asyncio.Task[T]) -> None:
        if not task.cancelled():
            task.exception()  # or asyncio logs it if the caller has left
        self._ended.set()

    def cancel(self) -> bool:
        self._thread.call_soon(lambda: self._task and self._task.cancel())
        return True

    def result(self, timeout_s: float | None = None) -> T:
        """Wait, and return the result or raise the error of the coroutine. Cancels it if the wait is interrupted."""
        try:
            if self._thread.is_current:
                raise RuntimeError("the client's own thread cannot wait for a call; make it in another thread")
            if not self._ended.wait_yielding(timeout_s):
                raise _unknown("the client's thread is blocked; the caller may hold a lock that it needs")
        except BaseException:
            self.cancel()
            raise
        if self._task is None:
            raise Unavailable("the client was closed")
        if self._task.cancelled():
            raise _unknown("the client was closed")
        return self._task.result()


def _unknown(text: str) -> Unavailable:
    error = Unavailable(text)
    error.applied = Applied.UNKNOWN
    return error


class LoopThread:
    """Runs calls in their order. The first one starts the thread, so a parent that only creates a client has none."""

    def __init__(self, close_client: Callable[[], Coroutine[object, object, None]], *, is_closed: bool) -> None:
        self.is_closed, self._close_client = is_closed, close_client
        self._calls: deque[Call[Any]] = deque()  # that have not begun; whoever takes one out begins or refuses it
        self._loop: asyncio.AbstractEventLoop | None = None
        self._id: int | None = None
        self._running = threads.Lock()  # held by the thread; nobody waits for it
        self._is_started, self._closers = False, list[threads.Flag]()
        self._serves = self._has_ended = False  # it serves until it shuts down

    @property
    def is_current(self) -> bool:
        return self._id == threads.current_id()

    def start(self, coroutine: Coroutine[object, object, T]) -> Call[T]:
        """Start a call. Raises Unavailable."""
        if not (self._is_started or self.is_closed):
            if not threads.start(self._run):  # of several threads that start at once, one stays
                coroutine.close()
                raise Unavailable("the client cannot start its thread: the program ends, or has too many threads")
            self._is_started = True
        call = Call(self, coroutine)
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
        """End all calls and the thread, and wait for that."""
        self._closers.append(ended := threads.Flag())
        self.is_closed = True
        self.call_soon(self._stop)
        if self._is_started and not (self._has_ended or self.is_current):
            ended.wait_yielding()

    def _stop(self) -> None:
        if (loop := self._loop) is not None and self._serves:
            loop.stop()

    def _take_calls(self) -> None:
        with suppress(IndexError):
            while True:
                call = self._calls.popleft()
                if self.is_closed:
                    call.refuse()
                else:
                    call.begin()

    def _run(self) -> None:
        if not self._running.acquire(blocking=False):
            return
        self._id, self._serves = threads.current_id(), True
        try:
            logging.getLogger("asyncio").addFilter(_is_no_needless_wakeup)
            loop = os_fork.never_free(_Loop())
            loop.set_default_executor(_Executor())
            self._loop = loop
            loop.call_soon(self._take_calls)
            if not self.is_closed:
                loop.run_forever()
            self._serves = False
            loop.run_until_complete(self._shut_down())
            loop.close()
            threads.release_hub()
        finally:
            self.is_closed, self._id, self._has_ended = True, None, True
            self._take_calls()
            for each in self._closers:
                each.set()

    async def _shut_down(self) -> None:
        await self._close_client()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        if others:
            await asyncio.wait(others, timeout=CLOSE_TIMEOUT_S)  # they notice that the client was closed
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        await asyncio.get_running_loop().shutdown_asyncgens()


def _is_no_needless_wakeup(record: logging.LogRecord) -> bool:
    """Return False for the error that older releases of gRPC cause in a process with several event loops.

    Each event wakes all loops, also the application's, and all but one find nothing to read (grpc/grpc#25364).
    """
    is_empty = isinstance(record.exc_info, tuple) and record.exc_info[0] is BlockingIOError
    return not (is_empty and "PollerCompletionQueue._handle_events" in str(record.msg))


class _Loop(asyncio.SelectorEventLoop):
    """Drops callbacks after it is closed. gRPC reports the end of a connection attempt late, from any other loop."""

    def call_soon_threadsafe(self, callback: Callable[..., object], *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        try:
            return super().call_soon_threadsafe(callback, *args, context=context)
        except RuntimeError:
            if not self.is_closed():
                raise
            return asyncio.Handle(callback, args, self, context)


class _Executor(ThreadPoolExecutor):
    """Encrypts large payloads. It does so in the loop's thread if its own would be greenlets, or cannot start."""

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        if not threads.is_patched():
            with suppress(RuntimeError):  # in a function of atexit
                return super().submit(fn, *args, **kwargs)
        done: Future[T] = Future()
        done.set_result(fn(*args, **kwargs))
        return done
