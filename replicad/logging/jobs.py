"""Run a handler's disk operations in a background thread, so that logging calls can time out."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from replicad.client import threads

#: The thread exits after being idle this long. Starting a thread per job would take several times as long as the job.
IDLE_S = 1.0

Job = Callable[[], None]


class Jobs:
    """Runs jobs one at a time in a background thread that is started on demand.

    Jobs must not raise. ``waiting`` is the queue of jobs that have not started. This class follows the threading rules
    in :mod:`replicad.client.threads`.
    """

    def __init__(self) -> None:
        self.waiting: deque[Job] = deque()
        self._running = threads.Lock()  # held by the job thread; only ever acquired without blocking
        self._added = threads.Flag()  # wakes the idle thread
        self.current: Job | None = None  # the job that is running

    def unfinished(self) -> list[Job]:
        """Return the running job, if any, followed by the queued jobs."""
        return [job for job in (self.current, *self.waiting) if job is not None]

    def add(self, job: Job) -> None:
        """Queue a job. If a thread cannot be started, run the queue in the calling thread."""
        self.waiting.append(job)
        self._added.set()
        if self._running.locked():
            return
        if not threads.start(self._run):
            self._run(idle_s=0.0)

    def take(self) -> Job | None:
        """Remove and return the next job, or None if the queue is empty."""
        try:
            return self.waiting.popleft()
        except IndexError:
            return None

    def _run(self, idle_s: float = IDLE_S) -> None:
        """Run jobs until idle for ``idle_s``. Return immediately if another thread is running them."""
        # The outer loop catches jobs added just before the lock was released, for which add() did not start a thread.
        while self.waiting and self._running.acquire(blocking=False):
            try:
                while self.waiting or self._added.wait(idle_s):
                    self._added.clear()
                    self.current = self.take()
                    if self.current is not None:
                        self.current()
                    self.current = None
            finally:
                self.current = None
                self._running.release()
