"""The send queue of a replication stream.

The state machine cannot block on the network, so it queues frames here for gRPC to consume.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import Any

from replicad.core.messages import (
    AppendBatch,
    MasterFrame,
    WorkerFrame,
)
from replicad.wire.frames import encode_master_frame


class Outbox:
    """The queue of outgoing frames for one replication stream.

    The queue cannot grow without bound, because the worker's flow control window limits how many frames the master
    sends, and therefore also how many responses the worker queues.
    """

    def __init__(self, encode: Callable[[Any], bytes]) -> None:
        self._encode = encode
        self._frames: deque[bytes] = deque()
        self._wake = asyncio.Event()
        self.reason: str | None = None  # why the outbox was closed; None while it is open
        self.on_hang_up: Callable[[], object] = lambda: None

    def send(self, frame: MasterFrame | WorkerFrame) -> None:
        """Queue the frame, unless the outbox is closed."""
        if self.reason is None:
            self._frames.append(self._encode(frame))
            self._wake.set()

    def hang_up(self, reason: str) -> None:
        """Close the stream after sending the queued frames. If called repeatedly, keep the first call's reason."""
        if self.reason is None:
            self.reason = reason
            self._wake.set()
            self.on_hang_up()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield frames as they are queued, until the outbox is closed and drained."""
        while True:
            while self._frames:
                yield self._frames.popleft()
            if self.reason is not None:
                return
            self._wake.clear()
            await self._wake.wait()


class BatchEncoder:
    """Encodes a batch once for all workers.

    The master sends a new batch to the workers in immediate succession, so caching the last batch is sufficient.
    """

    def __init__(self) -> None:
        self._last: AppendBatch | None = None
        self._encoded = b""

    def __call__(self, frame: MasterFrame) -> bytes:
        if not isinstance(frame, AppendBatch):
            return encode_master_frame(frame)
        last = self._last
        if last is None or last.batch is not frame.batch or last.commit_size != frame.commit_size:
            self._encoded = encode_master_frame(frame)
            self._last = frame
        return self._encoded
