"""Post and PostStream.

A stream carries many frames at a time. They get their offsets in the order of arrival, and are answered in the order in
which they are done.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import replace
from functools import partial

from grpc import aio

from replicad.config.live import LiveConfig
from replicad.core.effects import State
from replicad.core.settings import BATCH_RECORDS
from replicad.core.worker import Worker
from replicad.core.write_concern import resolve
from replicad.errors import RateLimited, ServiceError, Unavailable
from replicad.log.results import FrameResult
from replicad.node.rate_limit import BURST_S, Rate, Rates
from replicad.node.runtime import Runtime
from replicad.transport.addresses import redirect
from replicad.transport.gate import Context
from replicad.transport.post_counts import PostCounts
from replicad.wire.posts import (
    FrameError,
    PostFrame,
    check_count,
    decode_post_frame,
    encode_post_results,
)
from replicad.wire.public import decode_post
from replicad.wire.v1 import log_pb2 as pb

FRAME_BYTES = 4 << 20  # of payloads in a client's frame, beyond one largest payload
QUEUE_BYTES = 64 << 20  # accepted and not yet on disk; then streams wait. Half a second of a disk with 128 MiB/s
STREAM_FRAMES = 1024  # of one stream that are not yet on disk; then the node stops reading the stream
GATHER_S = 0.01  # longest wait of a batch for unary posts that have begun to arrive: enough for about 20 of them
ACCEPT_ITERATIONS = 2  # of the event loop, from gRPC's acceptance of a call to the start of its handler
MAX_TIMEOUT_S = 3600.0  # longest timeout that a client can ask for


class PostMethods:
    """Handles Post and PostStream."""

    def __init__(self, runtime: Runtime, live: LiveConfig, rate_of: Callable[[str], Rate]) -> None:
        self._runtime, self._live, self._rate_of = runtime, live, rate_of
        self.stopping = False
        self.counts = PostCounts()
        self._rates = Rates()
        self._newest_call: object = None  # the task of the unary post that began last
        self._more_until = 0.0  # until then, its message is expected

    def call_began(self) -> None:
        """Note that the current task is about to read a unary post, so that earlier posts wait for it.

        gRPC accepts one call at a time. If each post became a batch at once, the work on that batch would delay the
        next call, and concurrent posts would never meet in the master's queue.
        """
        self._newest_call = asyncio.current_task()
        self._more_until = asyncio.get_running_loop().time() + GATHER_S

    def submit(self, frame: PostFrame, author: str, results: PostResults) -> int:
        """Check and submit a frame; its result goes to ``results``. Return its ticket, or 0 if it is refused."""
        if self._newest_call is asyncio.current_task():
            self._more_until = 0.0
        try:
            self._check(frame, author)
            concern = self._live.config.write_concern
            wanted = frame.write_concern or concern.default
            # The master keeps the former voters while new ones are partial. A larger number is valid, and is retried.
            voters = self._live.config.voters if wanted.isdigit() else self._runtime.machine.settings.voters
            nodes = resolve(wanted, voters=voters)
            timeout_s = frame.timeout_ms / 1000 or concern.timeout_s
            deadline = asyncio.get_running_loop().time() + min(timeout_s, MAX_TIMEOUT_S)
        except ServiceError as exc:
            self._refuse(results, frame.sequence, exc, messages=len(frame.messages))
            return 0
        put, messages, began = results.expect(frame.sequence), len(frame.messages), time.monotonic()
        label = str(nodes) if wanted.isdigit() else wanted  # a number has many spellings

        def answered(result: FrameResult) -> None:
            self.counts.answered(result, messages=messages, write_concern=label, duration_s=time.monotonic() - began)
            put(result)

        return self._runtime.submit(
            frame.messages,
            author=author,
            nodes=nodes,
            deadline=deadline,
            answered=answered,
            expected_size=frame.expected_size,
            more_until=self._more_until,
        )

    def _refuse(self, results: PostResults, sequence: int, error: ServiceError, *, messages: int) -> None:
        self.counts.by_code[error.code] += messages
        results.refused(sequence, error)

    def check_master(self) -> None:
        """Raise NotMaster or Unavailable unless this node is the master and has opened its epoch."""
        machine, config = self._runtime.machine, self._live.config
        if isinstance(machine, Worker):
            raise redirect(machine, config, f"{config.node} is a worker")
        if self.stopping:
            raise Unavailable(f"{config.node} is stopping", retry_after_s=0.5)
        if machine.state is State.DEPOSED:
            raise Unavailable(f"{config.node} is no longer the master: {machine.detail}", retry_after_s=0.02)
        if machine.state is State.OPENING:
            raise Unavailable(f"the master is opening epoch {machine.epoch}: {machine.detail}", retry_after_s=0.2)

    def _check(self, frame: PostFrame, author: str) -> None:
        self.check_master()
        limits = self._live.config.limits
        check_count(len(frame.messages), BATCH_RECORDS)
        now, messages = asyncio.get_running_loop().time(), frame.messages
        wait_s, limit = self._rates.admit(
            author,
            own=self._rate_of(author),
            total=Rate(limits.total_rate, limits.total_bytes),
            burst_s=BURST_S,
            messages=len(messages),
            size_bytes=messages.size_bytes,
            now=now,
        )
        if wait_s:
            raise RateLimited(f"rate limit reached: {limit}; try again in {wait_s:.3g} s", retry_after_s=wait_s)

    async def post_stream(self, requests: object, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle PostStream."""
        del requests  # context.read() is faster than the iterator
        self.check_master()
        # Tells the client that it was accepted, before it sends: see log.proto.
        yield pb.PostFrameResults(epoch=self._runtime.machine.epoch).SerializeToString()
        payload_bytes = self._live.config.limits.payload_bytes
        decode = partial(decode_post_frame, payload_bytes=payload_bytes, frame_bytes=FRAME_BYTES)
        async with aclosing(self.results_of(context, author, decode)) as results:
            async for ready in results:
                yield encode_post_results(ready)

    async def results_of(
        self, context: Context, author: str, decode: Callable[[bytes], PostFrame]
    ) -> AsyncGenerator[list[FrameResult], None]:
        """Submit the frames of a stream, and yield their results.

        A FrameError of ``decode`` refuses one frame. Its ServiceError is raised once all earlier frames have results.
        """
        results = PostResults(STREAM_FRAMES)
        reader = asyncio.create_task(self._read(context, author, results, decode))
        self._watch_idle(results, reader)
        try:
            while ready := await results.next():
                yield ready
            if results.fault is not None:
                raise results.fault
            await reader
        finally:
            reader.cancel()

    async def _read(
        self, context: Context, author: str, results: PostResults, decode: Callable[[bytes], PostFrame]
    ) -> None:
        try:
            while (data := await context.read()) is not aio.EOF:
                results.heard = True
                await results.wait_until_read()
                try:
                    frame = decode(data)
                except FrameError as exc:
                    self._refuse(results, exc.sequence, exc.error, messages=1)
                    continue
                if results.full:
                    text = f"this stream has {STREAM_FRAMES} unanswered frames, the maximum"
                    error = RateLimited(text, retry_after_s=0.1)
                    self._refuse(results, frame.sequence, error, messages=len(frame.messages))
                    continue
                # The next frame must not overtake this one while its ids are looked up on disk.
                await self._runtime.wait_for_admission(self.submit(frame, author, results), queue_bytes=QUEUE_BYTES)
        except ServiceError as exc:
            results.fault = exc
        finally:
            results.no_more()

    def _watch_idle(self, results: PostResults, reader: asyncio.Task[None]) -> None:
        """Stop reading after an interval of timeouts.idle_stream in which nothing arrived and no frame waited."""

        def check_idle() -> None:
            if not results.heard and not results.busy:
                results.fault = Unavailable("this stream was idle for longer than timeouts.idle_stream; open a new one")
                reader.cancel()
            if not reader.done():
                results.heard = False
                self._watch_idle(results, reader)

        timer = asyncio.get_running_loop().call_later(self._live.config.timeouts.idle_stream_s, check_idle)
        reader.add_done_callback(lambda _: timer.cancel())

    async def post(self, request: bytes, author: str) -> FrameResult:
        """Post the message of a PostRequest. Raises BadRequest or TooLarge."""
        for _ in range(ACCEPT_ITERATIONS):  # let a call begin that gRPC has already accepted
            await asyncio.sleep(0)
        results, payload_bytes = PostResults(1), self._live.config.limits.payload_bytes
        try:
            # The frame is not kept in a variable, so that its payload can be freed while the post waits.
            self.submit(decode_post(request, payload_bytes=payload_bytes, frame_bytes=FRAME_BYTES), author, results)
        except ServiceError as exc:
            self.counts.by_code[exc.code] += 1
            raise
        [result] = await results.next()
        return result


