"""Frames awaiting their results. See :mod:`replicad.client.post.poster` for an overview.

This module tracks each frame's attempts and turns the master's response into a result for each caller. An error must
never report "not applied" if any attempt may have reached the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple, cast

from replicad.client.ids import PROCESS_IDS
from replicad.client.post.messages import Content
from replicad.client.retry import copy_error
from replicad.client.types import Posted, PostResult
from replicad.errors import (
    Applied,
    IdConflict,
    OutcomeUnknown,
    ServiceError,
    Unavailable,
)
from replicad.log.limits import MAX_UINT32
from replicad.wire.posts import encode_post_frame

MAX_MARGIN_S = 0.5  # the server times out up to this much earlier, so that its response (offset, nodes) reaches us


class LaneKey(NamedTuple):
    """The settings that all messages in a frame share."""

    write_concern: str  # "" for the server's default
    timeout_s: float


class PendingFrame:
    """Messages that are sent together, and the callers waiting for their results.

    1. ``ids``, ``payloads`` and ``headers`` have the same length, except that ``headers`` may be empty. They never
       change after the first attempt, so a retry sends the same messages with the same IDs.
    2. ``maybe_applied`` is true if an earlier attempt received no response. A later rejection does not reset it.
    3. Once ``done`` is set, every caller has its result or will receive it from a frame split off from this one.
    """

    def __init__(self, key: LaneKey, content: Content, *, deadline: float) -> None:
        self.key = key
        self.ids = content.ids
        self.payloads = content.payloads
        self.headers = content.headers
        self.size_bytes = content.size_bytes
        self.deadline = deadline  # event loop time, like all other times here
        self.sequence = 0  # identifies the latest attempt and its result on the stream
        self.first_sequence = 0  # sequence number of the first attempt; 0 until sent
        self.sent_at = 0.0  # start of the latest attempt
        self.tries = 0
        self.maybe_applied = False
        self.last_error: ServiceError | None = None  # from the latest failed attempt, if any
        self.done = False
        self.timer: asyncio.TimerHandle | None = None  # fires at the deadline

    def encode(self, *, now: float) -> bytes:
        """Encode the frame, setting its timeout to the time remaining minus a margin."""
        left_s = self.deadline - now
        margin_s = min(MAX_MARGIN_S, left_s / 10)
        timeout_ms = int(1000 * (left_s - margin_s))
        return encode_post_frame(
            self.sequence,
            self.ids,
            self.payloads,
            self.headers if any(self.headers) else (),
            write_concern=self.key.write_concern,
            timeout_ms=min(max(1, timeout_ms), MAX_UINT32),
        )

    def finish(self) -> bool:
        """Mark the frame as done. Return False if it already was."""
        if self.done:
            return False
        self.done = True
        if self.timer is not None:
            self.timer.cancel()
        return True

    def settle(self, outcomes: Sequence[PostResult]) -> None:
        """Deliver each message's outcome to its caller."""
        if self.finish():
            self._deliver(outcomes)

    def fail(self, error: ServiceError) -> None:
        """Fail every message with a copy of ``error``. See :func:`final_error` for how ``applied`` is set."""
        self.settle([error] * len(self.ids))

    def split(self, *groups: Sequence[int]) -> list[CallsFrame]:
        """Replace this frame with one new frame per group of message indexes."""
        self.finish()
        waiters = self._waiter_of_each()
        headers = self.headers or [b""] * len(self.ids)
        parts = []
        for group in groups:
            part = CallsFrame(self.key, deadline=self.deadline)
            for index in group:
                part.add(self.ids[index], self.payloads[index], headers[index], waiters[index])
            part.first_sequence = self.first_sequence
            part.tries = self.tries
            part.maybe_applied = self.maybe_applied
            part.last_error = self.last_error
            parts.append(part)
        return parts

    def _deliver(self, outcomes: Sequence[PostResult]) -> None:
        """Pass the per-message outcomes to the waiting callers."""
        raise NotImplementedError

    def _waiter_of_each(self) -> list[asyncio.Future[Posted]]:
        """Return a separate future for each message, for use when the frame is split."""
        raise NotImplementedError


