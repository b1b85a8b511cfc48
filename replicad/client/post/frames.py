"""Frames that wait for their result. See :mod:`replicad.client.post.poster` for an overview.

A frame is a group of messages that travels to the master in one request. This module keeps what the client knows of its
attempts, and turns the master's answer into a result for each caller. A message is "applied" if it is in the log. An
error must never say "not applied" if any attempt may have been.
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

MAX_MARGIN_S = 0.5  # the server's timeout ends this much earlier, so that its answer, with offset and nodes, arrives


class LaneKey(NamedTuple):
    """What messages must have in common to share a frame."""

    write_concern: str  # "" for the server's default
    timeout_s: float


class PendingFrame:
    """Messages that are sent together, and their callers, who wait for the result.

    1. ``ids`` and ``payloads`` have the same length; ``headers`` has it, too, or is empty. After the first attempt they
       do not change: a retry sends the same messages with the same ids.
    2. ``maybe_applied`` is true if an earlier attempt got no answer. A later refusal does not change that.
    3. Once ``done``, all callers have their result, or get it from the parts of the frame.
    """

    def __init__(self, key: LaneKey, content: Content, *, deadline: float) -> None:
        self.key = key
        self.ids = content.ids
        self.payloads = content.payloads
        self.headers = content.headers
        self.size_bytes = content.size_bytes
        self.deadline = deadline  # this and all other times are by the loop's clock
        self.sequence = 0  # the number of the latest attempt on the stream; its result has the same
        self.first_sequence = 0  # of the first attempt; 0 before it
        self.sent_at = 0.0  # start of the latest attempt
        self.tries = 0
        self.maybe_applied = False
        self.last_error: ServiceError | None = None  # of its latest failed attempt; None if none has failed
        self.done = False
        self.timer: asyncio.TimerHandle | None = None  # fires at the deadline

    def encode(self, *, now: float) -> bytes:
        """Return the frame as it is sent. Its timeout is the time left until the deadline, less a margin."""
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
        """Mark the frame as done. Return False if it was done before."""
        if self.done:
            return False
        self.done = True
        if self.timer is not None:
            self.timer.cancel()
        return True

    def settle(self, outcomes: Sequence[PostResult]) -> None:
        """Give the callers the outcomes of their messages."""
        if self.finish():
            self._answer(outcomes)

    def fail(self, error: ServiceError) -> None:
        """Give the callers the error, each a copy that shows whether the message may have been applied."""
        self.settle([error] * len(self.ids))

    def split(self, *groups: Sequence[int]) -> list[CallsFrame]:
        """Return a frame for each group of indexes, to use instead of this one."""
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

    def _answer(self, outcomes: Sequence[PostResult]) -> None:
        """Pass the outcomes, one for each message, to those who wait."""
        raise NotImplementedError

    def _waiter_of_each(self) -> list[asyncio.Future[Posted]]:
        """Return a future for each message, through which the parts of a split frame answer its callers."""
        raise NotImplementedError


class CallsFrame(PendingFrame):
    """Messages of many ``post`` calls. Each caller waits for its own message.

    An id of "" is replaced by a new UUIDv7 when the frame is first sent.
    """

    def __init__(self, key: LaneKey, *, deadline: float, closes_at: float = 0.0) -> None:
        """``closes_at`` is when the frame stops accepting messages."""
        super().__init__(key, Content([], [], [], 0), deadline=deadline)
        self.closes_at = closes_at
        self.waiters: list[asyncio.Future[Posted]] = []

    def add(self, message_id: str, payload: bytes, headers: bytes, waiter: asyncio.Future[Posted]) -> None:
        """Add a message, and the future for which its caller waits."""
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

    def _answer(self, outcomes: Sequence[PostResult]) -> None:
        for index, (waiter, outcome) in enumerate(zip(self.waiters, outcomes, strict=True)):
            if waiter.done():  # its caller was cancelled
                continue
            if isinstance(outcome, Posted):
                waiter.set_result(outcome)
            else:
                waiter.set_exception(final_error(self, outcome, index))

    def _waiter_of_each(self) -> list[asyncio.Future[Posted]]:
        return self.waiters


class BulkFrame(PendingFrame):
    """Messages of one ``post_many`` call, which waits for all of them."""

    def __init__(
        self, key: LaneKey, content: Content, *, deadline: float, waiter: asyncio.Future[list[PostResult]]
    ) -> None:
        super().__init__(key, content, deadline=deadline)
        self.waiter = waiter

    def _answer(self, outcomes: Sequence[PostResult]) -> None:
        if not self.waiter.done():  # otherwise its caller was cancelled
            self.waiter.set_result(
                [
                    outcome if isinstance(outcome, Posted) else final_error(self, outcome, index)
                    for index, outcome in enumerate(outcomes)
                ]
            )

    def _waiter_of_each(self) -> list[asyncio.Future[Posted]]:
        waiters = [self.waiter.get_loop().create_future() for _ in self.ids]
        together = asyncio.gather(*waiters, return_exceptions=True)
        together.add_done_callback(lambda _: self._answer(cast(list[PostResult], together.result())))
        return waiters


def final_error(frame: PendingFrame, error: ServiceError, index: int) -> ServiceError:
    """Return the error for the caller of the message with that index.

    If an earlier attempt got no answer, a refusal of the latest one does not show that the message is not in the log:
    limits and voters may have changed since. An IdConflict does show it.
    """
    final = copy_error(error, id=frame.ids[index])
    if frame.maybe_applied and final.applied is Applied.NO and not isinstance(error, IdConflict):
        final.applied = Applied.UNKNOWN
    return final


def timeout_error(frame: PendingFrame, cause: ServiceError | None) -> ServiceError:
    """Return the error for callers whose timeout has ended.

    It is OutcomeUnknown if an attempt may have been applied, otherwise ``cause``, the last obstacle.
    """
    if frame.maybe_applied:
        text = (
            "no answer in time, and the message may be in the log; call outcome(id), or post it again with the same id"
        )
        if cause:
            text += f" (last error: {cause})"
        error: ServiceError = OutcomeUnknown(text)
    elif cause:
        error = copy_error(cause)
    else:
        error = Unavailable("no node accepted the message in time")
    error.__cause__ = cause
    return error
