"""Helpers shared by all benchmarked systems: local server processes and closed-loop load generation."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pwd
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from benchmarks.indexing import DiskUsage
from benchmarks.workloads import WARM_UP_SHARE

START_S = 30.0
STOP_S = 10.0
PAYLOAD = b"x" * 100
CALLERS = {"W1": 1, "W2": 64}  # each caller keeps one post in flight
CONNECTIONS = {"W8/1": 1, "W8/64": 64}


class BenchmarkError(Exception):
    """A system could not be measured."""


@dataclass(frozen=True, slots=True)
class Result:
    """Throughput and post latency percentiles. The percentiles are None for bulk workloads."""

    msg_per_s: float
    p50_ms: float | None = None
    p99_ms: float | None = None
    usage: DiskUsage | None = None  # set only for W9/indexed


#: One result per round, keyed by workload, system and client.
Results = dict[tuple[str, str, str], list[Result]]


@dataclass(frozen=True, slots=True)
class Size:
    """The duration of W1, W2 and W8, and the event count for W9."""

    seconds: float
    events: int


#: Measurement functions, keyed by workload and client.
Measures = Mapping[tuple[str, str], Callable[[Size], Result]]


class System(Protocol):
    """A three-node system that acknowledges a message once a majority has stored it (on disk, where supported)."""

    name: str

    def missing(self) -> str:
        """Return the required Debian packages that are not installed, or an empty string."""

    def running(self, directory: Path) -> AbstractContextManager[Measures]:
        """Run three nodes, with their data in ``directory``, for the duration of the context."""


def result_of(latencies_s: Sequence[float], seconds: float) -> Result:
    """Return the throughput and the nearest-rank percentiles."""
    if not latencies_s:
        raise BenchmarkError("no requests completed")
    ordered = sorted(latencies_s)
    p50, p99 = (ordered[-(-len(ordered) * percent // 100) - 1] * 1000 for percent in (50, 99))
    return Result(len(ordered) / seconds, p50, p99)


async def closed_loop(posts: Sequence[Callable[[], Awaitable[None]]], seconds: float) -> Result:
    """Measure concurrent callers that each post back to back, after a warm-up."""
    latencies_s: list[float] = []
    started_at = time.perf_counter() + WARM_UP_SHARE * seconds
    end = started_at + seconds

    async def call(post: Callable[[], Awaitable[None]]) -> None:
        while (now := time.perf_counter()) < end:
            await post()
            completed_at = time.perf_counter()
            if now >= started_at:
                latencies_s.append(completed_at - now)

    await asyncio.gather(*map(call, posts))
    return result_of(latencies_s, time.perf_counter() - started_at)


def wait_until(condition: Callable[[], bool], what: str, *, timeout_s: float = START_S) -> None:
    """Wait until ``condition()`` is true. Raises BenchmarkError after ``timeout_s``."""
    end = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > end:
            raise BenchmarkError(f"timed out after {timeout_s:g} s waiting for {what}")
        time.sleep(0.05)


@contextlib.contextmanager
def servers(commands: Sequence[Sequence[str]], directory: Path) -> Iterator[list[subprocess.Popen[bytes]]]:
    """Run the commands for the duration of the context, logging their output to files in ``directory``."""
    started: list[subprocess.Popen[bytes]] = []
    try:
        for number, command in enumerate(commands, 1):
            with (directory / f"log-{number}").open("wb") as log:
                started.append(subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, cwd=directory))
        yield started
    finally:
        for process in started:
            process.terminate()
        for process in started:
            try:
                process.wait(STOP_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def run(command: Sequence[str], *, user: str = "", env: Mapping[str, str] | None = None) -> str:
    """Run a command and return its output. If we are root, switch to ``user``, as some programs require.

    Raises BenchmarkError with the last line of output if the command fails.
    """
    as_user = user if user and os.geteuid() == 0 else None
    groups = [pwd.getpwnam(as_user).pw_gid] if as_user else None
    done = subprocess.run(
        command,
        user=as_user,
        group=groups[0] if groups else None,
        extra_groups=groups,
        env={**os.environ, **(env or {})},
        cwd="/",
        text=True,
        capture_output=True,
        check=False,
    )
    if done.returncode:
        output = (done.stderr or done.stdout).strip().splitlines()
        raise BenchmarkError(f"{' '.join(command[:3])} ...: {output[-1] if output else f'exit code {done.returncode}'}")
    return done.stdout
