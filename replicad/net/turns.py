"""Share the processor among callers: the time of the event loop, and threads.

One caller may have thousands of calls. If they ran in the order of their arrival, other callers and the heartbeats
would wait for all of them.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
import types
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any, TypeVar

T = TypeVar("T")

BURST_S = 0.01  # of rest that a caller may owe before it waits
REST = 1.0  # for each second of work while other callers are active, so a caller gets half of the time
REST_ALONE = 0.1  # the same without other callers: enough for heartbeats and new connections
LONG_S = 0.03  # work without a break that always needs the full rest; the library's frames take less
PREEMPTED = 8  # work counts at most so many times its processor time: the process may have been stopped meanwhile
CROWD = 128  # calls of one caller at a time, from which it also rests for their work in threads
REFUSAL_S = 0.001  # of rest for a refused call: the node must accept it, and then the calls behind it
REFUSALS_S = 0.1  # at most so much is owed for them, so that a caller that stops is soon served again
ACTIVE_S = 1.0  # a caller counts as active for this time after its last work
MAX_CALLERS = 8192  # that are remembered: twice the largest number of principals
SLOWED_S = 1.0  # a longer wait for a turn is reported


class Turns:
    """The turns of all callers on one event loop. ``slowed`` gets the name of a caller that had to wait long."""

    def __init__(self, slowed: Callable[[str], None] = lambda _: None) -> None:
        self.slowed = slowed
        self._turns: dict[str, Turn] = {}
        self._last: Turn | None = None
        self._last_at = self._other_at = -math.inf  # when the last caller worked, and when another one did

    def of(self, name: str) -> Turn:
        if name not in self._turns:
            if len(self._turns) >= MAX_CALLERS:
                self._turns.clear()
            self._turns[name] = Turn(name, self)
        return self._turns[name]

    def worked(self, turn: Turn, now: float) -> bool:
        """Note that this caller has worked. Return whether another one is active."""
        if turn is not self._last:
            self._last, self._other_at = turn, self._last_at
        self._last_at = now
        return now - self._other_at < ACTIVE_S


class Turn:
    """One caller's use of the event loop: ``await turn.wait()``, then work ``with turn:``, without an await.

    The caller then owes a rest in proportion to the time of that work.
    """

    def __init__(self, name: str, turns: Turns) -> None:
        self._name, self._turns = name, turns
        self._order = asyncio.Lock()
        self._waiting = self._running = 0
        self._rested_at = self._began = self._began_cpu = 0.0
        self._thread_s = self._counted_thread_s = 0.0  # processor time in threads; only they write the first

    async def wait(self) -> None:
        """Return when the caller may work. Its calls get their turns in order."""
        began = time.monotonic()
        if not self._waiting and self._rested_at <= began + BURST_S:
            return
        self._waiting += 1
        try:
            async with self._order:
                if (rest_s := self._rested_at - BURST_S - time.monotonic()) > 0:
                    await asyncio.sleep(rest_s)
        finally:
            self._waiting -= 1
        if time.monotonic() - began >= SLOWED_S:
            self._turns.slowed(self._name)

    def __enter__(self) -> None:
        self._began, self._began_cpu = time.monotonic(), time.thread_time()

    def __exit__(self, *_: object) -> None:
        now, used_s = time.monotonic(), time.thread_time() - self._began_cpu
        owed_s = max(0.0, self._rested_at - self._began)
        rest = REST if self._turns.worked(self, now) or used_s >= LONG_S else REST_ALONE
        counted_s, self._counted_thread_s = self._counted_thread_s, self._thread_s
        if self._running >= CROWD:
            # gRPC accepts one call in several rounds of the loop, so other callers may be waiting there, unseen.
            rest = REST
            owed_s += (1 + rest) * (self._counted_thread_s - counted_s)
        self._rested_at = now + owed_s + rest * min(now - self._began, PREEMPTED * used_s)

    def refused(self) -> None:
        """Count a call that was beyond the caller's limits. Its other calls rest for it."""
        now = time.monotonic()
        if self._rested_at < now + REFUSALS_S:
            self._rested_at = max(self._rested_at, now) + REFUSAL_S

    def in_thread(self, function: Callable[[], T]) -> T:
        """Return ``function()``, and note its processor time. Call it in one thread at a time."""
        began_cpu = time.thread_time()
        try:
            return function()
        finally:
            self._thread_s += time.thread_time() - began_cpu

    @types.coroutine
    def run(self, work: Coroutine[Any, Any, T]) -> Generator[Any, None, T]:
        """Await ``work``, with a turn for each of its steps from one await to the next."""
        waits: Generator[Any, None, None] | list[Any] = []
        self._running += 1
        try:
            while True:
                step: Callable[[], Any] = partial(work.send, None)
                try:
                    yield from waits
                    yield from self.wait().__await__()
                except BaseException as exc:  # such as a cancellation, which is for ``work`` and must not wait
                    step = partial(work.throw, exc)
                with self:
                    waits = _pass_on(step())
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            self._running -= 1


def _pass_on(awaited: object) -> Generator[Any, None, None]:
    yield awaited


class FairThreads:
    """Runs functions in an executor, one at a time for each caller. The callers take turns."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._lock = threading.Lock()
        self._waiting: dict[str, dict[Future[Any], Callable[[], object]]] = {}  # of each caller that has a turn

    def run(self, caller: str, function: Callable[[], T]) -> asyncio.Future[T]:
        """Return the future of ``function()``. If it is cancelled before it starts, the function is dropped at once."""
        future: Future[T] = Future()
        with self._lock:
            if caller not in self._waiting:
                self._executor.submit(self._run_next, caller)
            waiting = self._waiting.setdefault(caller, {})
            waiting[future] = function
        future.add_done_callback(partial(self._forget, waiting))
        return asyncio.wrap_future(future)

    def _forget(self, waiting: dict[Future[Any], Callable[[], object]], future: Future[Any]) -> None:
        with self._lock:
            waiting.pop(future, None)

    def _run_next(self, caller: str) -> None:
        with self._lock:
            waiting = self._waiting[caller]
            future = next(iter(waiting), None)
            function = waiting.pop(future) if future else None
        if future and function and future.set_running_or_notify_cancel():
            try:
                future.set_result(function())
            except BaseException as exc:
                future.set_exception(exc)
        with self._lock:
            if not waiting:
                del self._waiting[caller]
                return
        self._executor.submit(self._run_next, caller)  # after a shutdown it raises, which ends the turns
