"""Measure replicad with `python -m benchmarks`. All records are signed."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from benchmarks.others.system import PAYLOAD, Measure, Result, run

_BENCH = (sys.executable, "-m", "benchmarks", "--output", "json", "--size", str(len(PAYLOAD)))
_ROOT = Path(__file__).resolve().parents[2]


@dataclass
class Replicad:
    name: str
    workloads: Mapping[int, str]  # by the number of callers

    def missing(self) -> str:
        return ""

    @contextlib.contextmanager
    def running(self, directory: Path) -> Iterator[Measure]:
        def measure(callers: int, seconds: float) -> Result:
            options = ("--workload", self.workloads[callers], "--seconds", f"{seconds:g}s", "--dir", str(directory))
            row = json.loads(run([*_BENCH, *options], env={"PYTHONPATH": str(_ROOT)}))
            return Result(row["msg_per_s"], row["p50_ms"], row["p99_ms"])

        yield measure
