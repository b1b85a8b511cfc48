"""The state of one post stream. See :mod:`replicad.client.post.poster` for an overview."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from math import inf

import grpc.aio

from replicad.client.connection import DuplexStream
from replicad.client.post.frames import PendingFrame


class PostStream:
    """A PostStream RPC and its in-flight frames."""

    reader: asyncio.Task[None]  # the task that reads its responses

    def __init__(self, address: str, call: DuplexStream, *, is_via_worker: bool) -> None:
        self.address = address
        self.is_via_worker = is_via_worker  # forwarded by a worker, using the public API's encoding
        self.call = call
        self.in_flight: dict[int, PendingFrame] = {}  # by sequence number, oldest first
        self.greeted_or_ended = asyncio.Event()  # set on the first response or when the stream ends
        self.heard_at = 0.0  # event loop time of the latest response
        # The send time of the earliest frame that was sent after that response and timed out; inf if there is none.
        self.silent_since = inf
        self.epoch = 0  # the master's epoch, from its first response; 0 if unknown
        self.draining = False  # closed for sending, but responses may still arrive
        self.ended = False
        self.largest_expired_bytes = 0  # size of the largest frame that timed out without a response

    def silent_s(self) -> float:
        """Return how long the oldest in-flight frame has been waiting, or 0.0 if there is none.

        Responses to newer frames do not reset this time, because even a master that has been replaced still
        acknowledges frames with write concern 1.
        """
        if not self.in_flight:
            return 0.0
        oldest = next(iter(self.in_flight.values()))
        return asyncio.get_running_loop().time() - oldest.sent_at

    def is_silent(self, silence_s: float) -> bool:
        """Return whether the stream appears unresponsive.

        This is the case if a frame has been waiting for ``silence_s``, or if frames have been sent and the node has not
        yet accepted the stream.
        """
        if not self.in_flight:
            return False
        return not self.greeted_or_ended.is_set() or self.silent_s() >= silence_s

    async def half_close(self) -> None:
        """Signal that no more frames will be sent. The node can still respond to frames that it has received."""
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # the RPC has already ended
            await self.call.done_writing()
