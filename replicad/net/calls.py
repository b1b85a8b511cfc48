"""Distinguish task cancellation from the termination of a gRPC call."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Protocol


class StreamingCall(Protocol):
    """A gRPC call that streams responses."""

    def read(self) -> Awaitable[object]: ...


def is_cancelled() -> bool:
    """Return whether the current task is being canceled.

    Catching CancelledError is not enough to tell, because gRPC also raises it if an RPC is terminated locally by
    ``cancel()`` or by closing the channel. In that case, this function returns False.
    """
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


async def next_message(call: StreamingCall) -> object:
    """Return the call's next message, always raising CancelledError if the current task is canceled.

    gRPC (as of 1.83) swallows a cancellation that arrives while the call is finishing. It returns EOF or raises the
    call's error instead, which would leave the task running.
    """
    try:
        message = await call.read()
    except Exception:
        if is_cancelled():
            raise asyncio.CancelledError from None
        raise
    if is_cancelled():
        raise asyncio.CancelledError
    return message
