"""The queue in which tokens wait for a node to verify them (docs/internals/adr/0034)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager

from replicad.errors import RateLimited, Unauthorized
from replicad.gateway.tuning import REQUESTS
from replicad.process.logger import get_logger
from replicad.security.guard import host_of

FAILED_CHECK_S = 0.4  # a failed check keeps its slot this long, so that the nodes see no flood of invalid tokens

_log = get_logger("replicad.gateway")


class LoginQueue:
    """The requests of one address or subject. Each needs one of the queue's slots, and then one of a shared pool."""

    def __init__(self, slots: int) -> None:
        self._slots = asyncio.Semaphore(slots)
        self._length = 0

    @asynccontextmanager
    async def slot(
        self, choose_pool: Callable[[], asyncio.Semaphore], peer: str, *, timeout_s: float
    ) -> AsyncIterator[None]:
        """Hold both slots during the block, and a little longer if it raises Unauthorized. Raises RateLimited."""
        if self._length >= REQUESTS:
            raise _queue_is_full(peer)
        with ExitStack() as held_slots:
            self._length += 1
            try:
                async with asyncio.timeout(timeout_s):
                    await self._slots.acquire()
                    held_slots.callback(lambda: self._slots.release())  # noqa: PLW0108 - keeps the queue alive
                    pool = choose_pool()
                    await pool.acquire()
                    held_slots.callback(pool.release)
            except TimeoutError:
                raise _queue_is_full(peer) from None
            finally:
                self._length -= 1
            try:
                yield
            except Unauthorized:
                asyncio.get_running_loop().call_later(FAILED_CHECK_S, held_slots.pop_all().close)
                raise


def _queue_is_full(peer: str) -> RateLimited:
    """Log that a token was not verified, and return the error to raise."""
    text = "too many new or invalid tokens are awaiting verification; try again"
    _log.warning("limit_reached", text, reason="logins", peer=host_of(peer))
    return RateLimited(text, retry_after_s=1)
