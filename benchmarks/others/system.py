"""Common parts of all measured systems: servers on this machine, and callers that wait for each answer."""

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

START_S = 30.0
STOP_S = 10.0
PAYLOAD = b"x" * 100
CALLERS = {"W1": 1, "W2": 64}  # each has one post in flight
CONNECTIONS = {"W8/1": 1, "W8/64": 64}


class BenchmarkError(Exception):
    """A system could not be measured."""


@dataclass(frozen=True, slots=True)
class Result:
    """The throughput, and percentiles of the time from a post to its answer; None in bulk."""

    msg_per_s: float
    p50_ms: float | None = None
    p99_ms: float | None = None
    usage: DiskUsage | None = None  # only of W9/indexed


#: By workload, system and client: one result for each round.
Results = dict[tuple[str, str, str], list[Result]]


@dataclass(frozen=True, slots=True)
class Size:
    """The duration of W1, W2 and W8, and the number of events of W9."""

    seconds: float
    events: int


#: By workload and client: a function that measures it.
Measures = Mapping[tuple[str, str], Callable[[Size], Result]]


class System(Protocol):
    """A system of three nodes that acknowledges a message when a majority has it, on disk if it supports that."""

    name: str

    def missing(self) -> str:
        """Return the Debian packages that it needs and that are not installed; "" if there are none."""

    def running(self, directory: Path) -> AbstractContextManager[Measures]:
        """Run three nodes with their data in ``directory`` until the context ends."""


def result_of(latencies_s: Sequence[float], seconds: float) -> Result:
    """Return the throughput and the nearest-rank percentiles."""
    if not latencies_s:
        raise BenchmarkError("nothing was answered")
    ordered = sorted(latencies_s)
    p50, p99 = (ordered[-(-len(ordered) * percent // 100) - 1] * 1000 for percent in (50, 99))
    return Result(len(ordered) / seconds, p50, p99)


async def closed_loop(posts: Sequence[Callable[[], Awaitable[None]]], seconds: float) -> Result:
    """Measure concurrent callers that post again as soon as they have an answer, after a warm-up of ``seconds / 5``."""
    latencies_s: list[float] = []
    began = time.perf_counter() + seconds / 5
    end = began + seconds

    async def call(post: Callable[[], Awaitable[None]]) -> None:
        while (now := time.perf_counter()) < end:
            await post()
            answered = time.perf_counter()
            if now >= began:
                latencies_s.append(answered - now)

    await asyncio.gather(*map(call, posts))
    return result_of(latencies_s, time.perf_counter() - began)


def wait_until(condition: Callable[[], bool], what: str) -> None:
    """Wait until ``condition()`` is true. Raises BenchmarkError after START_S."""
    end = time.monotonic() + START_S
    while not condition():
        if time.monotonic() > end:
            raise BenchmarkError(f"timed out after {START_S:g} s waiting for {what}")
        time.sleep(0.05)


@contextlib.contextmanager
def servers(commands: Sequence[Sequence[str]], directory: Path) -> Iterator[None]:
    """Run these commands until the context ends, each with its output in ``directory``."""
    started: list[subprocess.Popen[bytes]] = []
    try:
        for number, command in enumerate(commands, 1):
            with (directory / f"log-{number}").open("wb") as log:
                started.append(subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, cwd=directory))
        yield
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
    """Return a command's output. If we are root, run it as ``user``, because some programs refuse to run as root.

    Raises BenchmarkError with its last line if it fails.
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
