"""``post_many``: keep several frames in flight and return their results in input order.

A frame counts as in flight from submission until its results are consumed. Limiting the number of such frames keeps
memory use low regardless of the input's length.
"""

from __future__ import annotations

import asyncio
import os
import sys
import warnings
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Generator, Iterable, Sized
from contextlib import closing
from typing import Protocol, TypeVar

from replicad.client.ids import PROCESS_IDS
from replicad.client.post.messages import (
    FRAME_BYTES,
    FRAME_MESSAGES,
    BulkMessage,
    Part,
    Snapshot,
    iter_frames,
    parts_of,
)
from replicad.client.types import Posted, PostResult
from replicad.errors import BadRequest, Erased, ErrorVariant, IdConflict, TooLarge

MAX_FRAMES_IN_FLIGHT = 8  # keeps the master busy during a round trip

Submit = Callable[[Part], asyncio.Future[list[PostResult]]]


class Waiter(Protocol):
    """A pending operation that can be canceled: an asyncio future, or a call in the blocking client's thread."""

    def cancel(self) -> bool: ...


W = TypeVar("W", bound=Waiter)


class UnreadWarning:
    """Emits a warning if a ``post_many`` generator is discarded without ever being iterated.

    This resembles Python's "never awaited" warning. Instantiate this class directly in ``post_many``; otherwise the
    warning will not point to the line that called ``post_many``.
    """

    def __init__(self) -> None:
        caller = sys._getframe(2)  # 0 is this method, and 1 is post_many()
        self._file = caller.f_code.co_filename
        self._line = caller.f_lineno
        # Only this process warns, not a forked child. None after dismiss().
        self._process: int | None = os.getpid()

    def dismiss(self) -> None:
        """Disable the warning once the generator has started."""
        self._process = None

    def __del__(self) -> None:
        if self._process == os.getpid():
            text = (
                "post_many() posted NOTHING because its results were never read; iterate over them and check each one"
            )
            warnings.warn_explicit(text, RuntimeWarning, self._file, self._line)


def submit_ahead(messages: Iterable[BulkMessage], submit: Callable[[Part], W]) -> Generator[W, None, None]:
    """Submit the messages in frames and yield one future per frame, in input order.

    If ``messages`` or ``submit`` raises an exception, the futures of the frames already submitted are yielded first,
    because those frames may have reached the log. Closing the generator cancels any futures not yet yielded.
    """
    in_flight: deque[W] = deque()
    error: Exception | None = None
    try:
        try:
            for content in iter_frames(messages, PROCESS_IDS):
                in_flight.append(submit(content))
                if len(in_flight) >= MAX_FRAMES_IN_FLIGHT:
                    yield in_flight.popleft()
        except Exception as exc:  # whatever the caller's iterable raises
            error = exc
        while in_flight:
            yield in_flight.popleft()
        if error is not None:
            raise error
    finally:
        for waiter in in_flight:
            waiter.cancel()


async def post_iterable(
    messages: Iterable[BulkMessage], submit: Submit, unread: UnreadWarning
) -> AsyncGenerator[list[PostResult], None]:
    """Post messages from an iterable, consuming it only as fast as responses arrive."""
    unread.dismiss()
    with closing(submit_ahead(messages, submit)) as waiters:
        for waiter in waiters:
            results = await waiter
            yield results
            check_results(results)


async def post_async_iterable(
    messages: AsyncIterable[BulkMessage], submit: Submit, unread: UnreadWarning
) -> AsyncGenerator[list[PostResult], None]:
    """Post messages from an async iterable.

    Full frames are sent immediately. A partial frame is sent whenever nothing is in flight, so slow input incurs no
    extra latency.
    """
    unread.dismiss()
    feed = _Feed(submit)
    reader = asyncio.create_task(feed.read(messages))
    try:
        while True:
            feed.progress.clear()
            if feed.in_flight:
                results = await feed.in_flight.popleft()
                feed.room.set()
                yield results
                check_results(results)
            elif feed.buffer:
                feed.submit_buffer()
                feed.room.set()
            elif reader.done():
                reader.result()  # propagates any error from the input
                return
            else:
                await feed.progress.wait()
    finally:
        reader.cancel()
        await asyncio.gather(reader, return_exceptions=True)
        for waiter in feed.in_flight:
            waiter.cancel()


class _Feed:
    """Reads async input in a separate task, so that results can be yielded while the input is idle."""

    def __init__(self, submit: Submit) -> None:
        self._submit = submit
        self.buffer = Snapshot()  # read but not yet submitted
        self._buffer_bytes = 0
        self.in_flight: deque[asyncio.Future[list[PostResult]]] = deque()
        self.room = asyncio.Event()  # wakes the reader when a frame completes or the buffer is emptied
        self.progress = asyncio.Event()  # set when the reader receives a message or finishes

    async def read(self, messages: AsyncIterable[BulkMessage]) -> None:
        """Consume the input, submitting frames as they fill. Pauses while too many frames are in flight."""
        try:
            async for message in messages:
                self.buffer.read([message])
                payload = self.buffer.payloads[-1]
                if isinstance(payload, Sized):  # any other payload is invalid and is rejected on submission
                    self._buffer_bytes += len(payload)
                self.progress.set()
                while len(self.buffer) >= FRAME_MESSAGES or self._buffer_bytes >= FRAME_BYTES:
                    if len(self.in_flight) < MAX_FRAMES_IN_FLIGHT:
                        self.submit_buffer()
                    else:
                        self.room.clear()
                        await self.room.wait()
        finally:
            self.progress.set()

    def submit_buffer(self) -> None:
        """Submit all buffered messages, even if they do not fill a frame."""
        messages = self.buffer
        self.buffer = Snapshot()
        self._buffer_bytes = 0
        self.in_flight.extend(map(self._submit, parts_of(messages, PROCESS_IDS)))


def check_results(results: Iterable[PostResult]) -> None:
    """Raise the first error in ``results`` that would make later messages fail too.

    Errors that affect only one message, such as an ID conflict, are not raised.
    """
    for result in results:
        if (
            not isinstance(result, (Posted, BadRequest, TooLarge, IdConflict, Erased))
            and result.variant != ErrorVariant.LIMITED
        ):
            raise result