class PostResults:
    """The results of one stream: the runtime adds them, and the stream sends them.

    1. At most ``limit`` frames are unanswered, and about as many results wait for the client to read them.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._ready: list[FrameResult] = []
        self._expected = 0
        self._ended = False
        self._wake = asyncio.Event()
        self._taken = asyncio.Event()
        self.heard = True  # whether anything arrived since the last check
        self.fault: ServiceError | None = None  # why no more frames are read, if the client causes it

    @property
    def full(self) -> bool:
        return self._expected >= self._limit

    @property
    def busy(self) -> bool:
        """Return whether a frame waits for its result, or a result for the client."""
        return bool(self._expected or self._ready)

    async def wait_until_read(self) -> None:
        """Wait while a client that does not read has too many results waiting."""
        while len(self._ready) >= self._limit:
            self._taken.clear()
            await self._taken.wait()

    def expect(self, sequence: int) -> Callable[[FrameResult], None]:
        """Return the callback that takes the frame's result."""
        self._expected += 1

        def answered(result: FrameResult) -> None:
            self._expected -= 1
            self._put(replace(result, sequence=sequence))

        return answered

    def refused(self, sequence: int, error: ServiceError) -> None:
        self._put(FrameResult(sequence, error=error))

    def _put(self, result: FrameResult) -> None:
        self._ready.append(result)
        self._wake.set()

    def no_more(self) -> None:
        """Record that the client sends no more frames."""
        self._ended = True
        self._wake.set()

    async def next(self) -> list[FrameResult]:
        """Return all results that are ready; none if there will be no more."""
        while not self._ready:
            if self._ended and not self._expected:
                return []
            self._wake.clear()
            await self._wake.wait()
        ready, self._ready = self._ready, []
        self._taken.set()
        return ready
