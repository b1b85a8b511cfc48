"""The results of one call's posts, from their submission until they are sent.

A *frame* is the messages of one request. Its *weight* measures the memory that it keeps: a small post has 1.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from replicad.core.shares import Shares
from replicad.errors import ServiceError
from replicad.log.results import FrameResult

STREAM_FRAMES = 1024  # of one call that may be unanswered; as many results may wait for the client


@dataclass(slots=True, eq=False)
class PendingFrame:
    """A frame that the master has not answered yet."""

    sequence: int  # the client's number for it
    weight: int  # it counts as so many waiting posts, by the memory that it keeps
    ticket: int = 0  # the runtime's number for it, once it is submitted
    timer: asyncio.TimerHandle | None = None  # set if its result is known, but delayed


class _ReadyResult(NamedTuple):
    result: FrameResult
    weight: int


class PostResults:
    """The results of one call: the runtime adds them, and the call takes and sends them.

    A frame is first pending, then ready, then being sent. Its weight counts for its author in all three states, so a
    client that does not read its results cannot fill the node's memory.
    """

    def __init__(
        self, author: str, *, waiting: Shares, delayed: Shares, withdraw: Callable[[Sequence[int]], None]
    ) -> None:
        """Begin without any frame.

        Args:
            author: The name of the caller.
            waiting: The weight of the waiting posts of all calls, by author.
            delayed: The number of delayed results of all calls, by author.
            withdraw: Gets the tickets of the frames that are still pending when the call ends.
        """
        self.author = author
        self._waiting = waiting
        self._delayed = delayed
        self._withdraw = withdraw
        self._pending: set[PendingFrame] = set()
        self._ready: deque[_ReadyResult] = deque()
        self.sending_weight = 0  # of the results that take() has returned last
        self._has_all_frames = False
        self._changed = asyncio.Event()  # wakes take()
        self._taken = asyncio.Event()  # wakes wait_until_read()

    @property
    def is_full(self) -> bool:
        """Whether another frame must be refused."""
        return len(self._pending) >= STREAM_FRAMES

    @property
    def is_busy(self) -> bool:
        """Whether a frame waits for its result, or a result for the client."""
        return bool(self._pending or self._ready)

    async def wait_until_read(self) -> None:
        """Wait while a client that does not read has too many results waiting."""
        while len(self._ready) >= STREAM_FRAMES:
            self._taken.clear()
            await self._taken.wait()

    def expect(self, sequence: int, *, weight: int) -> PendingFrame:
        """Add a frame that is about to be submitted."""
        frame = PendingFrame(sequence, weight)
        self._pending.add(frame)
        self._waiting.take(self.author, weight)
        return frame

    def answered(self, frame: PendingFrame, result: FrameResult) -> None:
        """Add the master's result for a pending frame."""
        self._pending.remove(frame)
        self._add_ready(replace(result, sequence=frame.sequence), weight=frame.weight)

    def answer_later(self, frame: PendingFrame, result: FrameResult, *, delay_s: float) -> None:
        """Add the master's result after a delay. The call's other frames do not wait for it."""

        def release() -> None:
            self._delayed.give(self.author)
            self.answered(frame, result)

        self._delayed.take(self.author)
        frame.timer = asyncio.get_running_loop().call_later(delay_s, release)

    def refused(self, sequence: int, error: ServiceError) -> None:
        """Add the error of a frame that was not submitted."""
        # A traceback would keep the frame's messages in memory.
        error.__traceback__ = None
        error.__cause__ = None
        error.__context__ = None
        self._add_ready(FrameResult(sequence, error=error), weight=0)

    def _add_ready(self, result: FrameResult, *, weight: int) -> None:
        self._ready.append(_ReadyResult(result, weight))
        self._changed.set()

    def no_more_frames(self) -> None:
        """Record that no further frame is read from the client."""
        self._has_all_frames = True
        self._changed.set()

    async def take(self) -> list[FrameResult]:
        """Wait for results, and return some; none if there will be no more. The former ones count as sent now."""
        self._waiting.give(self.author, self.sending_weight)
        self.sending_weight = 0
        while not self._ready:
            if self._has_all_frames and not self._pending:
                return []
            self._changed.clear()
            await self._changed.wait()

        results = []
        while self._ready and self.sending_weight < STREAM_FRAMES:  # they are encoded without a pause
            ready = self._ready.popleft()
            results.append(ready.result)
            self.sending_weight += ready.weight
        self._taken.set()
        return results

    def close(self) -> None:
        """Free all that the call holds, because it has ended."""
        pending_weight = sum(frame.weight for frame in self._pending)
        ready_weight = sum(ready.weight for ready in self._ready)
        self._waiting.give(self.author, pending_weight + ready_weight + self.sending_weight)
        for frame in self._pending:
            if frame.timer is not None:
                frame.timer.cancel()
                self._delayed.give(self.author)
        if tickets := [frame.ticket for frame in self._pending if frame.timer is None]:
            self._withdraw(tickets)
