"""Bound the memory for records that were read but not yet sent.

Each principal (a caller with a name) has its own quota, so a client that does not read its responses only blocks calls
of its own principal. Each call has a :class:`Share` of that quota. It takes an estimate before it reads, corrects it
when it knows the real size, and gives the bytes back when they are sent.
"""

from __future__ import annotations

import asyncio
from weakref import WeakValueDictionary


class Memory:
    """The memory that all calls of one principal hold."""

    def __init__(self) -> None:
        self.held_bytes = 0
        self.lock = asyncio.Lock()  # serves waiting calls in order
        self.changed = asyncio.Event()  # wakes the first waiting call, which holds the lock


class Quota:
    """Limits the memory of each principal's calls to ``limit_bytes``, unless a single call needs more.

    Waiting calls are served in order, and never wait for another principal.
    """

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        # An entry disappears with the last share that refers to it.
        self._principals = WeakValueDictionary[str, Memory]()

    def share(self, name: str) -> Share:
        """Return the share of a new call of the principal ``name``. Close it when the call ends."""
        return Share(name, self._principals.setdefault(name, Memory()), self._limit_bytes)


class Share:
    """The memory that one call holds."""

    def __init__(self, principal: str, memory: Memory, limit_bytes: int) -> None:
        self.principal = principal
        self._memory = memory
        self._limit_bytes = limit_bytes
        self.held_bytes = 0
        self._closed = False

    async def take(self, size_bytes: int) -> None:
        """Wait for ``size_bytes`` of the quota. Raises CancelledError if the call has ended."""
        memory = self._memory
        async with memory.lock:
            # If nothing is held, any size is granted. A call that needs more than the limit would wait forever.
            while memory.held_bytes and memory.held_bytes + size_bytes > self._limit_bytes and not self._closed:
                memory.changed.clear()
                await memory.changed.wait()
            if self._closed:
                raise asyncio.CancelledError
            # A negative size takes the bytes.
            self.give(-size_bytes)

    def give(self, size_bytes: int) -> None:
        """Return ``size_bytes`` to the quota; a negative number takes more without waiting."""
        if not self._closed:
            self.held_bytes -= size_bytes
            self._memory.held_bytes -= size_bytes
            self._memory.changed.set()

    def close(self) -> None:
        """Return all that the share holds."""
        self.give(self.held_bytes)
        self._closed = True
