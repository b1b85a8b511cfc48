"""Run the disk operations of a handler in a thread, so that a logging call can stop waiting for them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from replicad.net import threads

IDLE_S = 1.0  # then the thread ends; to start one for each job would take several times as long as the job


class Jobs:
    """Runs jobs one after another. It follows the rules in :mod:`replicad.net.threads`, and has no thread while idle.

    ``waiting`` has the jobs that have not begun. A job must not raise.
    """

    def __init__(self) -> None:
        self.waiting: deque[Callable[[], None]] = deque()
        self._running = threads.Lock()  # held by the thread that runs the jobs; nobody waits for it
        self._added = threads.Flag()
        self.current: Callable[[], None] | None = None

    def unfinished(self) -> list[Callable[[], None] | None]:
        """Return the current job, or None, and the waiting ones."""
        return [self.current, *self.waiting]

    def add(self, job: Callable[[], None]) -> None:
        """Run the job after the others; in this thread if no other can start."""
        self.waiting.append(job)
        self._added.set()
        if not (self._running.locked() or threads.start(self._run)):
            self._run(idle_s=0.0)

    def take(self) -> Callable[[], None] | None:
        """Remove and return the next job."""
        try:
            return self.waiting.popleft()
        except IndexError:
            return None

    def _run(self, idle_s: float = IDLE_S) -> None:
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
