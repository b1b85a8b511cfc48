"""Spread the independent parts of a command's work over the available cores."""

from __future__ import annotations

import multiprocessing
import os
import signal
import threading
import traceback
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from itertools import chain, islice
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from typing import TypeVar, cast

from replicad.errors import CommandRejected
from replicad.process.resources import cpu_limit, memory_limit_bytes

T = TypeVar("T")

_MEMORY_PER_WORKER = 256 << 20  # a worker needs about 70 MiB, and must leave the rest to a node on the same host
_NICENESS = 10  # likewise, that node's posts come first


def worker_count(bytes_per_worker: int = _MEMORY_PER_WORKER) -> int:
    """Return how many worker processes this process has the cores and the memory for."""
    return max(1, min(round(cpu_limit()), memory_limit_bytes() // bytes_per_worker))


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
                with (
                    suppress(OSError, RuntimeError),
                    _sigint_blocked(),
                ):  # a process could not be started, or has been killed
                    future = pool.submit(task)
                    return lambda: None if future.exception() else future.result()
            return lambda: None

        yield submit


def stream_results(
    tasks: Iterable[Callable[[], Iterable[T]]], count: int, *, in_order: bool = False
) -> Generator[T, None, None]:
    """Run picklable tasks in up to ``count`` processes, and yield their items as they arrive.

    Unlike with :func:`worker_pool`, a result need not fit in memory, because a worker waits for each item to be
    consumed. The items of different tasks are interleaved unless ``in_order`` is set. Only ``count`` tasks are taken
    ahead of time. If no process is started, the tasks run in this one.

    Raises:
        CommandRejected: A worker has died. Its task is not repeated here, where it could kill this process too.
        Exception: Whatever a task raises.
    """
    remaining = iter(tasks)
    first = list(islice(remaining, count))
    pending = chain(first, remaining)
    with _streaming_workers(len(first)) as idle:
        if not idle:
            for task in pending:
                yield from task()
        busy: list[Connection] = []
        while True:
            next_tasks = list(islice(pending, len(idle)))
            if not (next_tasks or busy):
                return
            try:
                for task in next_tasks:
                    busy.append(idle.pop())
                    busy[-1].send(task)
                worker = busy[0] if in_order else min(cast("list[Connection]", wait(busy)), key=busy.index)
                item = worker.recv()
            except (EOFError, OSError) as exc:
                remedy = "check the kernel log for a lack of memory, and try again"
                raise CommandRejected("a worker process was killed or has crashed", remedy=remedy) from exc
            busy.remove(worker)
            if item is StopIteration:
                idle.append(worker)
            elif isinstance(item, Exception):
                raise item
            else:
                busy.insert(0 if in_order else len(busy), worker)  # at the end, the others get their turn
                yield item


@contextmanager
def _streaming_workers(count: int) -> Iterator[list[Connection]]:
    """Start as many of ``count`` workers as the system allows, and yield a connection to each."""
    context = multiprocessing.get_context("spawn")
    connections = []
    with ExitStack() as stack:
        lifeline, _ = map(stack.enter_context, context.Pipe(duplex=False))
        with suppress(OSError), _sigint_blocked() if count else nullcontext():
            for _number in range(count):
                ours, theirs = map(stack.enter_context, context.Pipe())
                process = context.Process(target=_serve, args=(theirs, lifeline), daemon=True)
                process.start()
                theirs.close()
                stack.callback(process.join)
                stack.callback(process.kill)
                connections.append(ours)
        yield connections


@contextmanager
def _sigint_blocked() -> Iterator[None]:
    """Let new workers inherit a blocked SIGINT, so that Ctrl-C during their imports prints no traceback."""
    resource_tracker.ensure_running()  # starting it would unblock the signal
    previous = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous)


def _serve(parent: Connection, lifeline: Connection) -> None:
    """Send the items of each task that arrives, followed by StopIteration or by its exception."""
    _set_up(lifeline)
    with suppress(ConnectionError):
        while True:
            try:
                for item in parent.recv()():
                    parent.send(item)
                parent.send(StopIteration)
            except Exception as error:
                error.add_note(traceback.format_exc())
                parent.send(error)


def _set_up(lifeline: Connection) -> None:
    """Prepare a worker process, which exits as soon as the other end of ``lifeline`` is closed."""

    def exit_with_parent() -> None:
        lifeline.poll(None)
        os._exit(1)

    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a terminal sends it to every process
    os.nice(_NICENESS)
    threading.Thread(target=exit_with_parent, daemon=True).start()
