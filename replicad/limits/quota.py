"""Limit the memory used by records that have been read but not yet sent.

Each principal has a separate quota, so a client that stops reading its responses blocks only that principal's requests.
Each request holds a :class:`Share` of the quota. It reserves an estimate before reading, adjusts the reservation once
the actual size is known, and releases it after sending.
"""

from __future__ import annotations

import asyncio
from weakref import WeakValueDictionary


class Memory:
    """The total memory held by one principal's requests."""

    def __init__(self) -> None:
        self.held_bytes = 0
        self.lock = asyncio.Lock()  # serves waiting requests in FIFO order
        self.changed = asyncio.Event()  # wakes the first waiter, which holds the lock


class Quota:
    """Limits the total memory used by each principal's requests to ``limit_bytes``.

    If a single request needs more than the limit, it is allowed to proceed once the principal has no other memory
    reserved. Each principal has its own FIFO queue of waiting requests, so principals never block each other.
    """

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        # An entry is removed when the last share that refers to it is freed.
        self._principals = WeakValueDictionary[str, Memory]()

    def share(self, name: str) -> Share:
        """Create an empty memory reservation for a principal's request. The caller must close it after the request."""
        return Share(name, self._principals.setdefault(name, Memory()), self._limit_bytes)


class Share:
    """The memory held by one request."""

    def __init__(self, principal: str, memory: Memory, limit_bytes: int) -> None:
        self.principal = principal
        self._memory = memory
        self._limit_bytes = limit_bytes
        self.held_bytes = 0
        self._closed = False

    async def acquire(self, size_bytes: int) -> None:
        """Reserve ``size_bytes``, waiting if necessary. Raises CancelledError if the share is closed."""
        memory = self._memory
        async with memory.lock:
            # Grant any size when nothing is held; otherwise a request larger than the limit would wait forever.
            while memory.held_bytes and memory.held_bytes + size_bytes > self._limit_bytes and not self._closed:
                memory.changed.clear()
                await memory.changed.wait()
            if self._closed:
                raise asyncio.CancelledError
            self.adjust(size_bytes)

    def adjust(self, change_bytes: int) -> None:
        """Grow or shrink the reservation without waiting, to account for memory that is already in use."""
        if not self._closed:
            self.held_bytes += change_bytes
            self._memory.held_bytes += change_bytes
            self._memory.changed.set()

    def release(self, size_bytes: int) -> None:
        """Release part of the reservation."""
        self.adjust(-size_bytes)

    def release_all(self) -> None:
        """Release the whole reservation. The request may acquire more later."""
        self.release(self.held_bytes)

    def close(self) -> None:
        """Release all memory reserved by this request."""
        self.release_all()
        self._closed = True
