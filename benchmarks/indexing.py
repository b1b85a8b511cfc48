"""``python -m benchmarks indexing``: measure throughput including search indexing.

Post mixed events to three nodes, and measure their size on disk and the time until every node has indexed them.
With --rate, post at a steady rate instead and print each node's index lag over time. With --highest, find the highest
rate that every node's index can sustain.

Index lag is the number of committed records that a node has not yet indexed. Searches still find these records, but
have to scan them.
"""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from itertools import islice
from pathlib import Path
from time import perf_counter
from typing import NamedTuple

from benchmarks.command import DEFAULT_DIR
from benchmarks.events import BATCH_EVENTS
from benchmarks.mixed_events import json_text, mixed_events
from benchmarks.rig import Rig, own_rig
from benchmarks.workloads import CONCERN
from replicad.client import AsyncClient, NewMessage, Posted
from replicad.net import event_loop

SAMPLES = 20  # lag samples per steady-load run

# Settings for --highest. The lag must stay above the threshold at which a node allocates more CPU time to indexing.
MAX_LAG = 300_000
FILL_S = 3.0  # posts are paced so that the lag would reach MAX_LAG in this time if indexing stalled
STEP_S = 0.5  # interval between rate adjustments
WARM_UP_PART = 1 / 3  # fraction of the run; must cover the 30 s before a node raises indexing's CPU share


class DiskUsage(NamedTuple):
    """Disk usage on one node, excluding the write-ahead log, which does not grow with the data."""

    log_bytes: int  # includes the offset and ID indexes
    index_bytes: int  # search index size


class Burst(NamedTuple):
    """The result of a bulk post. Both durations are measured from the first event."""

    acknowledged_s: float
    indexed_s: float
    usage: DiskUsage


class _Sample(NamedTuple):
    passed_s: float
    indexed: int  # records indexed by the slowest node


def disk_usage(data_dir: Path) -> DiskUsage:
    """Return a node's disk usage. Stop or restart the node first, so that all its data has reached these files."""
    index_bytes = sum(file.stat().st_size for file in (data_dir / "search").rglob("*") if file.is_file())
    return DiskUsage((data_dir / "log.db").stat().st_size, index_bytes)


async def burst(parent: Path, events: Sequence[NewMessage]) -> Burst:
    """Post events at full speed to a new cluster under ``parent``, and wait for every node to index them."""
    with own_rig(parent) as rig:
        async with rig.client() as client:
            started_at = perf_counter()
            async for results in client.post_many(events, write_concern=CONCERN):
                assert all(isinstance(result, Posted) for result in results), results
            acknowledged_s = perf_counter() - started_at
            await rig.wait_for_index(client)
            indexed_s = perf_counter() - started_at
        assert rig.cluster is not None
        rig.cluster.stop()
        return Burst(acknowledged_s, indexed_s, disk_usage(rig.cluster.master.data_dir))


async def steady_load(parent: Path, *, rate: int, seconds: float) -> None:
    """Post ``rate`` events per second to a new cluster under ``parent``, printing the achieved rate and index lag."""
    with own_rig(parent) as rig:
        async with rig.client() as client, rig.client() as observer, asyncio.TaskGroup() as tasks:
            tasks.create_task(_print_lags(rig, observer, seconds))
            async for results in client.post_many(_paced(_messages(), rate, seconds), write_concern=CONCERN):
                assert all(isinstance(result, Posted) for result in results), results


async def highest_rate(parent: Path, *, seconds: float) -> float:
    """Return the highest rate, in events per second, at which the slowest node's index keeps up.

    Posts are throttled as the lag approaches MAX_LAG, so the rate converges on the point where the lag is stable.
    """
    progress: list[_Sample] = []

    async def events(rig: Rig, observer: AsyncClient) -> AsyncIterator[NewMessage]:
        messages = _messages()
        sent = 0
        indexed = 0
        started_at = perf_counter()
        while perf_counter() - started_at < seconds:
            slowest = min([(await observer.status(address)).indexed or 0 for address in rig.addresses])
            indexed = max(indexed, slowest)  # the reported count dips while an index file is being closed
            progress.append(_Sample(perf_counter() - started_at, indexed))
            rate = max(1, int((MAX_LAG - (sent - indexed)) / FILL_S))
            async for event in _paced(messages, rate, STEP_S):
                sent += 1
                yield event

    with own_rig(parent) as rig:
        async with rig.client() as client, rig.client() as observer:
            async for results in client.post_many(events(rig, observer), write_concern=CONCERN):
                assert all(isinstance(result, Posted) for result in results), results
    first = [sample for sample in progress if sample.passed_s <= seconds * WARM_UP_PART][-1]
    last = progress[-1]
    return (last.indexed - first.indexed) / (last.passed_s - first.passed_s)


def _messages() -> Iterator[NewMessage]:
    return (NewMessage(json_text(event).encode()) for event in mixed_events())


async def _paced(messages: Iterator[NewMessage], rate: int, seconds: float) -> AsyncIterator[NewMessage]:
    """Yield batches of events on a fixed schedule. Overdue batches are yielded immediately."""
    batch_events = min(BATCH_EVENTS, rate)
    due_at = perf_counter()
    ends_at = due_at + seconds
    while perf_counter() < ends_at:
        for event in islice(messages, batch_events):
            yield event
        due_at += batch_events / rate
        await asyncio.sleep(due_at - perf_counter())


async def _print_lags(rig: Rig, client: AsyncClient, seconds: float) -> None:
    print("SECONDS     RECORDS     MSG/S  LAG BY NODE", flush=True)
    started_at = perf_counter()
    previous_s = 0.0
    previous_size = 0
    for sample in range(1, SAMPLES + 1):
        await asyncio.sleep(started_at + seconds * sample / SAMPLES - perf_counter())
        size = (await client.status()).commit_size
        passed_s = perf_counter() - started_at
        rate = (size - previous_size) / (passed_s - previous_s)
        print(f"{passed_s:7.0f} {size:11} {rate:9.0f} ", *await rig.index_lags(client), flush=True)
        previous_s = passed_s
        previous_size = size


def _print_burst(result: Burst, events: int) -> None:
    print(f"acknowledged: {events / result.acknowledged_s:.0f} events per second")
    print(f"indexed: {events / result.indexed_s:.0f} events per second")
    print(f"log.db: {result.usage.log_bytes / events:.1f} bytes per event")
    print(f"search index: {result.usage.index_bytes / events:.1f} bytes per event")


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks indexing", description=__doc__.split("\n\n")[1])
    load = parser.add_mutually_exclusive_group()
    load.add_argument("--events", type=int, default=200_000, help="events in the burst (default: %(default)s)")
    load.add_argument("--rate", type=int, help="post at this steady rate, in events per second")
    load.add_argument("--highest", action="store_true", help="find the highest sustainable rate; allow at least 150 s")
    parser.add_argument("--seconds", type=float, default=300.0, help="steady load duration (default: %(default)s)")
    parser.add_argument("--dir", type=Path, default=DEFAULT_DIR, help="data directory (default: %(default)s)")
    options = parser.parse_args(argv)
    if options.rate:
        event_loop.run(steady_load(options.dir, rate=options.rate, seconds=options.seconds))
    elif options.highest:
        rate = event_loop.run(highest_rate(options.dir, seconds=options.seconds))
        print(f"sustainable rate: {rate:.0f} events per second")
    else:
        events = list(islice(_messages(), options.events))
        _print_burst(event_loop.run(burst(options.dir, events)), options.events)
