"""``post_many``: keep several frames in flight and return their results in the order of the input."""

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
    iter_frames,
    parts_of,
    snapshot,
)
from replicad.client.types import NewMessage, Posted, PostResult
from replicad.errors import BadRequest, IdConflict, TooLarge

MAX_FRAMES_IN_FLIGHT = 8  # keeps the master busy during a round trip

Submit = Callable[[Part], asyncio.Future[list[PostResult]]]


class Waiter(Protocol):
    """A future of asyncio or of concurrent.futures."""

    def cancel(self) -> bool: ...


W = TypeVar("W", bound=Waiter)


class UnreadWarning:
    """Warns if the generator that holds it is dropped before it has started, as Python does for a coroutine.

    Create it in ``post_many`` itself: the warning names the line that has called that method.
    """

    def __init__(self) -> None:
        caller = sys._getframe(2)
        self._file = caller.f_code.co_filename
        self._line = caller.f_lineno
        self._process: int | None = os.getpid()  # a forked child drops its copy

    def dismiss(self) -> None:
        self._process = None

    def __del__(self) -> None:
        if self._process == os.getpid():
            text = "post_many() has posted NOTHING: its results were never read; loop over them, and check each one"
            warnings.warn_explicit(text, RuntimeWarning, self._file, self._line)


def submitted(messages: Iterable[BulkMessage], submit: Callable[[Part], W]) -> Generator[W, None, None]:
    """Submit the messages in frames and yield the futures in the order of the input.

    An error of the input, or of ``submit``, is raised after all futures of the frames before it: those frames may be in
    the log. When the generator is closed, it cancels the futures that it has not yielded.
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
    """Post the messages of an iterable, which is read only as fast as frames are answered."""
    unread.dismiss()
    with closing(submitted(messages, submit)) as waiters:
        for waiter in waiters:
            results = await waiter
            yield results
            check_results(results)


async def post_async_iterable(
    messages: AsyncIterable[BulkMessage], submit: Submit, unread: UnreadWarning
) -> AsyncGenerator[list[PostResult], None]:
    """Post the messages of an async iterable.

    A full frame is sent at once. A smaller one is sent when no other is in flight, so a slow input has no extra delay.
    """
    unread.dismiss()
    ahead: list[BulkMessage] = []  # read and not submitted yet
    ahead_bytes = 0
    in_flight: deque[asyncio.Future[list[PostResult]]] = deque()
    room, progress = asyncio.Event(), asyncio.Event()

    def submit_all() -> None:
        nonlocal ahead, ahead_bytes
        taken, ahead, ahead_bytes = ahead, [], 0
        in_flight.extend(map(submit, parts_of(taken, PROCESS_IDS)))

    async def read() -> None:
        nonlocal ahead_bytes
        try:
            async for original in messages:
                message = snapshot(original)
                ahead.append(message)
                payload = message.payload if isinstance(message, NewMessage) else message
                ahead_bytes += len(payload) if isinstance(payload, Sized) else 0  # content_of() refuses other types
                progress.set()
                while len(ahead) >= FRAME_MESSAGES or ahead_bytes >= FRAME_BYTES:
                    if len(in_flight) < MAX_FRAMES_IN_FLIGHT:
                        submit_all()
                    else:
                        room.clear()
                        await room.wait()
        finally:
            progress.set()

    reader = asyncio.create_task(read())
    try:
        while True:
            progress.clear()
            if in_flight:
                results = await in_flight.popleft()
                room.set()
                yield results
                check_results(results)
            elif ahead:
                submit_all()
                room.set()
            elif reader.done():
                reader.result()  # raises the error of the input
                return
            else:
                await progress.wait()
    finally:
        reader.cancel()
        await asyncio.gather(reader, return_exceptions=True)
        for waiter in in_flight:
            waiter.cancel()


def check_results(results: Iterable[PostResult]) -> None:
    """Raise the first error that its message did not cause: the following messages would fail, too."""
    for result in results:
        if not isinstance(result, (Posted, BadRequest, TooLarge, IdConflict)):
            raise result
