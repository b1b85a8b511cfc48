"""The speed of indexing on one node: during a rebuild without posts, and under sustained posts."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Sequence
from itertools import cycle, islice
from pathlib import Path

from benchmarks.mixed_events import json_text
from benchmarks.others.system import BenchmarkError
from benchmarks.search.dataset import Dataset
from benchmarks.search.node import Node
from benchmarks.search.post_latency import THROTTLED_S
from benchmarks.search.usage import Meter
from replicad.client import Posted

REQUESTS_PER_S = 70  # as from many log shippers. With a few large requests, the node would not count as busy.
MAX_LAG = 200_000
FILL_S = 40.0  # posts are paced so that the lag would reach MAX_LAG in this time if indexing stalled
SUSTAINED_S = 100.0  # long enough for two commits after THROTTLED_S


def compare(nodes: Sequence[Node], dataset: Dataset, *, runs: int) -> None:
    """Measure the nodes alternately, and print each result."""
    for node in nodes:
        node.load(dataset)
    payloads = [json_text(event).encode() for _, event in islice(dataset.events(), MAX_LAG)]
    for node in [*nodes] * runs:
        with tempfile.TemporaryDirectory(dir=dataset.directory) as directory:
            copy = node.copy_to(Path(directory, node.name))
            copy.delete_index()
            with copy.running() as pid, Meter(pid) as meter:
                rebuild_s = copy.wait_for_index()
            copy.delete_index()  # so that there is a backlog from the start
            print(
                f"{node.name}: rebuild {dataset.size / rebuild_s:.0f} events/s,"
                f" {1e6 * meter.cpu_s / dataset.size:.0f} µs of CPU per event, {meter.peak_bytes >> 20} MiB;"
                f" sustained {_sustained(copy, payloads)}",
                flush=True,
            )


def _sustained(node: Node, payloads: list[bytes]) -> str:
    """Post about as fast as the node indexes, and describe both rates between the first and the last commit."""
    events = cycle(payloads)
    commits: dict[int, tuple[float, int]] = {}  # the time and the log's size, by the number of indexed records
    with node.running(), node.admin() as client:
        started_at = time.monotonic()
        previous = 0
        while (elapsed_s := time.monotonic() - started_at) < SUSTAINED_S:
            status = client.status()
            indexed = status.indexed or 0
            if indexed > previous and elapsed_s >= THROTTLED_S:
                commits[indexed] = (elapsed_s, status.commit_size)
            previous = indexed
            rate = (MAX_LAG - (status.commit_size - indexed)) / FILL_S
            for number in range(1, REQUESTS_PER_S + 1):
                for results in client.post_many(list(islice(events, max(1, round(rate / REQUESTS_PER_S))))):
                    assert all(isinstance(result, Posted) for result in results), results
                time.sleep(max(0, started_at + elapsed_s + number / REQUESTS_PER_S - time.monotonic()))
    if len(commits) < 2:
        raise BenchmarkError(f"{node.name} committed its index too rarely to be measured")
    first_s, first_size = commits[min(commits)]
    last_s, last_size = commits[max(commits)]
    seconds = last_s - first_s
    return f"{(max(commits) - min(commits)) / seconds:.0f} indexed/s, {(last_size - first_size) / seconds:.0f} posted/s"
