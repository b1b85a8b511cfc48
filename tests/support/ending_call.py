"""A fake RPC that finishes just as the task awaiting it is canceled.

In this race, gRPC swallows the cancellation and reports either the RPC's result or nothing at all.
tests/unit/net/test_calls.py reproduces the behavior with real RPCs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from grpc import StatusCode, aio

from tests.support.scripted_server import forever


def socket_closed_error() -> Exception:
    return aio.AioRpcError(StatusCode.UNAVAILABLE, aio.Metadata(), aio.Metadata(), details="Socket closed")


class EndingCall:
    """Replaces the first cancellation with the exception from ``make_error``, or swallows it if that is None."""

    def __init__(self, make_error: Callable[[], Exception] | None) -> None:
        self._make_error = make_error
        self._is_finished = False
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
            if self._is_finished:
                raise
            self._is_finished = True
            if self._make_error is not None:
                raise self._make_error() from None

    def cancel(self) -> bool:
        return False
