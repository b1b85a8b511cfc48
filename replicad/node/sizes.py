"""The sizes of the log that readers may see, and waiting for them.

The *stored size* counts the records on this node's disk, and the *commit size* those that are known to be committed.
The state machine learns a new commit size before that number is on disk. Readers must not see it yet: after a restart,
the node would show them fewer records than before. Each append stores the commit size along with its batch, and an
extra write is made if a reader cannot wait for the next append.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from replicad.core.effects import (
    State,
)
from replicad.errors import DiskFullError
from replicad.node.host import Host

COMMIT_WAIT_S = 1.0  # longest wait of a reader for the newest commit size, if the disk hangs


class DurableCommit:
    """Knows the commit size on disk, and writes a newer one on demand."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._loop = asyncio.get_running_loop()
        self.size = host.machine.log.commit_size  # on disk; other writes that store it also update this
        self.requested_size = self.size  # of the latest start_write(), which may not have finished
        self._shared_write: asyncio.Future[bool] | None = None  # all waiting readers use the same write

    async def flush(self) -> None:
        """Return when the machine's commit size is on disk, or earlier if the disk is full or slow."""
        target_size = self._host.machine.log.commit_size
        if self.size >= target_size or self._host.disk.stalled_s() >= COMMIT_WAIT_S:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(COMMIT_WAIT_S):
                while self.size < target_size:  # a write that is already under way may have an older size
                    if self._shared_write is None or self._shared_write.done():
                        self._shared_write = self.start_write()
                    # The shield keeps a reader that gives up from cancelling the wait of the others.
                    is_written = await asyncio.shield(self._shared_write)
                    if not is_written:
                        return

    def start_write(self) -> asyncio.Future[bool]:
        """Start to write the machine's commit size. The result is False if the disk is full."""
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
    """Wakes callers that wait until the log grows or the state changes."""

    def __init__(self) -> None:
        self._sizes: tuple[int, int, State] | None = None  # the arguments of the latest publish()
        self._changed = asyncio.Event()

    def publish(self, stored_size: int, commit_size: int, state: State) -> None:
        """Wake the waiters if any of these values has changed."""
        if (stored_size, commit_size, state) != self._sizes:
            self._sizes = (stored_size, commit_size, state)
            self.wake()

    def wake(self) -> None:
        """Make each waiter test its condition again."""
        self._changed.set()  # all current waiters continue, although the event is cleared again
        self._changed.clear()

    async def wait_until(self, reached: Callable[[], bool], timeout_s: float) -> bool:
        """Wait until ``reached()`` is true, and return whether it was within ``timeout_s``.

        It is called after each change of the machine, its state or its log.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not reached():
                    await self._changed.wait()
        return reached()
