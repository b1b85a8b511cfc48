"""Run the disk operations of a handler in a thread, so that a logging call can stop waiting for them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from replicad.net import threads

#: The thread ends after this time without a job. To start one for each job would take several times as long as the job.
IDLE_S = 1.0

Job = Callable[[], None]


class Jobs:
    """Runs jobs one after another. It follows the rules in :mod:`replicad.net.threads`, and has no thread while idle.

    ``waiting`` has the jobs that have not begun. A job must not raise.
    """

    def __init__(self) -> None:
        self.waiting: deque[Job] = deque()
        self._running = threads.Lock()  # held by the thread that runs the jobs; nobody waits for it
        self._added = threads.Flag()  # wakes the idle thread
        self.current: Job | None = None  # the job that is running

    def unfinished(self) -> list[Job]:
        """Return the running job, if there is one, and the waiting ones."""
        return [job for job in (self.current, *self.waiting) if job is not None]

    def add(self, job: Job) -> None:
        """Run the job after the others; in this thread if no other can start."""
        self.waiting.append(job)
        self._added.set()
        if self._running.locked():
            return
        if not threads.start(self._run):
            self._run(idle_s=0.0)

    def take(self) -> Job | None:
        """Remove and return the next job, or None if none waits."""
        try:
            return self.waiting.popleft()
        except IndexError:
            return None

    def _run(self, idle_s: float = IDLE_S) -> None:
        """Run jobs until none has come for ``idle_s``. Return at once if another thread runs them."""
        # The outer loop finds a job that was added just before the lock was released: add() has started no thread.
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
