"""Share the processor among callers: the time of the event loop, and threads.

One caller may have thousands of calls. If they ran in the order of their arrival, other callers and the heartbeats
would wait for all of them.

An event loop cannot interrupt work, so a caller pays afterwards. Its :class:`TimeSlice` measures each piece of its work, and
the caller then owes a *rest* in proportion to that time. While it owes more than a small allowance, all its calls wait,
and the loop is free for others. The debt is stored as the time at which the rest ends, so it shrinks by itself.

Threads are shared more simply: :class:`FairThreads` gives each caller at most one at a time.

A caller is a principal: all calls that have authenticated under one name. See docs/understand/adr/0042.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
import types
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Executor, Future
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

T = TypeVar("T")

MAX_CALLERS = 8192  # the callers that are remembered: twice the largest number of principals


@dataclass(frozen=True, slots=True)
class RestRules:
    """How long callers rest."""

    #: A caller may owe this much rest before its calls wait.
    allowance_s: float = 0.01
    #: Seconds of rest for each second of work while other callers are active. So one caller gets half of the time.
    full_ratio: float = 1.0
    #: The same without other callers. It leaves enough time for heartbeats and new connections.
    alone_ratio: float = 0.1
    #: A caller counts as active for this time after its last work.
    active_s: float = 1.0
    #: Work that takes this long without a break always costs the full rest. The client library's requests take less.
    long_work_s: float = 0.03
    #: Work counts for at most this many times its processor time, because the process may have been stopped meanwhile.
    max_elapsed_per_cpu: float = 8
    #: This many calls at a time in :meth:`TimeSlice.run` are a *crowd*. It costs the full rest, also for work in threads.
    crowd_calls: int = 128
    #: Far fewer calls that post are a crowd, because one step of theirs may handle thousands of messages. They count
    #: only for ``active_s`` after the newest began: many programs may share a token, and keep their streams open.
    crowd_posts: int = 8
    #: The rest for a refused call. It is not free: the node must accept it before the calls behind it.
    refusal_s: float = 0.001
    #: Refused calls add nothing to a debt of this size, so that a caller that stops is soon served again.
    max_refusal_debt_s: float = 0.1
    #: A longer wait for a turn is reported.
    slowed_s: float = 1.0


_DEFAULT_RULES = RestRules()


class FairScheduler:
    """The turns of all callers on one event loop. ``on_long_wait`` gets the name of a caller that had to wait long."""

    def __init__(
        self, on_long_wait: Callable[[str], None] = lambda _: None, *, rules: RestRules = _DEFAULT_RULES
    ) -> None:
        self.on_long_wait = on_long_wait
        self.rules = rules
        self._turns: dict[str, TimeSlice] = {}
        self._latest: TimeSlice | None = None  # the caller that has worked most recently
        self._latest_worked_at = -math.inf
        self._other_worked_at = -math.inf  # when any caller other than that one last worked

    def of(self, name: str) -> TimeSlice:
        """Return the turn that all calls of this caller share."""
        if name not in self._turns:
            if len(self._turns) >= MAX_CALLERS:
                self._turns.clear()  # bounds the memory, and only forgives the current debts
            self._turns[name] = TimeSlice(name, self)
        return self._turns[name]

    def note_work(self, turn: TimeSlice, now: float) -> bool:
        """Note that this caller has worked. Return whether another one is active."""
        if turn is not self._latest:
            self._latest = turn
            self._other_worked_at = self._latest_worked_at
        self._latest_worked_at = now
        return now - self._other_worked_at < self.rules.active_s


class TimeSlice:
    """One caller's use of the event loop: ``await turn.wait()``, then work ``with turn:``, without an await.

    The caller then owes a rest in proportion to the time of that work.

    For example, 25 ms of work while others are active cost 25 ms of rest. With an allowance of 10 ms, the caller's next
    step waits 15 ms.
    """

    def __init__(self, name: str, turns: FairScheduler) -> None:
        self._name = name
        self._turns = turns
        self._rules = turns.rules
        self._rest_ends_at = 0.0  # by time.monotonic()
        self._queue = asyncio.Lock()  # a lock wakes its waiters in the order of their arrival
        self._waiting_calls = 0  # in wait()
        self._running_calls = 0  # in run()
        self._crowd_of_posts_until = -math.inf
        # When the current piece of work began, by the clock and in processor time.
        self._began = 0.0
        self._began_cpu = 0.0
        # The processor time of all work in threads, and how much of it __exit__ has seen. Only the threads write the
        # first, and only the event loop writes the second, so the event loop needs no lock.
        self._thread_lock = threading.Lock()
        self._thread_s = 0.0
        self._counted_thread_s = 0.0

    async def wait(self) -> None:
        """Return when the caller may work. Its calls get their turns in order."""
        rules = self._rules
        began = time.monotonic()
        if not self._waiting_calls and self._rest_ends_at <= began + rules.allowance_s:
            return
        self._waiting_calls += 1
        try:
            async with self._queue:
                rest_s = self._rest_ends_at - rules.allowance_s - time.monotonic()
                if rest_s > 0:
                    await asyncio.sleep(rest_s)
        finally:
            self._waiting_calls -= 1
        if time.monotonic() - began >= rules.slowed_s:
            self._turns.on_long_wait(self._name)

    def __enter__(self) -> None:
        """Start to measure a piece of the caller's work."""
        self._began = time.monotonic()
        self._began_cpu = time.thread_time()

    def __exit__(self, *_: object) -> None:
        """Add the rest for the work that has just ended to the caller's debt."""
        rules = self._rules
        now = time.monotonic()
        cpu_s = time.thread_time() - self._began_cpu
        work_s = min(now - self._began, rules.max_elapsed_per_cpu * cpu_s)
        # What the caller owed when the work began, it still owes: time at work is no rest.
        owed_s = max(0.0, self._rest_ends_at - self._began)

        are_others_active = self._turns.note_work(self, now)
        ratio = rules.full_ratio if are_others_active or cpu_s >= rules.long_work_s else rules.alone_ratio

        thread_s = self._thread_s  # read it once, because a thread may add to it meanwhile
        new_thread_s = thread_s - self._counted_thread_s
        self._counted_thread_s = thread_s
        if self._running_calls >= rules.crowd_calls or now < self._crowd_of_posts_until:
            # gRPC needs several rounds of the loop to accept one call. So behind a crowd of calls, other callers may be
            # waiting whom we have not seen yet. The caller owes the time of its threads, and the rest for that time.
            ratio = rules.full_ratio
            owed_s += (1 + ratio) * new_thread_s

        self._rest_ends_at = now + owed_s + ratio * work_s

    def post_arrived(self, *, open_calls: int) -> None:
        """Note a new call that posts, beside the caller's ``open_calls``."""
        if open_calls >= self._rules.crowd_posts:
            self._crowd_of_posts_until = time.monotonic() + self._rules.active_s

    def refused(self) -> None:
        """Count a call that was beyond the caller's limits. Its other calls rest for it."""
        now = time.monotonic()
        if self._rest_ends_at < now + self._rules.max_refusal_debt_s:
            self._rest_ends_at = max(self._rest_ends_at, now) + self._rules.refusal_s

    def in_thread(self, function: Callable[[], T]) -> T:
        """Return ``function()``, and note its processor time."""
        began_cpu = time.thread_time()
        try:
            return function()
        finally:
            with self._thread_lock:
                self._thread_s += time.thread_time() - began_cpu

    @types.coroutine
    def run(self, work: Coroutine[Any, Any, T]) -> Generator[Any, None, T]:
        """Await ``work``, with a turn for each of its steps from one await to the next.

        A plain ``await work`` would let asyncio's task resume the coroutine directly. This generator stands between the
        two. It runs one step with ``work.send()``, which returns the future that ``work`` waits for, and passes that
        future on to the task. When the task resumes it, it waits for the caller's turn before it runs the next step.
        """
        suspension: Generator[Any, None, None] | list[Any] = []  # nothing to wait for before the first step
        self._running_calls += 1
        try:
            while True:
                step: Callable[[], Any] = partial(work.send, None)
                try:
                    yield from suspension
                    yield from self.wait().__await__()
                except BaseException as exc:  # such as a cancellation, which is for ``work`` and must not wait
                    step = partial(work.throw, exc)
                with self:
                    suspension = _pass_on(step())
        except StopIteration as end:  # ``work`` has returned
            result: T = end.value
            return result
        finally:
            self._running_calls -= 1


def _pass_on(awaited: object) -> Generator[Any, None, None]:
    """Hand what a coroutine waits for to asyncio's task, and return when the task resumes us."""
    yield awaited


class FairThreads:
    """Runs functions in an executor, one at a time for each caller. The callers take turns.

    The executor has one job for each caller with work. The job runs one function, and then goes to the end of the
    executor's queue.
    """

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._lock = threading.Lock()
        # The functions that have not started, oldest first. A caller has an entry while the executor has its job.
        self._waiting: dict[str, dict[Future[Any], Callable[[], object]]] = {}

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
        """Remove a cancelled function from its caller's queue, so that it holds no memory until its turn."""
        with self._lock:
            waiting.pop(future, None)

    def _run_next(self, caller: str) -> None:
        """In a thread of the executor: run the caller's oldest function, and queue up again if there are more."""
        with self._lock:
            waiting = self._waiting[caller]
            future = next(iter(waiting), None)  # None if all were cancelled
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
