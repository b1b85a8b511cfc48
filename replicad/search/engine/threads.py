"""Search several splits at once if they are slow. That pays because tantivy releases the GIL."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import TypeVar

from replicad.search.index.splits import Split

T = TypeVar("T")


def results_in_order(
    search: Callable[[Split], T],
    splits: Sequence[Split],
    *,
    threads: int,
    are_slow: Callable[[int], bool],
    pause_at: float,
) -> Generator[Callable[[], T], None, None]:
    """Yield a function that returns the result of ``search``, for each of the first one or more splits.

    The caller may stop at any split, so only a few results are computed in advance. Closing the generator waits for
    those, because no thread may outlive its task.

    Args:
        search: Must be thread-safe if there are several threads.
        splits: In search order.
        threads: The maximum number of splits to search at once.
        are_slow: Returns whether threads would pay, given the number of splits searched so far.
        pause_at: The monotonic time after which no further split is begun.
    """
    for searched, split in enumerate(splits, 1):
        yield partial(search, split)
        if threads > 1 and len(splits) > searched + 1 and are_slow(searched):
            yield from _in_threads(search, splits[searched:], threads=threads, pause_at=pause_at)
            return
        if time.monotonic() >= pause_at:
            return


def _in_threads(
    search: Callable[[Split], T], splits: Sequence[Split], *, threads: int, pause_at: float
) -> Iterator[Callable[[], T]]:
    executor = ThreadPoolExecutor(threads)
    pending = deque[Future[T]]()
    try:
        with suppress(RuntimeError):  # the system's thread limit was reached
            for split in splits:
                pending.append(executor.submit(copy_context().run, search, split))
                if len(pending) > threads:
                    yield pending.popleft().result
                    if time.monotonic() >= pause_at:
                        break
        yield from (future.result for future in pending)
    finally:
        executor.shutdown(cancel_futures=True)
