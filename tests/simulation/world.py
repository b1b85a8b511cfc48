"""The simulator's clock, scheduler, random number generators and transcript.

A run is fully determined by its seed, because the simulation uses no real clocks or threads and never iterates over
sets.
"""

from __future__ import annotations

import heapq
import random
from collections import deque
from collections.abc import Callable
from typing import NoReturn

TRANSCRIPT_STEPS = 200  # usually enough to show the cause of a failure while staying readable


class Violation(AssertionError):
    """A guarantee in semantics.md was violated, or a state machine did something that it must not do."""


class World:
    """A discrete-event scheduler. Actions run in time order, with ties broken by scheduling order."""

    def __init__(self, seed: int) -> None:
        self.seed, self.rng = seed, random.Random(seed)
        self.side_rng = random.Random(f"side {seed}")  # for draws that must not disturb the sequence of ``rng``
        self.now = 0.0
        self.actions = 0
        self._queue: list[tuple[float, int, Callable[..., None], tuple[object, ...]]] = []
        self._asked = 0
        self._transcript: deque[tuple[float, str, tuple[object, ...]]] = deque(maxlen=TRANSCRIPT_STEPS)

    def after(self, delay_s: float, action: Callable[..., None], *args: object) -> None:
        """Schedule ``action(*args)`` to run after ``delay_s``."""
        self._asked += 1
        heapq.heappush(self._queue, (self.now + delay_s, self._asked, action, args))

    def at(self, when: float, action: Callable[..., None], *args: object) -> None:
        """Schedule ``action(*args)`` for time ``when``, or for the current time if that has passed."""
        self._asked += 1
        heapq.heappush(self._queue, (max(when, self.now), self._asked, action, args))

    def run(self, until: float, done: Callable[[], bool] | None = None) -> bool:
        """Run actions until ``done()`` is true or time ``until`` is reached. Return whether ``done()`` was true."""
        queue = self._queue
        while queue and queue[0][0] <= until:
            self.now, _, action, args = heapq.heappop(queue)
            self.actions += 1
            action(*args)
            if done is not None and done():
                return True
        self.now = max(self.now, until)
        return done is not None and done()

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def between(self, low: float, high: float) -> float:
        return self.rng.uniform(low, high)

    def around(self, mean: float) -> float:
        """Return an exponentially distributed duration, so that occasional values far exceed the mean."""
        return self.rng.expovariate(1.0 / mean)

    def log(self, who: str, *what: object) -> None:
        """Add a line to the transcript. It is formatted only if the transcript is printed."""
        self._transcript.append((self.now, who, what))

    def fail(self, text: str) -> NoReturn:
        raise Violation(text)

    def transcript(self, describe: Callable[[object], str]) -> list[str]:
        """Return the most recent steps, one per line, oldest first."""
        return [
            f"{when:10.6f}  {who:<10} {' '.join(describe(part) for part in what)}"
            for when, who, what in self._transcript
        ]
