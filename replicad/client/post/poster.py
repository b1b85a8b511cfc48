"""The life cycle of a post, from the method call to its result.

A message is *applied* once the master has appended it to its log.

1. **Validate and encode.** ``AsyncClient.post`` encodes the payload and headers (:mod:`replicad.client.post.messages`)
   and calls :meth:`Poster.add`, which returns a future. ``post_many`` builds complete frames
   (:mod:`replicad.client.post.bulk`) and passes each to :meth:`Poster.submit`.
2. **Batch.** Concurrent posts share a frame if they have the same write concern and timeout. Each combination has a
   separate lane (:mod:`replicad.client.post.batching`), so a frame waiting for three nodes does not delay a frame that
   needs only one.
3. **Send.** A single task, :meth:`Poster._send_loop`, writes frames to one gRPC stream at a time.
   :class:`replicad.client.retry.Route` chooses the address. If the master is unreachable, the stream goes through a
   worker (:mod:`replicad.client.post.via_worker`).
4. **Wait.** Many frames can be in flight, each identified by a sequence number. :meth:`Poster._read` receives the
   results and resolves the callers' futures (:mod:`replicad.client.post.frames`).
5. **Retry.** If the stream breaks or the server rejects a frame with a transient error, the frame is requeued with the
   same IDs, so the log can deduplicate it. Retries stop at the frame's deadline.
6. **Report.** An error reports "not applied" only if no attempt can have been applied; otherwise the outcome is
   unknown. ``frame.fail()`` adjusts each error according to ``frame.maybe_applied``.

A silent stream may mean that the node is hung or partitioned, so :meth:`Poster._watch` looks for a newer master
(:mod:`replicad.client.post.liveness`). Encryption (:mod:`replicad.client.post.encrypted`) happens before step 2.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from math import inf
from random import Random

import grpc.aio

from replicad.client.availability import Availability
from replicad.client.connection import Connections, first_ready, read_response
from replicad.client.post.batching import WINDOW_BYTES, Lane, Lanes
from replicad.client.post.frames import BulkFrame, LaneKey, PendingFrame, timeout_error
from replicad.client.post.liveness import epoch_of, wait_for_newer_master
from replicad.client.post.messages import Content
from replicad.client.post.stream import PostStream
from replicad.client.post.via_worker import ViaWorker
from replicad.client.results import outcomes_of
from replicad.client.retry import Route, expects_master, may_retry, next_delay
from replicad.client.types import Posted, PostResult
from replicad.errors import (
    Applied,
    BadRequest,
    Forbidden,
    InternalError,
    NotMaster,
    PeerError,
    RateLimited,
    ServiceError,
    StorageFull,
    TooLarge,
    Unauthorized,
    Unavailable,
)
from replicad.log.results import FrameResult
from replicad.net.calls import is_cancelled
from replicad.wire import rpcs
from replicad.wire.posts import decode_post_results
from replicad.wire.public import public_request, public_results

#: A master accepts a stream by sending a greeting: a response with its epoch but no results. The client waits this long
#: for the greeting before sending frames anyway.
GREETING_S = 0.25


@dataclass(frozen=True)
class PostTiming:
    """Timing parameters for a :class:`Poster`. Not part of the public API."""

    #: The minimum remaining time needed to resend a rejected frame. With less, the retry would time out and report
    #: OutcomeUnknown for a message that was known not to be in the log.
    min_retry_left_s: float = 0.05
    #: How long to wait for a response before looking for a newer master. Reaching a majority usually takes a few ms.
    silence_s: float = 0.4
    #: A post that waits this long is logged as an outage. A typical failover takes less time.
    unavailable_s: float = 5.0
    #: Returns the retry delay in seconds, given the number of previous retries.
    retry_delay: Callable[[int, Random], float] = next_delay


class Poster:
    """Posts messages to the master. Bound to the event loop that created it."""

    def __init__(
        self, route: Route, connections: Connections, availability: Availability, rng: Random, timing: PostTiming
    ) -> None:
        self._timing = timing
        self._loop = asyncio.get_running_loop()
        self._route = route
        self._connections = connections
        self._availability = availability
        self._rng = rng
        self._via_worker = ViaWorker()
        self._lanes = Lanes(self._loop, self._start_timer_and_wake)
        self._work = asyncio.Event()  # set when a frame may be ready to send
        self._stream: PostStream | None = None  # the current stream, used for new frames
        self._streams: set[PostStream] = set()  # the current stream and any that are still draining
        self._delayed: dict[PendingFrame, asyncio.TimerHandle] = {}  # frames waiting to be retried
        self._reopen_at = 0.0  # earliest event loop time for opening a new stream
        self._last_sequence = 0
        self._last_error: ServiceError | None = None  # why there is no stream
        self._closed = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._send_task = self._start_task(self._send_loop())

    # --- submission -------------------------------------------------------------------------------------------------

    def add(self, key: LaneKey, message_id: str, payload: bytes, headers: bytes) -> asyncio.Future[Posted]:
        """Post one message and return a future for its result. An ID is generated if ``message_id`` is empty."""
        self._check_open()
        return self._lanes.add(key, message_id, payload, headers)

    def submit(self, key: LaneKey, content: Content) -> asyncio.Future[list[PostResult]]:
        """Post a complete frame and return a future for its results."""
        self._check_open()
        waiter: asyncio.Future[list[PostResult]] = self._loop.create_future()
        frame = BulkFrame(key, content, deadline=self._loop.time() + key.timeout_s, waiter=waiter)
        self._start_timer_and_wake(frame)
        self._lanes.queue(frame)
        return waiter

    async def close(self) -> None:
        """Stop posting. Pending posts fail with an error that indicates whether they may have been applied."""
        self._closed = True
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for stream in list(self._streams):
            stream.call.cancel()
        self._fail_all(Unavailable("the client was closed"))

    def _fail_all(self, reason: ServiceError) -> None:
        """Fail each pending post with ``reason``, or with OutcomeUnknown if the post may have been applied."""
        for stream in self._streams:
            for frame in stream.in_flight.values():
                frame.maybe_applied = True
        for frame in self._waiting_frames():
            frame.fail(timeout_error(frame, reason))
        for handle in self._delayed.values():
            handle.cancel()
        self._delayed.clear()

    def _waiting_frames(self) -> list[PendingFrame]:
        """Return all frames that are still awaiting a result."""
        sent = chain.from_iterable(stream.in_flight.values() for stream in self._streams)
        return [*sent, *self._delayed, *self._lanes.pending()]

    def _check_open(self) -> None:
        """Raise an error if the poster has stopped, either explicitly or because its event loop exited."""
        if self._closed:
            # This happens when an application calls asyncio.run() twice, since the poster stops with the first loop. It
            # never called close(), so reporting "closed" would be misleading.
            if asyncio.get_running_loop() is not self._loop:
                raise RuntimeError("this client belongs to another event loop; create one client for each loop")
            raise Unavailable("the client was closed")

    def _start_timer_and_wake(self, frame: PendingFrame) -> None:
        """Schedule a new frame's expiry and wake the sender."""
        frame.timer = self._loop.call_at(frame.deadline, self._expire, frame)
        self._work.set()

    # --- sending ----------------------------------------------------------------------------------------------------

    async def _send_loop(self) -> None:
        """Send frames until the task is canceled."""
        while True:
            await self._work.wait()
            if self._stream is None and self._lanes.is_empty():  # don't open a stream with nothing to send
                self._work.clear()
                continue
            stream = self._stream or await self._open_stream()
            if stream is None:
                continue
            frame = self._lanes.take()
            if frame is None:
                self._work.clear()
            elif self._is_too_late_to_retry(frame):
                self._time_out(frame)
            else:
                await self._send(stream, frame)

    def _is_too_late_to_retry(self, frame: PendingFrame) -> bool:
        """Return whether a rejected frame is too close to its deadline to be retried.

        A last-moment retry would time out, turning a definite rejection into an unknown outcome.
        """
        was_rejected = frame.last_error is not None and not frame.maybe_applied
        return was_rejected and self._left_s(frame) < self._timing.min_retry_left_s

    def _left_s(self, frame: PendingFrame) -> float:
        return frame.deadline - self._loop.time()

    def _waited_s(self, frame: PendingFrame) -> float:
        return frame.key.timeout_s - self._left_s(frame)

    async def _open_stream(self) -> PostStream | None:
        """Open a post stream to the next reachable node, or return None on failure. No frames are sent yet."""
        if any(self._waited_s(frame) >= self._timing.unavailable_s for frame in self._waiting_frames()):
            self._availability.failed(self.delay_reason(), post=True)
        await asyncio.sleep(self._reopen_at - self._loop.time())
        candidates = [self._connections.to(address) for address in self._route.candidates]
        try:
            connection = await first_ready(candidates)
        except Unavailable as error:
            self._last_error = error
            wait_s = self._route.failed()  # this also moves on to the next address
            self._reopen_at = self._loop.time() + wait_s
            return None
        self._route.current = connection.address
        is_via_worker = self._via_worker.is_needed(self._last_error, connection.address, self._loop.time())
        rpc = rpcs.POST_STREAM if is_via_worker else rpcs.POST_FRAMES
        call = connection.duplex(rpc.path)
        stream = PostStream(connection.address, call, is_via_worker=is_via_worker)
        self._streams.add(stream)
        stream.reader = self._start_task(self._read(stream))
        # Wait for the greeting, because grpc.aio loses the reason for a rejected stream if a frame is written before
        # the rejection arrives (https://github.com/grpc/grpc/issues/36066).
        with suppress(TimeoutError):
            async with asyncio.timeout(GREETING_S):
                await stream.greeted_or_ended.wait()
        if stream.ended:
            return None
        self._last_error = None
        self._stream = stream
        for address in self._route.addresses:  # one task per node, so that a hung node cannot delay the others
            if address != stream.address:
                self._start_task(self._watch(stream, address))
        return stream

    async def _watch(self, stream: PostStream, address: str) -> None:
        """Poll the node at ``address`` while the stream is unresponsive, and close the stream if the master changed."""
        known = (stream.address, *self._route.addresses)
        master = await wait_for_newer_master(
            stream, self._connections, address, known=known, silence_s=self._timing.silence_s
        )
        if master is not None:
            text = f"{stream.address} is not responding, and the master is at {master}"
            self._end(stream, NotMaster(text, master_address=master))

    async def _send(self, stream: PostStream, frame: PendingFrame) -> None:
        """Write the frame to the stream under a new sequence number."""
        self._last_sequence += 1
        frame.sequence = self._last_sequence
        # Lanes.queue() sorts retries by this number, so that they are sent in their original order.
        frame.first_sequence = frame.first_sequence or frame.sequence
        frame.tries += 1
        frame.sent_at = self._loop.time()
        written = False
        stream.in_flight[frame.sequence] = frame
        self._lanes.of(frame.key).in_flight_bytes += frame.size_bytes
        try:
            encoded = frame.encode(now=frame.sent_at)
            await stream.call.write(public_request(encoded) if stream.is_via_worker else encoded)
            written = True
        except asyncio.InvalidStateError:  # the RPC had already ended, so the frame was not sent
            if frame.sequence in stream.in_flight:
                self._remove_in_flight(stream, frame)
                self._requeue(frame)
        except (asyncio.CancelledError, grpc.aio.AioRpcError):
            pass  # the RPC ended, or this task was canceled
        if is_cancelled():  # gRPC can swallow the cancellation; see net.calls.next_message()
            raise asyncio.CancelledError
        if not written:
            await asyncio.wait([stream.reader])  # the reader handles the error and requeues the frames

    # --- responses --------------------------------------------------------------------------------------------------

    async def _read(self, stream: PostStream) -> None:
        """Handle the stream's responses until it ends."""
        try:
            while (data := await read_response(stream.call, stream.address)) is not None:
                if not stream.greeted_or_ended.is_set() and not stream.is_via_worker:
                    stream.epoch = epoch_of(data)
                stream.heard_at = self._loop.time()
                stream.silent_since = inf
                stream.greeted_or_ended.set()
                results = public_results(data) if stream.is_via_worker else decode_post_results(data)
                for result in results:
                    self._settle(stream, result)
            error: ServiceError = Unavailable(f"{stream.address} closed the stream")
        except ServiceError as exc:
            error = exc
            # Instead of a greeting, the node reported that it is not (or not yet) the master. It has not read any
            # frames, so requeue them before _end() marks them as possibly applied.
            if expects_master(exc) and not stream.greeted_or_ended.is_set():
                for frame in list(stream.in_flight.values()):
                    self._remove_in_flight(stream, frame)
                    self._requeue(frame)
        except PeerError as exc:
            error = InternalError(f"{stream.address} sent an invalid result: {exc}")
        self._end(stream, error)

    def _settle(self, stream: PostStream, result: FrameResult) -> None:
        """Deliver a frame's results. Messages that failed with a transient error are resent in a new frame."""
        frame = stream.in_flight.get(result.sequence)
        if frame is None:
            return  # already timed out
        if result.error is not None:
            self._remove_in_flight(stream, frame)
            self._handle_rejection(stream, frame, result.error)
            return
        outcomes = outcomes_of(frame.ids, result)
        self._remove_in_flight(stream, frame)
        self._route.succeeded()
        self._availability.succeeded(post=True)
        left_s = self._left_s(frame)
        to_retry = {index: error for index, error in result.errors if may_retry(error, left_s)}
        if not to_retry:
            frame.settle(outcomes)
            return
        final_indexes = [index for index in range(len(outcomes)) if index not in to_retry]
        retry_indexes = sorted(to_retry)
        final_part, retry_part = frame.split(final_indexes, retry_indexes)
        final_part.settle([outcomes[index] for index in final_indexes])
        retry_part.last_error = to_retry[retry_indexes[0]]
        if any(error.applied is not Applied.NO for error in to_retry.values()):
            retry_part.maybe_applied = True
        self._start_timer_and_wake(retry_part)
        self._retry_later(retry_part)

    def _remove_in_flight(self, stream: PostStream, frame: PendingFrame) -> None:
        """Remove a frame from the stream's in-flight frames and subtract its size from the lane's in-flight bytes."""
        del stream.in_flight[frame.sequence]
        lane = self._lanes.of(frame.key)
        if lane.in_flight_bytes >= WINDOW_BYTES:
            self._work.set()  # the lane may send again
        lane.in_flight_bytes -= frame.size_bytes

    def _handle_rejection(self, stream: PostStream, frame: PendingFrame, error: ServiceError) -> None:
        """Handle an error for the whole frame."""
        count = len(frame.ids)
        if isinstance(error, BadRequest | TooLarge) and count > 1:
            # Repeated bisection isolates the invalid message or reaches a size that the server accepts.
            for part in frame.split(range(count // 2), range(count // 2, count)):
                self._start_timer_and_wake(part)
                self._requeue(part)
            return
        if not may_retry(error, self._left_s(frame)):
            frame.fail(error)
            return
        frame.last_error = error
        if error.applied is not Applied.NO:
            frame.maybe_applied = True
        now = self._loop.time()
        match error:
            case NotMaster() | Unavailable():  # another node may accept the frame
                if stream is self._stream:  # stop sending on this stream
                    stream.draining = True
                    self._stream = None
                    self._start_task(stream.half_close())
                    wait_s = self._route.failed(error.master_address, fast_retry=expects_master(error))
                    self._reopen_at = now + wait_s
                self._requeue(frame)
            case RateLimited() | StorageFull():  # later frames would be rejected too, so pause the whole lane
                delay = max(error.retry_after_s or 0.0, self._timing.retry_delay(frame.tries - 1, self._rng))
                if now + delay >= frame.deadline:
                    frame.fail(error)
                    return
                lane = self._lanes.of(frame.key)
                lane.pauses += 1
                self._loop.call_later(delay, self._resume, lane)
                self._requeue(frame)
            case _:
                self._retry_later(frame)

    def _retry_later(self, frame: PendingFrame) -> None:
        """Resend the frame after a delay, without holding up other frames."""
        delay = self._timing.retry_delay(frame.tries - 1, self._rng)
        self._delayed[frame] = self._loop.call_later(delay, self._requeue, frame)

    def _resume(self, lane: Lane) -> None:
        """Lift a server-requested pause."""
        lane.pauses -= 1
        self._work.set()

    def _requeue(self, frame: PendingFrame) -> None:
        self._delayed.pop(frame, None)
        self._lanes.queue(frame)
        self._work.set()

    # --- stream closure and timeouts --------------------------------------------------------------------------------

    def _end(self, stream: PostStream, error: ServiceError) -> None:
        """Close the stream and requeue its in-flight frames so that they are resent on the next stream."""
        if stream.ended:
            return
        stream.ended = True
        self._streams.discard(stream)
        stream.call.cancel()
        self._last_error = error
        if not stream.draining:  # otherwise the route has already advanced
            self._stream = None
            wait_s = self._route.failed(error.master_address, fast_retry=expects_master(error))
            self._reopen_at = max(self._reopen_at, self._loop.time() + wait_s)
        # Before the greeting, these errors concern the client itself, so they affect all frames and nothing was
        # applied. After the greeting, frames that were already sent may or may not have been applied.
        rejected = isinstance(error, Unauthorized | Forbidden | BadRequest) and not stream.greeted_or_ended.is_set()
        stream.greeted_or_ended.set()  # _open_stream() may still be waiting for the greeting
        if isinstance(error, TooLarge) and stream.in_flight:
            # gRPC rejected an oversized frame without identifying it. The largest in-flight frame must be too large,
            # unless the culprit was an even larger one that has since timed out.
            frame = max(stream.in_flight.values(), key=lambda sent: sent.size_bytes)
            if frame.size_bytes > stream.largest_expired_bytes:
                self._remove_in_flight(stream, frame)
                self._handle_rejection(stream, frame, error)
        for frame in list(stream.in_flight.values()):
            self._remove_in_flight(stream, frame)
            frame.last_error = error
            if not rejected:
                frame.maybe_applied = True
            self._requeue(frame)
        if rejected:
            for frame in self._lanes.pending():
                frame.fail(error)

    def _expire(self, frame: PendingFrame) -> None:
        """Fail a frame that has reached its deadline."""
        stream = self._stream_with(frame)
        if stream is not None:
            self._remove_in_flight(stream, frame)
            stream.largest_expired_bytes = max(stream.largest_expired_bytes, frame.size_bytes)
            frame.maybe_applied = True
        self._time_out(frame)
        # uvloop's clock has 1 ms resolution, so treat equal times as no response since the frame was sent.
        if stream is None or stream.heard_at > frame.sent_at:
            return
        # Abandon the stream only after sustained silence. A post with a 1 ms timeout expires even on a healthy stream
        # and must not force all other posts to be resent, but a series of such posts must still fail over from a hung
        # node.
        stream.silent_since = min(stream.silent_since, frame.sent_at)
        if self._loop.time() - stream.silent_since >= self._timing.silence_s:
            silence = Unavailable(f"{stream.address} is not responding")
            self._availability.failed(silence, post=True)
            self._end(stream, silence)

    def _stream_with(self, frame: PendingFrame) -> PostStream | None:
        """Return the stream on which the frame is in flight, if any."""
        for stream in self._streams:
            if frame.sequence in stream.in_flight:
                return stream
        return None

    def _time_out(self, frame: PendingFrame) -> None:
        """Fail a timed-out frame with the most specific known reason."""
        reason = self._reason(frame)
        self._availability.failed(reason, post=True)
        frame.fail(timeout_error(frame, reason))

    def delay_reason(self) -> ServiceError | None:
        """Return the most recent error for the oldest pending post, or None if no attempt has failed."""
        waiting = self._waiting_frames()
        return self._reason(min(waiting, key=lambda frame: frame.deadline)) if waiting else None

    def _reason(self, frame: PendingFrame) -> ServiceError | None:
        """Return why the frame is still pending: its last error, or the reason the master is unreachable."""
        last = frame.last_error or self._last_error
        if isinstance(last, NotMaster) and (obstacle := self._connections.obstacle(last.master_address)):
            return Unavailable(
                f"{last.message}, which is not responding: {obstacle}",
                master=last.master,
                master_address=last.master_address,
            )
        if last is None and (obstacle := self._connections.obstacle(self._route.current)):
            return Unavailable(obstacle)
        return last

    # --- tasks ------------------------------------------------------------------------------------------------------

    def _start_task(self, coroutine: Coroutine[object, object, None]) -> asyncio.Task[None]:
        """Start a task that is monitored for crashes and canceled by :meth:`close`."""
        task = self._loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._task_finished)
        return task

    def _task_finished(self, task: asyncio.Task[None]) -> None:
        """Fail all posts if a task crashed or the send loop exited without :meth:`close`."""
        self._tasks.discard(task)
        cause = None if task.cancelled() else task.exception()
        if cause is None and (self._closed or task is not self._send_task):
            return
        self._closed = True  # no more responses can arrive, so cancel everything
        for other in self._tasks:
            other.cancel()
        for stream in self._streams:
            stream.call.cancel()
        reason: ServiceError
        if cause is None:  # asyncio.run() cancels all tasks on exit, as do some applications at shutdown
            reason = Unavailable("the client's sender task was canceled; create a new client")
        else:
            reason = InternalError(f"bug in the client library: {cause!r}")
            reason.__cause__ = cause
        self._fail_all(reason)
