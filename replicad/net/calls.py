"""Distinguish the cancellation of a task from the end of a gRPC call."""

from __future__ import annotations

import asyncio


def is_cancelled() -> bool:
    """Return whether this task is being cancelled.

    A gRPC call that ends on our side, by ``cancel()`` or because its channel was closed, also raises CancelledError in
    the task that waits for it. Then this is False.
    """
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
