"""Serve one client's stream of posts.

A stream can have many frames in flight. A single task reads and submits them, so offsets are assigned in arrival order.
The RPC's own task sends the results in completion order.

Decoding and encoding consume CPU, so they run in the principal's time slice (:mod:`replicad.limits.fair_scheduling`).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import Protocol

from replicad.errors import (
    ServiceError,
    Unavailable,
)
from replicad.log.results import FrameResult
from replicad.server.services.context import NodeContext
from replicad.server.services.post.intake import Intake
from replicad.server.transport.call import Call
from replicad.wire.posts import Admit, FrameError, PostFrame

SMALL_WEIGHT = 8  # results up to this weight are encoded without a time slice, as acquiring one would cost more


class DecodeFrame(Protocol):
    """Decodes a request. A FrameError rejects only this frame, whereas a ServiceError closes the stream."""

    def __call__(self, request: bytes, /, *, payload_bytes: int, frame_bytes: int, admit: Admit) -> PostFrame: ...


#: Encodes results as response messages.
EncodeResults = Callable[[list[FrameResult]], list[bytes]]


class PostStream:
    """Serves a post stream in either the public or the internal encoding."""

    def __init__(
        self, call: Call, node: NodeContext, intake: Intake, *, decode: DecodeFrame, encode: EncodeResults
    ) -> None:
        self._call = call
        self._node = node
        self._intake = intake
        self._decode = decode
        self._encode = encode
        self._results = intake.new_results(call.principal.name)
        self._time_slice = node.runtime.cpu_scheduler.of(call.principal.name)
        self._fault: ServiceError | None = None  # why reading stopped
        self._has_heard = True  # whether a frame has arrived since the last idle check
        self._idle_timer: asyncio.TimerHandle | None = None

    async def responses(self) -> AsyncGenerator[bytes, None]:
        """Yield the encoded results. If the stream fails, yield the results of all earlier frames before raising."""
        reader = asyncio.create_task(self._read_frames())
        self._check_idle_later(reader)
        self._call.give_way = partial(self._give_way, reader)
        try:
            while results := await self._results.take():
                if self._results.sending_weight <= SMALL_WEIGHT:
                    responses = self._encode(results)
                else:
                    await self._time_slice.wait()
                    with self._time_slice:
                        responses = self._encode(results)
                for response in responses:
                    yield response
            if self._fault is not None:
                raise self._fault
            await reader  # propagate any unexpected error
        finally:
            reader.cancel()
            self._call.give_way = None
            if self._idle_timer is not None:
                self._idle_timer.cancel()
            self._results.close()

    async def _read_frames(self) -> None:
        """Read and submit frames until the client closes the stream.

        No frames are read while this task waits to submit one, which applies backpressure to the client.
        """
        try:
            while (request := await self._call.read()) is not None:
                self._has_heard = True
                await self._intake.wait_for_room(self._results)
                with self._time_slice:
                    ticket = self._submit(request)
                del request  # free the memory: the next frame may come much later
                if ticket is not None:
                    await self._wait_for_offsets(ticket)
                self._call.release_request()
                await self._results.wait_until_read()  # before reading, so that no frame waits for a stalled client
        except ServiceError as error:
            self._fault = error
        finally:
            self._results.no_more_frames()

    def _submit(self, request: bytes) -> int | None:
        """Decode and submit a frame. Return its ticket, or None if it was rejected."""
        try:
            frame = self._decode(
                request,
                payload_bytes=self._node.config.limits.payload_bytes,
                frame_bytes=self._node.tuning.frame_bytes,
                admit=partial(self._intake.admit, self._results),
            )
        except FrameError as rejection:
            self._intake.reject(
                self._results, rejection.error, sequence=rejection.sequence, message_count=rejection.messages
            )
            return None
        return self._intake.submit(self._call, frame, self._results)

    async def _wait_for_offsets(self, ticket: int) -> None:
        """Wait while the master looks up the frame's IDs on disk, so that the next frame cannot overtake it."""
        await self._node.runtime.wait_for_posts(lambda posts: not posts.ids.is_held(ticket))

    def _give_way(self, reader: asyncio.Task[None]) -> None:
        """Close the stream if it is idle at the moment, so that another client can have its connection slot."""
        if self._call.is_quiet and not (self._results.is_busy or reader.done()):
            self._fault = Unavailable("this stream was idle while limits.connections was reached; open a new one")
            reader.cancel()

    def _check_idle_later(self, reader: asyncio.Task[None]) -> None:
        interval_s = self._node.config.timeouts.idle_stream_s
        self._idle_timer = asyncio.get_running_loop().call_later(interval_s, self._check_idle, reader)

    def _check_idle(self, reader: asyncio.Task[None]) -> None:
        """Close the stream as idle if nothing has arrived since the last check and no frames are outstanding."""
        if reader.done():
            return
        if not self._has_heard and not self._results.is_busy:
            self._fault = Unavailable("this stream was idle for longer than timeouts.idle_stream; open a new one")
            reader.cancel()
        self._has_heard = False
        self._check_idle_later(reader)
