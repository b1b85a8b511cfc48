"""Spread the independent parts of a command's work over the available cores."""

from __future__ import annotations

import multiprocessing
import os
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing.connection import Connection

from replicad.process.resources import cpu_limit, memory_limit_bytes

_MEMORY_PER_WORKER = 256 << 20  # a worker needs about 70 MiB, and must leave the rest to a node on the same host
_NICENESS = 10  # likewise, that node's posts come first


def worker_count() -> int:
    """Return how many worker processes this process has the cores and the memory for."""
    return max(1, min(round(cpu_limit()), memory_limit_bytes() // _MEMORY_PER_WORKER))


@contextmanager
def worker_pool(count: int) -> Iterator[Callable[[Callable[[], object]], Callable[[], object]]]:
    """Yield a function that submits a picklable task, and returns another function that waits for its result.

    The result is None if the task could not run or has failed, in which case the caller should do the work itself. That
    is always so if ``count`` is 1. The processes exit when the ``with`` block does, or when this process is killed.
    """
    pool: Executor | None = None
    with ExitStack() as stack:
        if count > 1:
            context = multiprocessing.get_context("spawn")  # forking is unsafe once gRPC has started its threads
            with suppress(OSError, NotImplementedError):  # for example, a container without /dev/shm
                theirs, ours = context.Pipe(duplex=False)
                stack.enter_context(theirs)
                pool = ProcessPoolExecutor(count, context, initializer=_set_up, initargs=(theirs,))
                stack.callback(pool.shutdown, cancel_futures=True)
                stack.enter_context(ours)  # closed first, so that the shutdown does not wait for running tasks

        def submit(task: Callable[[], object]) -> Callable[[], object]:
            if pool is not None:
                with suppress(OSError, RuntimeError):  # a process could not be started, or has been killed
                    future = pool.submit(task)
                    return lambda: None if future.exception() else future.result()
            return lambda: None

        yield submit


def _set_up(lifeline: Connection) -> None:
    """Prepare a worker process, which exits as soon as the other end of ``lifeline`` is closed."""

    def exit_with_parent() -> None:
        lifeline.poll(None)
        os._exit(1)

    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a terminal sends it to every process
    os.nice(_NICENESS)
    threading.Thread(target=exit_with_parent, daemon=True).start()
