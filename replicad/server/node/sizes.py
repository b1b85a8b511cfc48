"""Track the log sizes visible to readers and let callers wait for them to change.

The state machine learns of a new commit size before it is persisted. Readers must not see the new size until it is on
disk; otherwise, the log could appear to shrink after a restart. The commit size is normally persisted with the next
append. If a reader cannot wait for that, it triggers a separate write.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from replicad.core.effects import (
    State,
)
from replicad.errors import DiskFullError
from replicad.server.node.host import Host

COMMIT_WAIT_S = 1.0  # how long a reader waits for the latest commit size if the disk hangs


class DurableCommit:
    """Tracks the persisted commit size and writes a newer one on demand."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._loop = asyncio.get_running_loop()
        self.size = host.machine.log.commit_size  # the persisted value; also updated by other writes that store it
        self.requested_size = self.size  # from the latest start_write(), which may still be pending
        self._shared_write: asyncio.Future[bool] | None = None  # all waiting readers use the same write

    async def flush(self) -> None:
        """Wait until the current commit size is on disk. Returns early if the disk is full or slow."""
        target_size = self._host.machine.log.commit_size
        if self.size >= target_size or self._host.disk.stalled_s() >= COMMIT_WAIT_S:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(COMMIT_WAIT_S):
                while self.size < target_size:  # a write already in progress may be for an older size
                    if self._shared_write is None or self._shared_write.done():
                        self._shared_write = self.start_write()
                    # Shield the shared write so that one reader's timeout does not cancel it for the others.
                    is_written = await asyncio.shield(self._shared_write)
                    if not is_written:
                        return

    def start_write(self) -> asyncio.Future[bool]:
        """Start writing the current commit size. The future resolves to False if the disk is full."""
        size = self._host.machine.log.commit_size
        self.requested_size = size
        written: asyncio.Future[bool] = self._loop.create_future()

        def on_result(result: object) -> None:
            is_written = not isinstance(result, DiskFullError)
            if is_written:
                self.size = max(self.size, size)
            written.set_result(is_written)

        self._host.disk.write(lambda: self._host.store.set_commit_size(size), on_result)
        return written


class SizeWatch:
    """Wakes callers that are waiting for the log to grow or the state to change."""

    def __init__(self) -> None:
        self._sizes: tuple[int, int, State] | None = None  # the arguments of the latest publish()
        self._changed = asyncio.Event()

    def publish(self, stored_size: int, commit_size: int, state: State) -> None:
        """Wake the waiters if the stored size, commit size or node state has changed."""
        if (stored_size, commit_size, state) != self._sizes:
            self._sizes = (stored_size, commit_size, state)
            self.wake()

    def wake(self) -> None:
        """Make all waiters recheck their conditions."""
        self._changed.set()  # wakes all current waiters even though the event is cleared immediately
        self._changed.clear()

    async def wait_until(self, reached: Callable[[], bool], timeout_s: float) -> bool:
        """Wait up to ``timeout_s`` for ``reached()`` to become true, and return its final value.

        The condition is rechecked whenever the state machine, its state or its log changes.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not reached():
                    await self._changed.wait()
        return reached()
