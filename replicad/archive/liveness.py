"""Tell the master whether the archiver works, so that the cluster's status reports one that fails or has stopped."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from replicad.log.position import NOTE_CHARS

REPORT_S = 60.0
#: Progress counts as success only after this long, because each attempt of a crash loop also makes some progress.
LONG_STEP_S = 300.0


class Liveness:
    """Decides what to report, and when.

    Args:
        send: Delivers an error message, or "" for success.
        every_s: The interval between reports of success.
        clock: A monotonic clock.
    """

    def __init__(
        self, send: Callable[[str], None], *, every_s: float, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._send = send
        self._every_s = every_s
        self._clock = clock
        self._due_at = -math.inf
        self._step_started_at = clock()
        self._is_failing = False

    def start_step(self) -> bool:
        """Return whether a report is due, in which case the step must check the archive and call :meth:`succeeded`."""
        self._step_started_at = self._clock()
        return self._step_started_at >= self._due_at

    def succeeded(self) -> None:
        self._is_failing = False
        self._send("")
        self._due_at = self._clock() + self._every_s

    def advanced(self) -> None:
        """Note progress in a step, which can take hours."""
        now = self._clock()
        if not self._is_failing and now >= max(self._due_at, self._step_started_at + LONG_STEP_S):
            self.succeeded()

    def failed(self, error: Exception) -> None:
        self._is_failing = True
        self._due_at = -math.inf
        self._send((str(error) or type(error).__name__).encode("unicode_escape").decode()[:NOTE_CHARS])
