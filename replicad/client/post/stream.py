"""The state of one stream of posts. See :mod:`replicad.client.post.poster` for an overview.

A frame is a group of messages that travels in one request. A node accepts the stream with a first response, the
greeting.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from math import inf

import grpc.aio

from replicad.client.connection import DuplexStream
from replicad.client.post.frames import PendingFrame


class PostStream:
    """A PostStream call, and the frames on it that have no answer yet."""

    reader: asyncio.Task[None]  # the task that reads its responses

    def __init__(self, address: str, call: DuplexStream, *, is_via_worker: bool) -> None:
        self.address = address
        self.is_via_worker = is_via_worker  # it goes through a worker, and carries the messages of the public API
        self.call = call
        self.in_flight: dict[int, PendingFrame] = {}  # by sequence number, the oldest first
        self.greeted_or_ended = asyncio.Event()  # set by the first response, or by the end of the stream
        self.heard_at = 0.0  # the time of the latest response, by the loop's clock
        # Of the frames that were sent since then and have timed out: when the first was sent. inf if there is none.
        self.unanswered_since = inf
        self.epoch = 0  # the number of the master's term, from its first response; 0 if it is not known
        self.draining = False  # nothing more is sent on it, but it may still have answers
        self.ended = False
        self.largest_expired_bytes = 0  # the size of the largest frame whose timeout ended without an answer

    def silent_s(self) -> float:
        """Return for how long the oldest frame has waited, or 0.0 if none waits.

        Answers to other frames do not count: a replaced master still answers those that need only one node.
        """
        if not self.in_flight:
            return 0.0
        oldest = next(iter(self.in_flight.values()))
        return asyncio.get_running_loop().time() - oldest.sent_at

    def is_silent(self, silence_s: float) -> bool:
        """Return whether a frame has waited for this long, or waits although the node has not accepted the stream."""
        if not self.in_flight:
            return False
        return not self.greeted_or_ended.is_set() or self.silent_s() >= silence_s

    async def half_close(self) -> None:
        """Tell the node that no more frames follow. It can still answer those that it has."""
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # the call has ended
            await self.call.done_writing()
