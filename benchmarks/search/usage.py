"""CPU time and memory use of a process and all its descendants, read from /proc (see proc(5))."""

from __future__ import annotations

import os
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread
from typing import NamedTuple, Self

from benchmarks.others.system import BenchmarkError

SAMPLE_S = 0.2
IDLE_S = 2.5  # a node that verifies its index rests every other second
IDLE_LOAD = 0.05  # fraction of one CPU
STALL_S = 600.0  # time allowed for background work that shows no progress


class Usage(NamedTuple):
    cpu_s: float  # includes children that have exited
    anonymous_bytes: int  # resident memory, excluding mapped files and shared memory


def tree_usage(root_pid: int) -> Usage:
    children = defaultdict(list)
    ticks = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            fields = (process / "stat").read_bytes().rpartition(b")")[2].split()
            children[int(fields[1])].append(int(process.name))
            ticks[int(process.name)] = sum(map(int, fields[11:15]))  # utime, stime, cutime and cstime
    total_ticks = 0
    pages = 0
    pending = [root_pid]
    while pending:
        pid = pending.pop()
        pending += children[pid]
        total_ticks += ticks.get(pid, 0)
        with suppress(FileNotFoundError, ProcessLookupError):
            _, resident, shared, *_ = map(int, Path(f"/proc/{pid}/statm").read_text().split())
            pages += resident - shared
    return Usage(total_ticks / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE"))


def wait_until_idle(pid: int) -> None:
    """Wait for background work, such as segment merges, to finish. Raises BenchmarkError."""
    deadline = time.monotonic() + STALL_S
    while time.monotonic() < deadline:
        before_s = tree_usage(pid).cpu_s
        time.sleep(IDLE_S)
        if tree_usage(pid).cpu_s - before_s < IDLE_LOAD * IDLE_S:
            return
    raise BenchmarkError(f"process {pid} is still busy after {STALL_S:g} s")


class Meter:
    """Measures a process tree for the duration of a context. Memory is sampled, so brief peaks can be missed."""

    def __init__(self, pid: int) -> None:
        self.cpu_s = 0.0
        self.peak_bytes = 0
        self._pid = pid
        self._initial_cpu_s = tree_usage(pid).cpu_s
        self._stopped = Event()
        self._thread = Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()
        self._sample()

    def _run(self) -> None:
        while not self._stopped.wait(SAMPLE_S):
            self._sample()

    def _sample(self) -> None:
        usage = tree_usage(self._pid)
        self.cpu_s = usage.cpu_s - self._initial_cpu_s
        self.peak_bytes = max(self.peak_bytes, usage.anonymous_bytes)
