"""The interface that replicad and the other systems implement for this benchmark."""

from __future__ import annotations

import json
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import NamedTuple, Protocol

from benchmarks.indexing import DiskUsage
from benchmarks.search.dataset import Dataset
from benchmarks.search.queries import Answer, Query


class Indexing(NamedTuple):
    """The cost of building an index, which is saved so that later runs can report it without rebuilding."""

    cpu_s: float
    peak_bytes: int
    version: str  # identifies the code that built the index
    searchable_s: float = 0.0  # from the first event sent until all were stored and indexed; 0 if unknown


class Reply(NamedTuple):
    answer: Answer
    ms: float


class Session(NamedTuple):
    """A running system whose index is complete."""

    pid: int
    execute: Callable[[Query], Reply]
    disk: DiskUsage


class Engine(Protocol):
    name: str
    directory: Path
    version: str

    def build(self, dataset: Dataset) -> Indexing:
        """Load the events if necessary, index them from scratch, and stop the system."""

    def session(self) -> AbstractContextManager[Session]:
        """Run the system on the data that :meth:`build` has stored."""


def prepare(engine: Engine, dataset: Dataset, *, reindex: bool = False) -> Indexing:
    """Build the engine's index unless an earlier run has completed it, and return the cost."""
    file = engine.directory / "indexing.json"
    if reindex or not file.exists():
        file.unlink(missing_ok=True)
        progress(f"{engine.name}: loading and indexing {dataset.size:,} events")
        file.write_text(json.dumps(engine.build(dataset)._asdict()))
    return Indexing(**json.loads(file.read_text()))


@contextmanager
def spooled(lines: Iterable[str], directory: Path) -> Iterator[Iterator[str]]:
    """Generate the lines in advance, so that generating them does not count toward a system's loading time."""
    with tempfile.TemporaryFile("w+", encoding="utf-8", dir=directory) as file:
        file.writelines(f"{line}\n" for line in lines)
        file.seek(0)
        yield (line.removesuffix("\n") for line in file)


def progress(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, file=sys.stderr, flush=True)
