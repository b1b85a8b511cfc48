"""Share event loop time and threads fairly among callers, where each principal is one caller.

A single caller may have thousands of requests outstanding. Serving them in arrival order would starve heartbeats and
other callers.

An event loop cannot preempt work, so callers are charged afterwards. A caller's :class:`TimeSlice` measures each piece
of work and adds a proportional *cooldown*. While the remaining cooldown exceeds a small allowance, all of the caller's
requests wait, leaving the loop free for others. The cooldown is stored as its end time, so it runs down automatically.

Threads are simpler: :class:`FairThreads` limits each caller to one at a time.

The subjects of signed tokens (:mod:`replicad.limits.callers`) take turns within their entry, which is one caller.

See docs/internals/adr/0073.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
import types
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Executor, Future
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from replicad.limits.callers import entry_of, is_subject

T = TypeVar("T")

MAX_CALLERS = 8192  # number of callers tracked: twice the maximum number of principals


@dataclass(frozen=True, slots=True)
class CooldownRules:
    """Parameters that determine a caller's cooldown."""

    #: The cooldown that a caller can accumulate before its requests are delayed.
    allowance_s: float = 0.01
    #: Seconds of cooldown per second of work while other callers are active. 1.0 limits a caller to half the time.
    full_ratio: float = 1.0
    #: The ratio when no other caller is active. It leaves enough time for heartbeats and new connections.
    alone_ratio: float = 0.1
    #: How long a caller counts as active after its last piece of work.
    active_s: float = 1.0
    #: Uninterrupted work of this length is always charged at the full ratio. Client library requests are shorter.
    long_work_s: float = 0.03
    #: Caps the elapsed time charged at this multiple of the CPU time, in case the process was suspended.
    max_elapsed_per_cpu: float = 8
    #: This many concurrent requests in :meth:`TimeSlice.run` count as a flood. During a flood, all work is charged at
    #: the full ratio, including work in threads.
    flood_calls: int = 128
    #: The flood threshold for post RPCs, which is much lower because one step can handle thousands of messages. It
    #: applies only for ``active_s`` after the latest RPC started, since many programs may share a token and keep their
    #: streams open.
    flood_posts: int = 8
    #: The cooldown per rejected request. Rejection is not free: the node must still dequeue the request first.
    rejection_s: float = 0.001
    #: Rejections stop adding cooldown at this level, so that a caller that backs off recovers quickly.
    max_rejection_cooldown_s: float = 0.1
    #: Waits longer than this are reported.
    slowed_s: float = 1.0


_DEFAULT_RULES = CooldownRules()


class FairScheduler:
    """Manages the time slices of all callers on one event loop.

    ``on_long_wait`` is called with the caller's name whenever a request has been delayed for a long time.
    """

    def __init__(
        self, on_long_wait: Callable[[str], None] = lambda _: None, *, rules: CooldownRules = _DEFAULT_RULES
    ) -> None:
        self.on_long_wait = on_long_wait
        self.rules = rules
        self._time_slices: dict[str, TimeSlice] = {}
        self._subjects: dict[str, _SubjectSlice] = {}  # separate, so that they cannot displace the other callers
        self._latest: TimeSlice | None = None  # the most recently active caller
        self._latest_worked_at = -math.inf
        self._other_worked_at = -math.inf  # when any other caller was last active

    def of(self, name: str) -> TimeSlice:
        """Return the time slice shared by all of this caller's requests."""
        if is_subject(name):
            return self._of_subject(name)
        if name not in self._time_slices:
            if len(self._time_slices) >= MAX_CALLERS:
                self._time_slices.clear()  # bounds memory, at the cost of resetting current cooldowns
            self._time_slices[name] = TimeSlice(name, self)
        return self._time_slices[name]

    def _of_subject(self, name: str) -> TimeSlice:
        if name not in self._subjects:
            if len(self._subjects) >= MAX_CALLERS:
                self._subjects = {key: subject for key, subject in self._subjects.items() if subject.is_busy}
            self._subjects[name] = _SubjectSlice(name, self, entry=self.of(entry_of(name)))
        return self._subjects[name]

    def record_work(self, time_slice: TimeSlice, now: float) -> bool:
        """Record that the owner of ``time_slice`` has just run. Return whether any other caller has run recently."""
        if time_slice is not self._latest:
            self._latest = time_slice
            self._other_worked_at = self._latest_worked_at
        self._latest_worked_at = now
        return now - self._other_worked_at < self.rules.active_s


class Pacer:
    """Limits how often each caller may do something wasteful, by making it wait once it has used up a burst."""

    def __init__(self, *, per_s: float, burst: int, on_long_wait: Callable[[str], None] = lambda _: None) -> None:
        rules = CooldownRules(allowance_s=burst / per_s, rejection_s=1 / per_s, max_rejection_cooldown_s=math.inf)
        self._scheduler = FairScheduler(on_long_wait, rules=rules)

    async def wait(self, caller: str) -> None:
        """Wait for the caller's next turn."""
        time_slice = self._scheduler.of(caller)
        await time_slice.wait()
        time_slice.rejected()


