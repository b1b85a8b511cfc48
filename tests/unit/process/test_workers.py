"""Tests for the pool of worker processes, which must never outlive the command or keep it from finishing."""

from __future__ import annotations

import itertools
import multiprocessing
import os
import signal
import subprocess
import sys
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from replicad.errors import CommandRejected
from replicad.process.workers import stream_results, worker_pool
from tests.support.waiting import eventually_true

pytestmark = pytest.mark.extended

PARENT = """import os, signal
from replicad.process.workers import worker_pool
with worker_pool(2) as submit:
    print(submit(os.getpid)(), flush=True)
    submit(signal.pause)()"""


def has_exited(pid: object) -> bool:
    try:
        return "Z (zombie)" in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return True


def test_a_failed_task_or_a_killed_worker_leaves_the_work_to_the_caller() -> None:
    with worker_pool(2) as submit:
        assert submit(os.getpid)() not in (None, os.getpid())
        assert submit(partial(int, "not a number"))() is None
        assert submit(partial(signal.raise_signal, signal.SIGKILL))() is None
        assert submit(os.getpid)() is None


def test_leaving_the_block_does_not_wait_for_a_running_task() -> None:
    with worker_pool(2) as submit:
        submit(signal.pause)
        pid = submit(os.getpid)()
    assert pid
    assert has_exited(pid)


def test_workers_exit_when_the_command_is_killed() -> None:
    command = [sys.executable, "-c", PARENT]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as parent:
        assert parent.stdout is not None
        pid = int(parent.stdout.readline())
        parent.kill()
    eventually_true(lambda: has_exited(pid), what="the worker's exit")


def test_results_are_streamed_and_abandoning_them_stops_the_workers() -> None:
    assert sorted(stream_results([partial(range, count) for count in range(4)], 2)) == [0, 0, 0, 1, 1, 2]
    others = set(multiprocessing.active_children())
    endless = stream_results([partial(itertools.count, 7)], 1)
    assert next(endless) == 7
    endless.close()
    assert set(multiprocessing.active_children()) <= others


def test_a_streaming_task_that_fails_is_not_repeated_by_the_caller() -> None:
    with pytest.raises(ValueError, match="must not be zero"):
        list(stream_results([partial(range, 0, 1, 0)], 1))
    with pytest.raises(CommandRejected, match="was killed"):
        list(stream_results([partial(map, signal.raise_signal, [signal.SIGKILL])], 1))


def test_workers_are_immune_to_ctrl_c_from_their_start() -> None:
    blocked_signals = partial(signal.pthread_sigmask, signal.SIG_BLOCK, [])
    assert signal.SIGINT in list(stream_results([blocked_signals], 1))
    assert signal.SIGINT not in blocked_signals()


def test_ordered_results_take_tasks_lazily() -> None:
    tasks = (partial(range, 3 * number, 3 * number + 3) for number in itertools.count())
    with closing(stream_results(tasks, 2, in_order=True)) as results:
        assert list(itertools.islice(results, 30)) == list(range(30))