class CallsFrame(PendingFrame):
    """A frame that batches individual ``post`` calls. Each caller waits only for the result of its own message.

    Messages without an ID are assigned a UUIDv7 when the frame is first sent.
    """

    def __init__(self, key: LaneKey, *, deadline: float, closes_at: float = 0.0) -> None:
        """Create an empty frame that accepts messages until the event loop time ``closes_at``."""
        super().__init__(key, Content([], [], [], 0), deadline=deadline)
        self.closes_at = closes_at
        self.waiters: list[asyncio.Future[Posted]] = []

    def add(self, message_id: str, payload: bytes, headers: bytes, waiter: asyncio.Future[Posted]) -> None:
        """Add a message and the future that its caller is awaiting."""
        self.ids.append(message_id)
        self.payloads.append(payload)
        self.headers.append(headers)
        self.waiters.append(waiter)
        self.size_bytes += len(payload) + len(headers)

    def encode(self, *, now: float) -> bytes:
        if missing := self.ids.count(""):
            new_ids = iter(PROCESS_IDS.many(missing))
            self.ids = [message_id or next(new_ids) for message_id in self.ids]
        return super().encode(now=now)

    def _deliver(self, outcomes: Sequence[PostResult]) -> None:
        for index, (waiter, outcome) in enumerate(zip(self.waiters, outcomes, strict=True)):
            if waiter.done():  # the caller was canceled
                continue
            if isinstance(outcome, Posted):
                waiter.set_result(outcome)
            else:
                waiter.set_exception(final_error(self, outcome, index))

    def _waiter_of_each(self) -> list[asyncio.Future[Posted]]:
        return self.waiters


class BulkFrame(PendingFrame):
    """A frame from a single ``post_many`` call, which waits for all results together."""

    def __init__(
        self, key: LaneKey, content: Content, *, deadline: float, waiter: asyncio.Future[list[PostResult]]
    ) -> None:
        super().__init__(key, content, deadline=deadline)
        self.waiter = waiter

    def _deliver(self, outcomes: Sequence[PostResult]) -> None:
        if not self.waiter.done():  # otherwise the caller was canceled
            self.waiter.set_result(
                [
                    outcome if isinstance(outcome, Posted) else final_error(self, outcome, index)
                    for index, outcome in enumerate(outcomes)
                ]
            )

    def _waiter_of_each(self) -> list[asyncio.Future[Posted]]:
        waiters = [self.waiter.get_loop().create_future() for _ in self.ids]
        together = asyncio.gather(*waiters, return_exceptions=True)
        together.add_done_callback(lambda _: self._deliver(cast(list[PostResult], together.result())))
        return waiters


def final_error(frame: PendingFrame, error: ServiceError, index: int) -> ServiceError:
    """Return the error to report for the message at ``index``.

    If an earlier attempt received no response, a rejection is reported as an unknown outcome: that attempt may have
    succeeded before the limits or the voters changed. IdConflict is the exception, because it proves that the message
    is not in the log.
    """
    final = copy_error(error, id=frame.ids[index])
    if frame.maybe_applied and final.applied is Applied.NO and not isinstance(error, IdConflict):
        final.applied = Applied.UNKNOWN
    return final


def timeout_error(frame: PendingFrame, cause: ServiceError | None) -> ServiceError:
    """Return the error for a frame that has timed out.

    If any attempt may have been applied, the error is OutcomeUnknown. Otherwise it is ``cause``, the most recent
    failure.
    """
    if frame.maybe_applied:
        text = "the post timed out, but the message may be in the log; call outcome(id) or retry with the same ID"
        if cause:
            text += f" (last error: {cause})"
        error: ServiceError = OutcomeUnknown(text)
    elif cause:
        error = copy_error(cause)
    else:
        error = Unavailable("no node accepted the message in time")
    error.__cause__ = cause
    return error
