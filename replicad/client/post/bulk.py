"""``post_many``: keep several frames under way and return their results in the order of the input."""

from __future__ import annotations

import asyncio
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
    cut_frames,
    parts_of,
)
from replicad.client.types import NewMessage, Posted, PostResult
from replicad.errors import BadRequest, IdConflict, TooLarge

FRAMES_UNDER_WAY = 8  # keeps the master busy during a round trip

Submit = Callable[[Part], asyncio.Future[list[PostResult]]]


class Waiter(Protocol):
    """A future of asyncio or of concurrent.futures."""

    def cancel(self) -> bool: ...


W = TypeVar("W", bound=Waiter)


def submitted(messages: Iterable[BulkMessage], submit: Callable[[Part], W]) -> Generator[W, None, None]:
    """Submit the messages in frames and yield the futures in the order of the input.

    An error of the input, or of ``submit``, is raised after all futures of the frames before it: those frames may be in
    the log. When the generator is closed, it cancels the futures that it has not yielded.
    """
    under_way: deque[W] = deque()
    error: Exception | None = None
    try:
        try:
            for content in cut_frames(messages, PROCESS_IDS):
                under_way.append(submit(content))
                if len(under_way) >= FRAMES_UNDER_WAY:
                    yield under_way.popleft()
        except Exception as exc:  # whatever the caller's iterable raises
            error = exc
        while under_way:
            yield under_way.popleft()
        if error is not None:
            raise error
    finally:
        for waiter in under_way:
            waiter.cancel()


async def post_iterable(messages: Iterable[BulkMessage], submit: Submit) -> AsyncGenerator[list[PostResult], None]:
    """Post the messages of an iterable, which is read only as fast as frames are answered."""
    with closing(submitted(messages, submit)) as waiters:
        for waiter in waiters:
            results = await waiter
            yield results
            check_results(results)


async def post_async_iterable(
    messages: AsyncIterable[BulkMessage], submit: Submit
) -> AsyncGenerator[list[PostResult], None]:
    """Post the messages of an async iterable.

    A full frame is sent at once. A smaller one is sent when no other is under way, so a slow input has no extra delay.
    """
    ahead: list[BulkMessage] = []  # read and not submitted yet
    ahead_bytes = 0
    under_way: deque[asyncio.Future[list[PostResult]]] = deque()
    room, news = asyncio.Event(), asyncio.Event()

    def submit_all() -> None:
        nonlocal ahead, ahead_bytes
        taken, ahead, ahead_bytes = ahead, [], 0
        under_way.extend(map(submit, parts_of(taken, PROCESS_IDS)))

    async def read() -> None:
        nonlocal ahead_bytes
        try:
            async for message in messages:
                ahead.append(message)
                payload = message.payload if isinstance(message, NewMessage) else message
                ahead_bytes += len(payload) if isinstance(payload, Sized) else 0  # content_of() refuses other types
                news.set()
                while len(ahead) >= FRAME_MESSAGES or ahead_bytes >= FRAME_BYTES:
                    if len(under_way) < FRAMES_UNDER_WAY:
                        submit_all()
                    else:
                        room.clear()
                        await room.wait()
        finally:
            news.set()

    reader = asyncio.create_task(read())
    try:
        while True:
            news.clear()
            if under_way:
                results = await under_way.popleft()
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
                await news.wait()
    finally:
        reader.cancel()
        await asyncio.gather(reader, return_exceptions=True)
        for waiter in under_way:
            waiter.cancel()


def check_results(results: Iterable[PostResult]) -> None:
    """Raise the first error that its message did not cause: the following messages would fail, too."""
    for result in results:
        if not isinstance(result, (Posted, BadRequest, TooLarge, IdConflict)):
            raise result
