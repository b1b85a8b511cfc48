"""Track one RPC's posts from submission until their results are sent.

A frame's *weight* approximates the memory that it holds. A small post has weight 1.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from replicad.errors import ServiceError
from replicad.limits.shares import Shares
from replicad.log.results import FrameResult

STREAM_FRAMES = 1024  # per-RPC limit on pending frames and, separately, on results that the client has not read


@dataclass(slots=True, eq=False)
class PendingFrame:
    """A frame that is awaiting its result from the master."""

    sequence: int  # assigned by the client
    weight: int  # the number of pending posts it counts as, based on memory use
    ticket: int = 0  # assigned by the runtime on submission


class _ReadyResult(NamedTuple):
    result: FrameResult
    weight: int


class PostResults:
    """One RPC's result buffer, filled by the runtime and drained by the handler.

    A frame moves through three states: pending, ready and sending. Its weight is charged to its author in all three, so
    a client that does not read its results cannot exhaust the node's memory.
    """

    def __init__(self, author: str, *, waiting: Shares, withdraw: Callable[[Sequence[int]], None]) -> None:
        """Create an empty buffer.

        Args:
            author: The caller's name.
            waiting: The weight of pending posts across all RPCs, by author.
            withdraw: Called with the tickets of any frames that are still pending when the RPC finishes.
        """
        self.author = author
        self._waiting = waiting
        self._withdraw = withdraw
        self._pending: set[PendingFrame] = set()
        self._ready: deque[_ReadyResult] = deque()
        self.sending_weight = 0  # weight of the results last returned by take()
        self._has_all_frames = False
        self._changed = asyncio.Event()  # wakes take()
        self._taken = asyncio.Event()  # wakes wait_until_read()

    @property
    def is_full(self) -> bool:
        """Whether the RPC has reached its limit of pending frames. If so, new frames must be rejected."""
        return len(self._pending) >= STREAM_FRAMES

    @property
    def is_busy(self) -> bool:
        """Whether there are pending frames or unsent results."""
        return bool(self._pending or self._ready)

    async def wait_until_read(self) -> None:
        """Wait while the client has too many unread results."""
        while len(self._ready) >= STREAM_FRAMES:
            self._taken.clear()
            await self._taken.wait()

    def expect(self, sequence: int, *, weight: int) -> PendingFrame:
        """Add a frame that is about to be submitted."""
        frame = PendingFrame(sequence, weight)
        self._pending.add(frame)
        self._waiting.acquire(self.author, weight)
        return frame

    def completed(self, frame: PendingFrame, result: FrameResult) -> None:
        """Add the master's result for a pending frame."""
        self._pending.remove(frame)
        self._add_ready(replace(result, sequence=frame.sequence), weight=frame.weight)

    def rejected(self, sequence: int, error: ServiceError) -> None:
        """Add an error result for a frame that was not submitted."""
        # A traceback would keep the frame's messages in memory.
        error.__traceback__ = None
        error.__cause__ = None
        error.__context__ = None
        self._add_ready(FrameResult(sequence, error=error), weight=0)

    def _add_ready(self, result: FrameResult, *, weight: int) -> None:
        self._ready.append(_ReadyResult(result, weight))
        self._changed.set()

    def no_more_frames(self) -> None:
        """Record that no more frames will be read from the client."""
        self._has_all_frames = True
        self._changed.set()

    async def take(self) -> list[FrameResult]:
        """Mark the previously returned results as sent, then wait for new results and return them.

        An empty list means that there will be no more results.
        """
        self._waiting.release(self.author, self.sending_weight)
        self.sending_weight = 0
        while not self._ready:
            if self._has_all_frames and not self._pending:
                return []
            self._changed.clear()
            await self._changed.wait()

        results = []
        while self._ready and self.sending_weight < STREAM_FRAMES:  # bounded because encoding does not yield
            ready = self._ready.popleft()
            results.append(ready.result)
            self.sending_weight += ready.weight
        self._taken.set()
        return results

    def close(self) -> None:
        """Release the finished RPC's resources."""
        pending_weight = sum(frame.weight for frame in self._pending)
        ready_weight = sum(ready.weight for ready in self._ready)
        self._waiting.release(self.author, pending_weight + ready_weight + self.sending_weight)
        if tickets := [frame.ticket for frame in self._pending]:
            self._withdraw(tickets)