class TimeSlice:
    """One caller's share of the event loop.

    Call ``await time_slice.wait()``, then do the work inside ``with time_slice:`` without awaiting.
    The caller is charged a cooldown proportional to the time spent.

    For example, 25 ms of work while others are active incurs a 25 ms cooldown. With a 10 ms allowance, the caller's
    next step waits 15 ms.
    """

    def __init__(self, name: str, scheduler: FairScheduler) -> None:
        self._name = name
        self._scheduler = scheduler
        self._rules = scheduler.rules
        self._cooldown_ends_at = 0.0  # monotonic time
        self._queue = asyncio.Lock()  # a lock wakes its waiters in FIFO order
        self._waiting_calls = 0  # in wait()
        self._running_calls = 0  # in run()
        self._post_flood_until = -math.inf
        # Monotonic time and CPU time at the start of the current piece of work.
        self._started = 0.0
        self._started_cpu = 0.0
        # Total CPU time used in threads, and the portion that __exit__ has accounted for. Only threads write the former
        # and only the event loop writes the latter, so the event loop does not need the lock.
        self._thread_lock = threading.Lock()
        self._thread_s = 0.0
        self._counted_thread_s = 0.0

    async def wait(self) -> None:
        """Wait until this caller is allowed to use the event loop. Its waiting requests resume in FIFO order."""
        rules = self._rules
        started = time.monotonic()
        if self._is_ready(started):
            return
        self._waiting_calls += 1
        try:
            async with self._queue:
                await self._cool_down()
        finally:
            self._waiting_calls -= 1
        if time.monotonic() - started >= rules.slowed_s:
            self._scheduler.on_long_wait(self._name)

    def _is_ready(self, now: float) -> bool:
        return not self._waiting_calls and self._cooldown_ends_at <= now + self._rules.allowance_s

    async def _cool_down(self) -> None:
        cooldown_s = self._cooldown_ends_at - self._rules.allowance_s - time.monotonic()
        if cooldown_s > 0:
            await asyncio.sleep(cooldown_s)

    def _add_running(self, calls: int) -> None:
        self._running_calls += calls

    def __enter__(self) -> None:
        """Start timing a piece of work."""
        self._started = time.monotonic()
        self._started_cpu = time.thread_time()

    def __exit__(self, *_: object) -> None:
        """Extend the caller's cooldown to account for the work just completed."""
        rules = self._rules
        now = time.monotonic()
        cpu_s = time.thread_time() - self._started_cpu
        work_s = min(now - self._started, rules.max_elapsed_per_cpu * cpu_s)
        # Time spent working does not count as cooldown, so carry over what remained when the work started.
        owed_s = max(0.0, self._cooldown_ends_at - self._started)

        are_others_active = self._scheduler.record_work(self, now)
        ratio = rules.full_ratio if are_others_active or cpu_s >= rules.long_work_s else rules.alone_ratio

        thread_s = self._thread_s  # read once, because a thread may update it concurrently
        new_thread_s = thread_s - self._counted_thread_s
        self._counted_thread_s = thread_s
        if self._running_calls >= rules.flood_calls or now < self._post_flood_until:
            # gRPC takes several loop iterations to accept each request, so callers that we have not seen yet may be
            # queued behind a flood. Charge this caller for its thread time plus the corresponding cooldown.
            ratio = rules.full_ratio
            owed_s += (1 + ratio) * new_thread_s

        self._cooldown_ends_at = now + owed_s + ratio * work_s

    def post_arrived(self, *, open_calls: int) -> None:
        """Check whether the caller is flooding the node with posts. Call this when a post RPC arrives.

        ``open_calls`` is the number of post RPCs that the caller already has in progress.
        """
        if open_calls >= self._rules.flood_posts:
            self._post_flood_until = time.monotonic() + self._rules.active_s

    def rejected(self) -> None:
        """Extend the caller's cooldown after a request was rejected for exceeding the caller's limits."""
        now = time.monotonic()
        if self._cooldown_ends_at < now + self._rules.max_rejection_cooldown_s:
            self._cooldown_ends_at = max(self._cooldown_ends_at, now) + self._rules.rejection_s

    def in_thread(self, function: Callable[[], T]) -> T:
        """Call ``function`` and record the CPU time that it uses."""
        started_cpu = time.thread_time()
        try:
            return function()
        finally:
            with self._thread_lock:
                self._thread_s += time.thread_time() - started_cpu

    @types.coroutine
    def run(self, work: Coroutine[Any, Any, T]) -> Generator[Any, None, T]:
        """Await ``work``, scheduling and timing each step between its suspension points.

        A plain ``await work`` would let the asyncio task resume the coroutine directly, so this generator sits between
        them. It runs one step with ``work.send()`` and passes the future that ``work`` is waiting for up to the task.
        When resumed, it waits out the caller's cooldown before running the next step.
        """
        suspension: Generator[Any, None, None] | list[Any] = []  # nothing to wait for before the first step
        self._add_running(1)
        try:
            while True:
                step: Callable[[], Any] = partial(work.send, None)
                try:
                    yield from suspension
                    yield from self.wait().__await__()
                except BaseException as exc:  # forward exceptions such as cancellation to ``work`` without delay
                    step = partial(work.throw, exc)
                with self:
                    suspension = _pass_on(step())
        except StopIteration as end:  # ``work`` has returned
            result: T = end.value
            return result
        finally:
            self._add_running(-1)


