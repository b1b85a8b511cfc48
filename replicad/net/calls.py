"""Distinguish the cancellation of a task from the end of a gRPC call."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Protocol


class StreamingCall(Protocol):
    """A gRPC call that streams responses."""

    def read(self) -> Awaitable[object]: ...


def is_cancelled() -> bool:
    """Return whether this task is being cancelled.

    A gRPC call that ends on our side, by ``cancel()`` or because its channel was closed, also raises CancelledError in
    the task that waits for it. Then this is False.
    """
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


async def next_message(call: StreamingCall) -> object:
    """Return the next message of a call. Raises CancelledError whenever this task is cancelled.

    gRPC (as of 1.83) swallows a cancellation that arrives while the call is ending. It returns EOF or raises the
    call's error instead, so the task would keep running.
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
