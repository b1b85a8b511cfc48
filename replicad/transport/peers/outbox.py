"""The frames that wait to be sent on a replication stream.

A *frame* is one message between two nodes. The state machine cannot wait for the network, so it puts frames here, and
gRPC takes them out. A worker's *window* is the limit for the bytes that it was sent and has not acknowledged.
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
    """Frames to send on one stream.

    Their number is bounded by the worker's window and the answers to it.
    """

    def __init__(self, encode: Callable[[Any], bytes]) -> None:
        self._encode = encode
        self._frames: deque[bytes] = deque()
        self._wake = asyncio.Event()
        self.reason: str | None = None  # why no more frames are accepted; None while they are
        self.on_hang_up: Callable[[], object] = lambda: None

    def send(self, frame: MasterFrame | WorkerFrame) -> None:
        """Queue the frame, unless the stream is hung up."""
        if self.reason is None:
            self._frames.append(self._encode(frame))
            self._wake.set()

    def hang_up(self, reason: str) -> None:
        """End the stream after the queued frames. The first reason counts."""
        if self.reason is None:
            self.reason = reason
            self._wake.set()
            self.on_hang_up()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield the frames as they come. End when the stream is hung up and all frames are sent."""
        while True:
            while self._frames:
                yield self._frames.popleft()
            if self.reason is not None:
                return
            self._wake.clear()
            await self._wake.wait()


class BatchEncoder:
    """Encode a batch once for all workers that get it.

    The master sends a new batch to one worker right after another, so it is enough to remember the last one.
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
