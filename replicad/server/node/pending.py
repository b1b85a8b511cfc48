"""Route the state machine's responses to the callers that are waiting for them.

The state machine does not use callbacks or futures. Instead, each request carries a ticket number that the response
echoes.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Callable, Sequence

from replicad.core.effects import (
    Confirmed,
    Respond,
    SwitchoverEnded,
)
from replicad.errors import OutcomeUnknown
from replicad.log.results import FrameResult


class PendingResponses:
    """Issues tickets and delivers each response to the caller that holds its ticket."""

    def __init__(self) -> None:
        self._tickets = itertools.count(1)
        self._posts: dict[int, Callable[[FrameResult], None]] = {}
        self._requests: dict[int, asyncio.Future[str]] = {}  # switchovers and leadership confirmations
        self._drained: asyncio.Event | None = None  # created by drain()

    def add_post(self, on_result: Callable[[FrameResult], None]) -> int:
        """Register a post and return its ticket. ``on_result`` will be called with the result."""
        ticket = next(self._tickets)
        self._posts[ticket] = on_result
        return ticket

    def complete_post(self, effect: Respond) -> None:
        on_result = self._posts.pop(effect.ticket, None)
        if on_result is not None:  # None if the post was withdrawn or already failed by drain()
            on_result(effect.result)
        if self._drained is not None and not self._posts:
            self._drained.set()

    def forget_posts(self, tickets: Sequence[int]) -> None:
        """Discard the callbacks for these tickets without calling them."""
        for ticket in tickets:
            self._posts.pop(ticket, None)
        if self._drained is not None and not self._posts:
            self._drained.set()

    async def drain(self, timeout_s: float) -> None:
        """Wait up to ``timeout_s`` for all posts to complete, then fail the rest with OutcomeUnknown.

        Called at shutdown so that every client receives a response.
        """
        if not self._posts:
            return
        self._drained = asyncio.Event()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._drained.wait()
        error = OutcomeUnknown("the node stopped before the result was known; retry the post or look up its outcome")
        for ticket in list(self._posts):
            self.complete_post(Respond(ticket, FrameResult(error=error)))

    async def request(self, send_request: Callable[[int], None]) -> str:
        """Call ``send_request`` with a new ticket number and wait for the state machine's response.

        Returns the new master's name for a switchover request, or "" for a request to confirm that this node is still
        the master. An error response is raised as an exception.
        """
        ticket = next(self._tickets)
        future: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._requests[ticket] = future
        send_request(ticket)
        try:
            return await future
        finally:
            del self._requests[ticket]

    def complete_request(self, effect: Confirmed | SwitchoverEnded) -> None:
        future = self._requests.get(effect.ticket)
        if future is None or future.done():  # the caller has given up
            return
        if effect.error is None:
            future.set_result(effect.to if isinstance(effect, SwitchoverEnded) else "")
        else:
            future.set_exception(effect.error)