class _SubjectSlice(TimeSlice):
    """One subject's turn in its entry's time slice.

    A subject has at most one request in the entry's queue, so the subjects take turns. The entry pays for all work, and
    the subject only for its rejected requests, which would otherwise delay the other subjects.
    """

    def __init__(self, name: str, scheduler: FairScheduler, *, entry: TimeSlice) -> None:
        super().__init__(name, scheduler)
        self._entry = entry

    @property
    def is_busy(self) -> bool:
        return bool(self._running_calls or self._waiting_calls)

    def _is_ready(self, now: float) -> bool:
        return super()._is_ready(now) and self._entry._is_ready(now)

    async def _cool_down(self) -> None:
        await super()._cool_down()
        await self._entry.wait()

    def _add_running(self, calls: int) -> None:
        self._running_calls += calls
        self._entry._add_running(calls)

    def __enter__(self) -> None:
        self._entry.__enter__()

    def __exit__(self, *_: object) -> None:
        self._entry.__exit__()

    def in_thread(self, function: Callable[[], T]) -> T:
        return self._entry.in_thread(function)


def _pass_on(awaited: object) -> Generator[Any, None, None]:
    """Yield an awaited object to the asyncio task, and return when the task resumes."""
    yield awaited


class FairThreads:
    """Runs functions in a thread pool, serving callers round-robin. Each caller uses at most one thread at a time.

    Each caller with pending work has a single job in the executor. The job runs one function and then requeues itself.
    At most ``entry_threads`` subjects of one entry have a job in the executor, and the others wait for their turn.
    """

    def __init__(self, executor: Executor, *, entry_threads: int = 1) -> None:
        self._executor = executor
        self._entry_threads = entry_threads
        self._jobs = Counter[str]()  # in the executor, by entry
        self._turns: dict[str, deque[str]] = {}  # the callers that wait for a job, by entry
        self._lock = threading.Lock()
        # Pending functions, oldest first. A caller has an entry as long as its job is queued or running.
        self._waiting: dict[str, dict[Future[Any], Callable[[], object]]] = {}

    def run(self, caller: str, function: Callable[[], T]) -> asyncio.Future[T]:
        """Schedule ``function`` and return a future for its result.

        If the future is canceled before the function starts, the function is removed from the queue immediately.
        """
        future: Future[T] = Future()
        with self._lock:
            if caller not in self._waiting:
                self._turns.setdefault(entry_of(caller), deque()).append(caller)
                self._start_job(entry_of(caller))
            waiting = self._waiting.setdefault(caller, {})
            waiting[future] = function
        future.add_done_callback(partial(self._forget, waiting))
        return asyncio.wrap_future(future)

    def _start_job(self, entry: str) -> None:
        """Give the entry's next caller a job, if there is room. The lock must be held."""
        turns = self._turns[entry]
        if turns and self._jobs[entry] < self._entry_threads:
            self._executor.submit(self._run_next, turns.popleft())  # raises after shutdown, which stops the requeuing
            self._jobs[entry] += 1

    def _forget(self, waiting: dict[Future[Any], Callable[[], object]], future: Future[Any]) -> None:
        """Remove a canceled function from its caller's queue to free its memory early."""
        with self._lock:
            waiting.pop(future, None)

    def _run_next(self, caller: str) -> None:
        """Run the caller's oldest function and requeue the job if more remain. Runs in an executor thread."""
        with self._lock:
            waiting = self._waiting[caller]
            future = next(iter(waiting), None)  # None if all were canceled
            function = waiting.pop(future) if future else None
        if future and function and future.set_running_or_notify_cancel():
            try:
                future.set_result(function())
            except BaseException as exc:
                future.set_exception(exc)
        entry = entry_of(caller)
        with self._lock:
            if waiting:
                self._turns[entry].append(caller)
            else:
                del self._waiting[caller]
            self._jobs[entry] -= 1
            self._start_job(entry)
            if not self._jobs[entry]:
                del self._jobs[entry], self._turns[entry]
