"""Post latency while a node scans its log or rebuilds its index.

Posts follow a fixed schedule, and latency is measured from the scheduled time. A stall therefore counts against every
post that it delays, not just the one in flight.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import cycle
from pathlib import Path
from threading import Event

from benchmarks.mixed_events import json_text, mixed_events
from benchmarks.rig import UNINDEXED
from benchmarks.search.dataset import Dataset
from benchmarks.search.engine import prepare, progress
from benchmarks.search.node import POLL_S, Node
from replicad.client import Client

RATE = 70  # posts per second
CALLERS = 256  # enough to stay on schedule through a stall of several seconds
SCAN_RECORDS = 10_000  # per request
THROTTLED_S = 30.0  # a busy node throttles indexing for this long before it tries to catch up

IDLE = "None"
SCAN = "Scan"
EARLY_REBUILD = f"Rebuild, first {THROTTLED_S:g} s"
LATE_REBUILD = f"Rebuild, after {THROTTLED_S:g} s"


@dataclass(slots=True)
class Samples:
    """Totals across all rounds for one node and one kind of background work."""

    latencies_s: list[float] = field(default_factory=list)
    records: int = 0  # scanned or indexed in the background
    seconds: float = 0.0


Results = dict[str, dict[str, Samples]]  # keyed by background work and system


def measure(nodes: Sequence[Node], dataset: Dataset, *, seconds: float) -> Results:
    """Measure each node twice. This uses copies, so that the original logs and indexes can be reused."""
    for node in nodes:
        prepare(node, dataset)
    results: Results = defaultdict(lambda: defaultdict(Samples))
    with tempfile.TemporaryDirectory(dir=dataset.directory) as directory:
        copies = [node.copy_to(Path(directory, node.name)) for node in nodes]
        os.sync()  # otherwise, writing back the copies would delay the first posts
        for phase in (_during_scan, _during_rebuild):
            for node in [*copies, *reversed(copies)]:
                phase(node, dataset, seconds, results)
    return results


def _during_scan(node: Node, dataset: Dataset, seconds: float, results: Results) -> None:
    progress(f"{node.name}: posting during a scan")
    samples = results[SCAN][node.name]
    stopped = Event()

    def scan(reader: Client) -> None:
        started_at = time.perf_counter()
        starts = cycle(range(0, dataset.size, SCAN_RECORDS))
        while not stopped.is_set():
            start = next(starts)
            query = dataset.queries["substring"].text
            counts = reader.count(query, scan=True, from_offset=start, before_offset=start + SCAN_RECORDS)
            samples.records += len(counts.offsets)
        samples.seconds += time.perf_counter() - started_at

    with node.session(), node.admin() as writer, node.reader() as reader, ThreadPoolExecutor(1) as thread:
        writer.post("warm-up")
        results[IDLE][node.name].latencies_s += _post_steadily(writer, seconds / 4)
        scanning = thread.submit(scan, reader)
        try:
            samples.latencies_s += _post_steadily(writer, seconds)
        finally:
            stopped.set()
        scanning.result()


def _during_rebuild(node: Node, dataset: Dataset, seconds: float, results: Results) -> None:
    progress(f"{node.name}: posting during an index rebuild")
    node.delete_index()
    with node.running(), node.admin() as writer, ThreadPoolExecutor(1) as thread:
        writer.post("warm-up")

        def indexed() -> int:
            return writer.status().indexed or 0

        def wait_for_rebuild(deadline: float) -> None:
            while time.perf_counter() < deadline and indexed() < dataset.size - UNINDEXED:
                time.sleep(POLL_S)

        for work, duration_s in ((EARLY_REBUILD, THROTTLED_S), (LATE_REBUILD, seconds)):
            indexed_before = indexed()
            if indexed_before >= dataset.size - UNINDEXED:
                break
            started_at = time.perf_counter()
            rebuilding = thread.submit(wait_for_rebuild, started_at + duration_s)
            samples = results[work][node.name]
            samples.latencies_s += _post_steadily(writer, duration_s, should_stop=rebuilding.done)
            rebuilding.result()
            samples.records += indexed() - indexed_before
            samples.seconds += time.perf_counter() - started_at


def _post_steadily(client: Client, seconds: float, *, should_stop: Callable[[], bool] = lambda: False) -> list[float]:
    """Post at least one event, and return the latencies in seconds."""

    def post(payload: str, due_at: float) -> float:
        client.post(payload)
        return time.perf_counter() - due_at

    posts = []
    started_at = time.perf_counter()
    with ThreadPoolExecutor(CALLERS) as threads:
        for number, payload in enumerate(map(json_text, mixed_events())):
            due_at = started_at + number / RATE
            time.sleep(max(0, due_at - time.perf_counter()))
            posts.append(threads.submit(post, payload, due_at))
            if len(posts) >= seconds * RATE or should_stop():
                break
    return [future.result() for future in posts]
