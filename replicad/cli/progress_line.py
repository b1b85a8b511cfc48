"""Display the progress of a long command: one updating line on a terminal, and an occasional plain line elsewhere."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TextIO

from replicad.process.streams import say
from replicad.progress import Estimator, Progress, progress_text

# The interval between updates, which is also the delay before the first one, so that short runs print nothing.
TERMINAL_INTERVAL_S = 0.5
PLAIN_INTERVAL_S = 30.0
_FRACTION_STEPS = 1_000_000


class ProgressLine:
    """Writes progress to ``stream``, or nowhere if it is None. A write error never interrupts the operation."""

    def __init__(self, stream: TextIO | None, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._stream = stream
        self._clock = clock
        self._is_terminal = stream is not None and stream.isatty()
        self._interval_s = TERMINAL_INTERVAL_S if self._is_terminal else PLAIN_INTERVAL_S
        self._due_at = clock() + self._interval_s
        self._estimator = Estimator()
        self._shown_work = ""
        self._width = 0  # of the text currently on the terminal

    def show(self, progress: Progress) -> None:
        """Record the progress, and display it if an update is due."""
        now = self._clock()
        progress = self._estimator.estimate(progress, now=now)
        # A phase that cannot be measured is reported only once, so it cannot wait for the next update.
        is_new_phase = self._shown_work not in ("", progress.work)
        if now >= self._due_at or is_new_phase:
            self._due_at = now + self._interval_s
            self._draw(progress)

    def fraction(self, work: str) -> Callable[[float], None]:
        """Return a callback for the client library, which reports the completed fraction from 0 to 1."""
        return lambda part: self.show(Progress(work, round(part * _FRACTION_STEPS), _FRACTION_STEPS, unit=""))

    def announce(self, work: str) -> None:
        """On a terminal, immediately display work that reports no progress."""
        if self._is_terminal:
            self._draw(Progress(work))

    def close(self) -> None:
        """Clear the terminal's line until the next update."""
        if self._width:
            self._write(f"\r{' ' * self._width}\r")
            self._width = 0

    def _draw(self, progress: Progress) -> None:
        self._shown_work = progress.work
        text = progress_text(progress)
        if self._stream is None or not self._is_terminal:
            self._write(f"{text}\n")
            return
        with suppress(OSError):
            if columns := os.get_terminal_size(self._stream.fileno()).columns:
                text = text[: columns - 1]  # a wrapped line could not be overwritten
        self._write(f"\r{text:<{self._width}}")
        self._width = len(text)

    def _write(self, text: str) -> None:
        if self._stream is not None:
            say(text, self._stream, end="")
