"""Callers that wait for an answer of the state machine.

The machine knows no callbacks or futures. Each request carries a number, its *ticket*, which the answer repeats.

A *frame* is the messages of one request. In a *switchover*, the master hands its role to another node. A *confirmation*
is a majority's answer that this node is still the master.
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
    """Issues tickets, and passes each answer to the caller that holds its ticket."""

    def __init__(self) -> None:
        self._tickets = itertools.count(1)
        self._posts: dict[int, Callable[[FrameResult], None]] = {}
        self._requests: dict[int, asyncio.Future[str]] = {}  # switchovers, and confirmations of the master
        self._drained: asyncio.Event | None = None  # exists once drain() waits

    def add_post(self, answered: Callable[[FrameResult], None]) -> int:
        """Return the ticket for a frame of posted messages, whose result goes to ``answered``."""
        ticket = next(self._tickets)
        self._posts[ticket] = answered
        return ticket

    def answer_post(self, effect: Respond) -> None:
        answered = self._posts.pop(effect.ticket, None)
        if answered is not None:  # else the caller has left, or drain() has answered it
            answered(effect.result)
        if self._drained is not None and not self._posts:
            self._drained.set()

    def forget_posts(self, tickets: Sequence[int]) -> None:
        """Drop the callbacks of these tickets without calling them."""
        for ticket in tickets:
            self._posts.pop(ticket, None)
        if self._drained is not None and not self._posts:
            self._drained.set()

    async def drain(self, timeout_s: float) -> None:
        """Return when every frame is answered. After ``timeout_s``, answer the others with OutcomeUnknown.

        A node that stops calls this, so that no client is left without an answer.
        """
        if not self._posts:
            return
        self._drained = asyncio.Event()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._drained.wait()
        error = OutcomeUnknown(
            "the node stopped before the answer was known; ask for the outcome of the id, or post it again"
        )
        for ticket in list(self._posts):
            self.answer_post(Respond(ticket, FrameResult(error=error)))

    async def ask(self, send_request: Callable[[int], None]) -> str:
        """Call ``send_request`` with a new ticket, and wait for the answer.

        Return the new master after a switchover, and "" after a confirmation. Raises the error of the answer.
        """
        ticket = next(self._tickets)
        future: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._requests[ticket] = future
        send_request(ticket)
        try:
            return await future
        finally:
            del self._requests[ticket]

    def answer_request(self, effect: Confirmed | SwitchoverEnded) -> None:
        future = self._requests.get(effect.ticket)
        if future is None or future.done():  # the caller has given up
            return
        if effect.error is None:
            future.set_result(effect.to if isinstance(effect, SwitchoverEnded) else "")
        else:
            future.set_exception(effect.error)
