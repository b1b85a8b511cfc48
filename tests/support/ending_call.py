"""A gRPC call that ends at the same moment as the task that waits for it is cancelled.

gRPC then reports the result of the call, or nothing, instead of the cancellation. tests/unit/net/test_calls.py
reproduces this with real calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from grpc import StatusCode, aio

from tests.support.scripted_server import forever


def broken() -> Exception:
    return aio.AioRpcError(StatusCode.UNAVAILABLE, aio.Metadata(), aio.Metadata(), details="Socket closed")


class EndingCall:
    """The exception that ``end`` returns is raised in the waiting task, once. None raises nothing."""

    def __init__(self, end: Callable[[], Exception] | None) -> None:
        self._end, self._over = end, False
        self.waited_for = asyncio.Event()

    async def read(self) -> bytes:
        await self._wait()
        return b""

    async def write(self, data: bytes) -> None:
        del data
        await self._wait()

    async def _wait(self) -> None:
        self.waited_for.set()
        try:
            await forever()
        except asyncio.CancelledError:
            if self._over:
                raise
            self._over = True
            if self._end is not None:
                raise self._end() from None

    def cancel(self) -> bool:
        return False
