"""How a post is sent, from the call to its result.

Messages travel in groups, called frames. A message is "applied" if the master has put it into its log.

1. **Check and encode.** ``AsyncClient.post`` encodes payload and headers (:mod:`replicad.client.post.messages`) and
   calls :meth:`Poster.add`, which returns a future. ``post_many`` cuts its messages into whole frames
   (:mod:`replicad.client.post.bulk`) and calls :meth:`Poster.submit` for each.
2. **Collect.** Messages of concurrent calls share a frame if they have the same write concern and timeout. Each such
   pair has a lane of its own (:mod:`replicad.client.post.batching`), so a frame that waits for three nodes does not
   delay one that waits for one.
3. **Send.** One task, :meth:`Poster._send_loop`, takes the next frame and writes it to a gRPC stream to the master.
   There is one stream at a time. :class:`replicad.client.retry.Route` chooses the address. If the master
   takes no connection, the stream goes through a worker (:mod:`replicad.client.post.via_worker`).
4. **Wait.** Many frames are in flight on the stream, each known by its sequence number. :meth:`Poster._read` reads the
   results and settles the futures of the callers (:mod:`replicad.client.post.frames`).
5. **Retry.** If the stream breaks, or the server refuses a frame for a temporary reason, the frame is queued again
   with the same ids, so the log recognizes duplicates. The retries end at the frame's deadline.
6. **Report.** An error shows whether the message is in the log. It is "not applied" only if no attempt can have been
   applied; otherwise its outcome is unknown. ``frame.fail()`` corrects each error by ``frame.maybe_applied``.

A stream that stays silent may belong to a node that hangs or is cut off. :meth:`Poster._watch` then looks for a newer
master (:mod:`replicad.client.post.liveness`). With encryption, :mod:`replicad.client.post.encrypted` comes before step
2.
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

#: A master accepts a stream with a greeting: a response without results, but with its epoch (the number of its term,
#: which is higher for a newer master). After this time the client sends frames without waiting for the greeting.
GREETING_S = 0.25


@dataclass(frozen=True)
class PostTiming:
    """The periods of a :class:`Poster`. These are no options of the public API."""

    #: A refused frame is not sent again with less time left. The timeout would end before the next answer, and a
    #: message that is known not to be in the log would get the error OutcomeUnknown.
    min_retry_left_s: float = 0.05
    #: After this time without an answer, the client looks for a newer master. A majority usually needs a few ms.
    silence_s: float = 0.4
    #: A post that waits this long is logged as an outage. It is longer than a usual failover.
    unavailable_s: float = 5.0
    #: Returns the seconds to wait before a retry, given the number of earlier retries.
    retry_delay: Callable[[int, Random], float] = next_delay


class Poster:
    """Posts messages to the master. It belongs to the event loop in which it is created."""

    def __init__(
        self, route: Route, connections: Connections, availability: Availability, rng: Random, timing: PostTiming
    ) -> None:
        self._timing = timing
        self._loop = asyncio.get_running_loop()
        self._route = route
        self._connections = connections
        self._availability = availability
        self._rng = rng
        self._detour = ViaWorker()
        self._lanes = Lanes(self._loop, self._start_timer_and_wake)
        self._work = asyncio.Event()  # set when a frame may be ready to go
        self._stream: PostStream | None = None  # for new frames
        self._streams: set[PostStream] = set()  # that one, and older ones that may still have answers
        self._delayed: dict[PendingFrame, asyncio.TimerHandle] = {}  # frames that wait for their next attempt
        self._reopen_at = 0.0  # the earliest time for a new stream, by the loop's clock
        self._last_sequence = 0
        self._last_error: ServiceError | None = None  # why there is no stream
        self._closed = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._send_task = self._start_task(self._send_loop())

    # --- taking messages --------------------------------------------------------------------------------------------

    def add(self, key: LaneKey, message_id: str, payload: bytes, headers: bytes) -> asyncio.Future[Posted]:
        """Post one message and return the future of its result. A ``message_id`` of "" creates one."""
        self._check_open()
        return self._lanes.add(key, message_id, payload, headers)

    def submit(self, key: LaneKey, content: Content) -> asyncio.Future[list[PostResult]]:
        """Post a whole frame and return the future of its results."""
        self._check_open()
        waiter: asyncio.Future[list[PostResult]] = self._loop.create_future()
        frame = BulkFrame(key, content, deadline=self._loop.time() + key.timeout_s, waiter=waiter)
        self._start_timer_and_wake(frame)
        self._lanes.queue(frame)
        return waiter

    async def close(self) -> None:
        """Stop. Waiting callers get an error that shows whether the message may have been applied."""
        self._closed = True
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for stream in list(self._streams):
            stream.call.cancel()
        self._fail_all(Unavailable("the client was closed"))

    def _fail_all(self, reason: ServiceError) -> None:
        """Give all callers an error: OutcomeUnknown if the message may have been applied, otherwise ``reason``."""
        for stream in self._streams:
            for frame in stream.in_flight.values():
                frame.maybe_applied = True
        for frame in self._waiting_frames():
            frame.fail(timeout_error(frame, reason))
        for handle in self._delayed.values():
            handle.cancel()
        self._delayed.clear()

    def _waiting_frames(self) -> list[PendingFrame]:
        """Return all frames without a result."""
        sent = chain.from_iterable(stream.in_flight.values() for stream in self._streams)
        return [*sent, *self._delayed, *self._lanes.pending()]

    def _check_open(self) -> None:
        """Raise an error if the poster has stopped, which it also does when its event loop ends."""
        if self._closed:
            # A program that calls asyncio.run() twice gets here, because the end of the first loop has stopped the
            # poster. It never called close(), so "closed" would mislead it.
            if asyncio.get_running_loop() is not self._loop:
                raise RuntimeError("this client belongs to another event loop; create one client for each loop")
            raise Unavailable("the client was closed")

    def _start_timer_and_wake(self, frame: PendingFrame) -> None:
        """Make a new frame expire at its deadline, and wake the sender."""
        frame.timer = self._loop.call_at(frame.deadline, self._expire, frame)
        self._work.set()

    # --- sending ----------------------------------------------------------------------------------------------------

    async def _send_loop(self) -> None:
        """Send frames until the task is cancelled."""
        while True:
            await self._work.wait()
            if self._stream is None and self._lanes.is_empty():  # open no stream without need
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
        """Return whether another attempt would only turn a clear refusal into an unknown outcome."""
        was_refused = frame.last_error is not None and not frame.maybe_applied
        return was_refused and self._left_s(frame) < self._timing.min_retry_left_s

    def _left_s(self, frame: PendingFrame) -> float:
        return frame.deadline - self._loop.time()

    def _waited_s(self, frame: PendingFrame) -> float:
        return frame.key.timeout_s - self._left_s(frame)

    async def _open_stream(self) -> PostStream | None:
        """Open a stream to the route's address, or return None. No frame is sent meanwhile, so none can be applied."""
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
        is_via_worker = self._detour.is_needed(self._last_error, connection.address, self._loop.time())
        rpc = rpcs.POST_STREAM if is_via_worker else rpcs.POST_FRAMES
        call = connection.duplex(rpc.path)
        stream = PostStream(connection.address, call, is_via_worker=is_via_worker)
        self._streams.add(stream)
        stream.reader = self._start_task(self._read(stream))
        # If a frame is written before a refusal of the stream arrives, grpc.aio loses the reason of the refusal
        # (https://github.com/grpc/grpc/issues/36066).
        with suppress(TimeoutError):
            async with asyncio.timeout(GREETING_S):
                await stream.greeted_or_ended.wait()
        if stream.ended:
            return None
        self._last_error = None
        self._stream = stream
        for address in self._route.addresses:  # a task for each: a node that hangs must not delay the others
            if address != stream.address:
                self._start_task(self._watch(stream, address))
        return stream

    async def _watch(self, stream: PostStream, address: str) -> None:
        """End the stream if it is silent and the node at ``address`` is a newer master, or names one."""
        known = (stream.address, *self._route.addresses)
        master = await wait_for_newer_master(
            stream, self._connections, address, known=known, silence_s=self._timing.silence_s
        )
        if master is not None:
            text = f"{stream.address} does not answer, and the master is at {master}"
            self._end(stream, NotMaster(text, master_address=master))

    async def _send(self, stream: PostStream, frame: PendingFrame) -> None:
        """Write one attempt of the frame to the stream, under a new sequence number."""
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
        except asyncio.InvalidStateError:  # the call had ended before, so the frame was not sent
            if frame.sequence in stream.in_flight:
                self._remove_in_flight(stream, frame)
                self._queue_again(frame)
        except (asyncio.CancelledError, grpc.aio.AioRpcError):
            pass  # the call has ended, or this task is cancelled
        if is_cancelled():  # gRPC can hide it, see net.calls.next_message()
            raise asyncio.CancelledError
        if not written:
            await asyncio.wait([stream.reader])  # it handles the error and the frames

    # --- answers ----------------------------------------------------------------------------------------------------

    async def _read(self, stream: PostStream) -> None:
        """Handle the stream's responses until it ends."""
        try:
            while (data := await read_response(stream.call, stream.address)) is not None:
                if not stream.greeted_or_ended.is_set() and not stream.is_via_worker:
                    stream.epoch = epoch_of(data)
                stream.heard_at = self._loop.time()
                stream.unanswered_since = inf
                stream.greeted_or_ended.set()
                results = public_results(data) if stream.is_via_worker else decode_post_results(data)
                for result in results:
                    self._settle(stream, result)
            error: ServiceError = Unavailable(f"{stream.address} ended the stream")
        except ServiceError as exc:
            error = exc
            # Instead of a greeting, the node has answered that it is not the master, or not yet. It has read no frame,
            # so take the frames back before _end() marks them as maybe applied.
            if expects_master(exc) and not stream.greeted_or_ended.is_set():
                for frame in list(stream.in_flight.values()):
                    self._remove_in_flight(stream, frame)
                    self._queue_again(frame)
        except PeerError as exc:
            error = InternalError(f"{stream.address} sent an invalid result: {exc}")
        self._end(stream, error)

    def _settle(self, stream: PostStream, result: FrameResult) -> None:
        """Give the callers of a frame their results. Messages with a temporary error are sent again as a new frame."""
        frame = stream.in_flight.get(result.sequence)
        if frame is None:
            return  # its timeout has ended
        if result.error is not None:
            self._remove_in_flight(stream, frame)
            self._handle_refusal(stream, frame, result.error)
            return
        outcomes = outcomes_of(frame.ids, result)
        self._remove_in_flight(stream, frame)
        self._route.succeeded()
        self._availability.answered(post=True)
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
        """Remove the frame from those in flight."""
        del stream.in_flight[frame.sequence]
        lane = self._lanes.of(frame.key)
        if lane.in_flight_bytes >= WINDOW_BYTES:
            self._work.set()  # the lane may send again
        lane.in_flight_bytes -= frame.size_bytes

    def _handle_refusal(self, stream: PostStream, frame: PendingFrame, error: ServiceError) -> None:
        """Handle an error for the whole frame."""
        count = len(frame.ids)
        if isinstance(error, BadRequest | TooLarge) and count > 1:
            # Halving it again and again finds the message that is wrong, or a size that the server accepts.
            for part in frame.split(range(count // 2), range(count // 2, count)):
                self._start_timer_and_wake(part)
                self._queue_again(part)
            return
        if not may_retry(error, self._left_s(frame)):
            frame.fail(error)
            return
        frame.last_error = error
        if error.applied is not Applied.NO:
            frame.maybe_applied = True
        now = self._loop.time()
        match error:
            case NotMaster() | Unavailable():  # another node may take the frame
                if stream is self._stream:  # send nothing more on it
                    stream.draining = True
                    self._stream = None
                    self._start_task(stream.half_close())
                    wait_s = self._route.failed(error.master_address, fast_retry=expects_master(error))
                    self._reopen_at = now + wait_s
                self._queue_again(frame)
            case RateLimited() | StorageFull():  # the next frames would be refused, too, so the whole lane pauses
                delay = max(error.retry_after_s or 0.0, self._timing.retry_delay(frame.tries - 1, self._rng))
                if now + delay >= frame.deadline:
                    frame.fail(error)
                    return
                lane = self._lanes.of(frame.key)
                lane.pauses += 1
                self._loop.call_later(delay, self._resume, lane)
                self._queue_again(frame)
            case _:
                self._retry_later(frame)

    def _retry_later(self, frame: PendingFrame) -> None:
        """Send the frame again after a delay. Other frames are sent meanwhile."""
        delay = self._timing.retry_delay(frame.tries - 1, self._rng)
        self._delayed[frame] = self._loop.call_later(delay, self._queue_again, frame)

    def _resume(self, lane: Lane) -> None:
        """End a pause that the server asked for."""
        lane.pauses -= 1
        self._work.set()

    def _queue_again(self, frame: PendingFrame) -> None:
        self._delayed.pop(frame, None)
        self._lanes.queue(frame)
        self._work.set()

    # --- end of a stream, timeouts ------------------------------------------------------------------------------------

    def _end(self, stream: PostStream, error: ServiceError) -> None:
        """End the stream, and retry its frames on the next one."""
        if stream.ended:
            return
        stream.ended = True
        self._streams.discard(stream)
        stream.call.cancel()
        self._last_error = error
        if not stream.draining:  # otherwise the route has moved on already
            self._stream = None
            wait_s = self._route.failed(error.master_address, fast_retry=expects_master(error))
            self._reopen_at = max(self._reopen_at, self._loop.time() + wait_s)
        # Before the server accepts a stream, such an error is about the client, so it holds for all frames, and none
        # was applied. Later it does not show whether the frames sent before were applied.
        refused = isinstance(error, Unauthorized | Forbidden | BadRequest) and not stream.greeted_or_ended.is_set()
        stream.greeted_or_ended.set()  # _open_stream() may still wait for the greeting
        if isinstance(error, TooLarge) and stream.in_flight:
            # gRPC has refused a frame for its size, without saying which. The largest one is surely too large, unless
            # the cause was a still larger one that has timed out since.
            frame = max(stream.in_flight.values(), key=lambda sent: sent.size_bytes)
            if frame.size_bytes > stream.largest_expired_bytes:
                self._remove_in_flight(stream, frame)
                self._handle_refusal(stream, frame, error)
        for frame in list(stream.in_flight.values()):
            self._remove_in_flight(stream, frame)
            frame.last_error = error
            if not refused:
                frame.maybe_applied = True
            self._queue_again(frame)
        if refused:
            for frame in self._lanes.pending():
                frame.fail(error)

    def _expire(self, frame: PendingFrame) -> None:
        """End the frame at its deadline."""
        stream = self._stream_with(frame)
        if stream is not None:
            self._remove_in_flight(stream, frame)
            stream.largest_expired_bytes = max(stream.largest_expired_bytes, frame.size_bytes)
            frame.maybe_applied = True
        self._time_out(frame)
        # Equal times count as no answer since the frame was sent, because uvloop's clock has a resolution of 1 ms.
        if stream is None or stream.heard_at > frame.sent_at:
            return
        # Give up the stream only if its silence lasts. One post with a timeout of 1 ms also expires on a healthy
        # stream, and must not make all other posts start again. But many such posts must leave a node that hangs.
        stream.unanswered_since = min(stream.unanswered_since, frame.sent_at)
        if self._loop.time() - stream.unanswered_since >= self._timing.silence_s:
            silence = Unavailable(f"{stream.address} does not answer")
            self._availability.failed(silence, post=True)
            self._end(stream, silence)

    def _stream_with(self, frame: PendingFrame) -> PostStream | None:
        """Return the stream on which the frame waits for its answer, if any."""
        for stream in self._streams:
            if frame.sequence in stream.in_flight:
                return stream
        return None

    def _time_out(self, frame: PendingFrame) -> None:
        """Fail a frame whose time is up, with the best reason that is known."""
        reason = self._reason(frame)
        self._availability.failed(reason, post=True)
        frame.fail(timeout_error(frame, reason))

    def delay_reason(self) -> ServiceError | None:
        """Return why the latest attempt of the oldest waiting post failed, or None if none has failed."""
        waiting = self._waiting_frames()
        return self._reason(min(waiting, key=lambda frame: frame.deadline)) if waiting else None

    def _reason(self, frame: PendingFrame) -> ServiceError | None:
        """Return why the frame has no result: its last error, or why the master can't be reached."""
        last = frame.last_error or self._last_error
        if isinstance(last, NotMaster) and (obstacle := self._connections.obstacle(last.master_address)):
            return Unavailable(
                f"{last.message}, which does not answer: {obstacle}",
                master=last.master,
                master_address=last.master_address,
            )
        if last is None and (obstacle := self._connections.obstacle(self._route.current)):
            return Unavailable(obstacle)
        return last

    # --- tasks ------------------------------------------------------------------------------------------------------

    def _start_task(self, coroutine: Coroutine[object, object, None]) -> asyncio.Task[None]:
        """Start a task that :meth:`close` cancels, and whose crash does not go unnoticed."""
        task = self._loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._task_finished)
        return task

    def _task_finished(self, task: asyncio.Task[None]) -> None:
        """Fail all posts if a task has crashed, or if the send loop has ended without :meth:`close`."""
        self._tasks.discard(task)
        cause = None if task.cancelled() else task.exception()
        if cause is None and (self._closed or task is not self._send_task):
            return
        self._closed = True  # end all calls, because no answer can come
        for other in self._tasks:
            other.cancel()
        for stream in self._streams:
            stream.call.cancel()
        reason: ServiceError
        if cause is None:  # asyncio.run() cancels all tasks at its end, and so do some programs when they stop
            reason = Unavailable("the client's task that sends posts was cancelled; create a new client")
        else:
            reason = InternalError(f"bug in the client library: {cause!r}")
            reason.__cause__ = cause
        self._fail_all(reason)
