"""Measure replicad with `python -m benchmarks`. All records are signed."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmarks import indexing, wrk
from benchmarks.events import new_events
from benchmarks.others.system import CONNECTIONS, PAYLOAD, Measures, Result, Size, run
from replicad.net import event_loop

_BENCH = (sys.executable, "-m", "benchmarks", "--output", "json", "--size", str(len(PAYLOAD)))
_ROOT = Path(__file__).parents[2]  # not resolved, because with --runtime, it must not be the checkout
#: Maps each (workload, client) pair in the comparison to a `python -m benchmarks` workload.
_WORKLOADS = {
    ("W1", "library"): "W1",
    ("W1", "gRPC for Python, unary"): "W7",
    ("W2", "library"): "W2",
    ("W2", "gRPC for Python, unary"): "W6",
    ("W2", "gRPC for Python, unary, restarted"): "W6/restarted",
    **{(name, "wrk"): name for name in CONNECTIONS if wrk.is_installed()},
    ("W9", "library"): "W9/library",
    ("W9", "gRPC for Python, PostStream"): "W9/stream",
    ("W9", "/v1/batch"): "W9/batch",
}


class Replicad:
    name = "replicad"

    def missing(self) -> str:
        return ""

    @contextlib.contextmanager
    def running(self, directory: Path) -> Iterator[Measures]:
        def measure(workload: str, size: Size) -> Result:
            options = ("--workload", workload, "--seconds", f"{size.seconds:g}s", "--messages", str(size.events))
            row = json.loads(run([*_BENCH, *options, "--dir", str(directory)], env={"PYTHONPATH": str(_ROOT)}))
            return Result(row["msg_per_s"], row["p50_ms"], row["p99_ms"])

        yield {
            **{key: partial(measure, workload) for key, workload in _WORKLOADS.items()},
            ("W9/indexed", "library"): partial(_until_indexed, directory),
        }


def _until_indexed(directory: Path, size: Size) -> Result:
    burst = event_loop.run(indexing.burst(directory, new_events(size.events)))
    return Result(size.events / burst.indexed_s, usage=burst.usage)
