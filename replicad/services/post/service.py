"""Post and PostStream.

A stream carries many frames at a time. They get their offsets in the order of arrival, and are answered in the order in
which they are done.

Each principal has a share of what posts need: of the processor to decode and answer them, of the master's queue, and
of the posts that may wait for their answer. A frame is decoded only if the first two have room.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, closing
from functools import partial

from grpc import aio

from replicad.config.live import LiveConfig
from replicad.core.admission import Posts
from replicad.core.backlog import PACE_S
from replicad.core.effects import State
from replicad.core.settings import WAITING_FRAMES
from replicad.core.shares import Shares
from replicad.core.worker import Worker
from replicad.core.write_concern import resolve
from replicad.errors import IdConflict, ServiceError, TooLarge, Unavailable
from replicad.log.record import Messages
from replicad.log.results import FrameResult
from replicad.node.rate_limit import BURST_S, Rate, Rates, stored_bytes
from replicad.node.runtime import Runtime
from replicad.services.post.counts import PostCounts
from replicad.services.post.results import PostResults
from replicad.transport.addresses import redirect
from replicad.transport.gate import Context, Gate
from replicad.wire.posts import FrameError, PostFrame, decode_post_frame, encode_post_results
from replicad.wire.public import decode_post
from replicad.wire.v1 import log_pb2 as pb

FRAME_BYTES = 4 << 20  # of payloads in a client's frame, beyond one largest payload
QUEUE_BYTES = 64 << 20  # accepted and not yet committed; then posts wait. Half a second of a disk with 128 MiB/s
STREAM_FRAMES = 1024  # of one stream that are not yet on disk; then the node stops reading the stream
GATHER_S = 0.01  # longest wait of a batch for unary posts that have begun to arrive: enough for about 20 of them
ACCEPT_ITERATIONS = 2  # of the event loop, from gRPC's acceptance of a call to the start of its handler
COMMIT_S = 2.0  # longest wait for a majority for replicad's own records; a master that stops waits for them, too
MAX_TIMEOUT_S = 3600.0  # longest timeout that a client can ask for
WAITING_MESSAGES = 8  # so many messages of a frame count as one more waiting post: each may get an error of its own
SMALL_WEIGHT = 8  # results of so many waiting posts are encoded without a turn, which would cost more
WAITING_BYTES = 16 << 10  # so do these bytes of a unary post, whose request is kept until it is answered

Decode = Callable[..., PostFrame]  # as decode_post_frame()


class PostMethods:
    """Handles Post and PostStream."""

    def __init__(self, runtime: Runtime, live: LiveConfig, gate: Gate) -> None:
        self._runtime, self._live = runtime, live
        self._access, self._turns, self._limit_log = gate.access, gate.turns, gate.limit_log
        self._waiting = Shares()  # posts whose answer is not sent yet
        self._order: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  # of each principal's frames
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

    def _submit(self, frame: PostFrame, author: str, results: PostResults, *, kept_bytes: int = 0) -> int:
        """Check and submit a frame; its result goes to ``results``. Return its ticket, or 0 if it is refused."""
        if self._newest_call is asyncio.current_task():
            self._more_until = 0.0
        messages = len(frame.messages)
        try:
            self.check_master()
            self.charge(author, frame.messages)
            concern = self._live.config.write_concern
            wanted = frame.write_concern or concern.default
            # The master keeps the former voters while new ones are partial. A larger number is valid, and is retried.
            voters = self._live.config.voters if wanted.isdigit() else self._runtime.machine.settings.voters
            nodes = resolve(wanted, voters=voters)
            timeout_s = frame.timeout_ms / 1000 or concern.timeout_s
            deadline = asyncio.get_running_loop().time() + min(timeout_s, MAX_TIMEOUT_S)
        except ServiceError as exc:
            self._refuse(results, frame.sequence, exc, messages=messages)
            return 0
        began, label = time.monotonic(), str(nodes) if wanted.isdigit() else wanted  # a number has many spellings
        expected = results.expect(frame.sequence, 1 + messages // WAITING_MESSAGES + kept_bytes // WAITING_BYTES)

        def answered(result: FrameResult) -> None:
            self.counts.answered(result, messages=messages, write_concern=label, duration_s=time.monotonic() - began)
            results.answered(expected, result)

        expected.ticket = self._runtime.submit(
            frame.messages,
            author=author,
            nodes=nodes,
            deadline=deadline,
            answered=answered,
            expected_size=frame.expected_size,
            more_until=self._more_until,
        )
        return expected.ticket

    def _refuse(self, results: PostResults, sequence: int, error: ServiceError, *, messages: int) -> None:
        self.counts.by_code[error.code] += messages
        if isinstance(error, TooLarge):
            self._limit_log.reached("size", error.message, principal=results.author)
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

    def _admit(self, author: str, results: PostResults, messages: int) -> None:
        """Raise RateLimited if a frame with so many messages is refused, whatever they are."""
        if results.full:
            text = f"this stream has {STREAM_FRAMES} unanswered frames, the maximum"
        elif not self._waiting.has_room(author, WAITING_FRAMES):
            text = f"too many posts of {author} wait for their write concern, or to be read; try again later"
        else:
            self._check_rate(author, messages, 0, take=False)
            return
        raise self._limit_log.refusal("waiting_posts", text, principal=author, retry_after_s=0.1)

    def charge(self, author: str, messages: Messages) -> None:
        """Count messages that a caller makes the nodes store against the rate limits. Raises RateLimited."""
        self._check_rate(author, len(messages), stored_bytes(messages, author), take=True)

    def _check_rate(self, author: str, messages: int, size_bytes: int, *, take: bool) -> None:
        limits = self._live.config.limits
        wait_s, limit = self._rates.admit(
            author,
            own=self._access.rate_of(author),
            total=Rate(limits.total_rate, limits.total_bytes),
            burst_s=BURST_S,
            messages=messages,
            size_bytes=size_bytes,
            now=asyncio.get_running_loop().time(),
            writers=self._access.writers,
            take=take,
        )
        if wait_s:
            text = f"rate limit reached: {limit}; try again in {wait_s:.3g} s"
            raise self._limit_log.refusal("rate", text, principal=author, retry_after_s=wait_s)

    async def _wait_for_room(self, author: str) -> None:
        """Return when a frame of this principal may be decoded and submitted."""
        async with self._order[author]:
            began = time.monotonic()
            await self._runtime.wait_for_posts(lambda posts: posts.backlog.has_room(author, QUEUE_BYTES))
            if time.monotonic() - began >= PACE_S:
                text = f"posts of {author} wait: it sends faster than a majority stores"
                self._limit_log.reached("backlog", text, principal=author)
            await self._turns.of(author).wait()

    def _results(self, author: str) -> PostResults:
        return PostResults(author, STREAM_FRAMES, waiting=self._waiting, withdraw=self._runtime.withdraw)

    async def post_stream(self, requests: object, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle PostStream."""
        del requests  # context.read() is faster than the iterator
        self.check_master()
        # Tells the client that it was accepted, before it sends: see log.proto.
        yield pb.PostFrameResults(epoch=self._runtime.machine.epoch).SerializeToString()
        responses = self.responses(context, author, decode_post_frame, lambda ready: [encode_post_results(ready)])
        async with aclosing(responses):
            async for response in responses:
                yield response

    async def responses(
        self, context: Context, author: str, decode: Decode, encode: Callable[[list[FrameResult]], list[bytes]]
    ) -> AsyncGenerator[bytes, None]:
        """Submit the frames of a stream, and yield their encoded results.

        A FrameError of ``decode`` refuses one frame. Its ServiceError is raised once all earlier frames have results.
        """
        results, turn = self._results(author), self._turns.of(author)
        reader = asyncio.create_task(self._read(context, results, decode))
        self._watch_idle(results, reader)
        try:
            while ready := await results.next():
                if results.sending <= SMALL_WEIGHT:
                    encoded = encode(ready)
                else:
                    await turn.wait()
                    with turn:
                        encoded = encode(ready)
                for response in encoded:
                    yield response
            if results.fault is not None:
                raise results.fault
            await reader
        finally:
            reader.cancel()
            results.close()

    async def _read(self, context: Context, results: PostResults, decode: Decode) -> None:
        author = results.author
        try:
            while (data := await context.read()) is not aio.EOF:
                results.heard = True
                await results.wait_until_read()
                await self._wait_for_room(author)
                with self._turns.of(author):
                    ticket = self._take(data, results, decode)
                del data  # the next frame may come much later
                # The next frame must not overtake this one while its ids are looked up on disk.
                await self._runtime.wait_for_posts(partial(_is_admitted, ticket))
        except ServiceError as exc:
            results.fault = exc
        finally:
            results.no_more()

    def _take(self, data: bytes, results: PostResults, decode: Decode) -> int:
        """Decode and submit a frame of a stream. Return its ticket, or 0 if it is refused."""
        payload_bytes, admit = self._live.config.limits.payload_bytes, partial(self._admit, results.author, results)
        try:
            frame = decode(data, payload_bytes=payload_bytes, frame_bytes=FRAME_BYTES, admit=admit)
        except FrameError as exc:
            self._refuse(results, exc.sequence, exc.error, messages=exc.messages)
            return 0
        return self._submit(frame, results.author, results)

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
        """Post the message of a PostRequest, and return its result."""
        for _ in range(ACCEPT_ITERATIONS):  # let a call begin that gRPC has already accepted
            await asyncio.sleep(0)
        await self._wait_for_room(author)
        with closing(self._results(author)) as results:
            with self._turns.of(author):
                try:
                    self._admit(author, results, 1)
                    payload_bytes = self._live.config.limits.payload_bytes
                    frame = decode_post(request, payload_bytes=payload_bytes, frame_bytes=FRAME_BYTES)
                except ServiceError as exc:
                    self._refuse(results, 0, exc, messages=1)
                else:
                    self._submit(frame, author, results, kept_bytes=len(request))
                    del frame  # free the payload while the post waits
            [result] = await results.next()
        return result


async def append_committed(runtime: Runtime, messages: Messages, author: str) -> None:
    """Append replicad's own records on the master, and return when a majority has them. Raises ServiceError.

    IdConflict is raised only if all other messages are committed.
    """
    answer = asyncio.Queue[FrameResult]()
    runtime.submit(
        messages,
        author=author,
        nodes=runtime.machine.settings.commit_quorum,
        deadline=asyncio.get_running_loop().time() + COMMIT_S,
        answered=answer.put_nowait,
    )
    result = await answer.get()
    if errors := [result.error] if result.error else [error for _, error in result.errors]:
        raise min(errors, key=lambda error: isinstance(error, IdConflict))


def _is_admitted(ticket: int, posts: Posts) -> bool:
    return not posts.ids.is_held(ticket)
