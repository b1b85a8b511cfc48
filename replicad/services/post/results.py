"""The results of one call's posts, from their submission until they are sent."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from replicad.core.shares import Shares
from replicad.errors import ServiceError
from replicad.log.results import FrameResult


@dataclass(slots=True, eq=False)
class Expected:
    """A frame without a result. It counts as ``weight`` waiting posts."""

    sequence: int
    weight: int
    ticket: int = 0


class PostResults:
    """The results of one call: the runtime adds them, and the call sends them.

    1. At most ``limit`` frames are unanswered, and about as many results wait for the client to read them.
    2. A frame counts in ``waiting`` for the author until its result is sent, or until :meth:`close`.
    """

    def __init__(self, author: str, limit: int, *, waiting: Shares, withdraw: Callable[[Sequence[int]], None]) -> None:
        self.author, self._limit, self._waiting, self._withdraw = author, limit, waiting, withdraw
        self._expected: set[Expected] = set()
        self._ready: deque[tuple[FrameResult, int]] = deque()  # with their weights
        self.sending = 0  # the weight of the results that next() has returned last
        self._ended = False
        self._wake = asyncio.Event()
        self._taken = asyncio.Event()
        self.heard = True  # whether anything arrived since the last check
        self.fault: ServiceError | None = None  # why no more frames are read, if the client causes it

    @property
    def full(self) -> bool:
        return len(self._expected) >= self._limit

    @property
    def busy(self) -> bool:
        """Return whether a frame waits for its result, or a result for the client."""
        return bool(self._expected or self._ready)

    async def wait_until_read(self) -> None:
        """Wait while a client that does not read has too many results waiting."""
        while len(self._ready) >= self._limit:
            self._taken.clear()
            await self._taken.wait()

    def expect(self, sequence: int, weight: int) -> Expected:
        self._expected.add(expected := Expected(sequence, weight))
        self._waiting.take(self.author, weight)
        return expected

    def answered(self, expected: Expected, result: FrameResult) -> None:
        self._expected.remove(expected)
        self._put(replace(result, sequence=expected.sequence), expected.weight)

    def refused(self, sequence: int, error: ServiceError) -> None:
        error.__traceback__ = error.__cause__ = error.__context__ = None  # they would keep the frame in memory
        self._put(FrameResult(sequence, error=error), 0)

    def _put(self, result: FrameResult, weight: int) -> None:
        self._ready.append((result, weight))
        self._wake.set()

    def no_more(self) -> None:
        """Record that the client sends no more frames."""
        self._ended = True
        self._wake.set()

    async def next(self) -> list[FrameResult]:
        """Return results that are ready, up to a weight of about ``limit``; none if there will be no more."""
        self._waiting.give(self.author, self.sending)
        self.sending = 0
        while not self._ready:
            if self._ended and not self._expected:
                return []
            self._wake.clear()
            await self._wake.wait()
        results = []
        while self._ready and self.sending < self._limit:
            result, weight = self._ready.popleft()
            results.append(result)
            self.sending += weight
        self._taken.set()
        return results

    def close(self) -> None:
        """Free all that the call holds, because it has ended."""
        weights = [*(each.weight for each in self._expected), *(weight for _, weight in self._ready)]
        self._waiting.give(self.author, self.sending + sum(weights))
        if self._expected:
            self._withdraw([each.ticket for each in self._expected])
