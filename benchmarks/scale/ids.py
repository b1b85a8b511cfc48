"""``python -m benchmarks ids``: measure deduplication with an ID index that does not fit in memory.

Synthesize the ID index of a very large log, and post small events with random IDs to three local nodes, starting with a
cold page cache. Only the first and last records of that log exist, so the scrub and search indexing are off. Requires
faketime, root (to limit the master's memory) and 13 GB of disk space.
"""

from __future__ import annotations

import argparse
import os
import random
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path
from time import perf_counter

from benchmarks.others.system import BenchmarkError
from benchmarks.rig import MIB
from benchmarks.scale import dataset
from benchmarks.scale.operations import bulk_rate, client_of, evict, wait_until
from benchmarks.search.usage import tree_usage
from benchmarks.workloads import one_at_a_time
from replicad.dev import DevCluster, DevNode
from replicad.dev.layout import FIRST_NODE
from replicad.dev.status import status_of
from replicad.log.base import Base, RetentionRecord
from replicad.log.record import Messages
from replicad.log.seal import Part
from replicad.log.tree import HASH_BYTES, Tree, edge_length, tile_levels
from replicad.net import event_loop
from replicad.storage.sqlite.ids.buckets import TABLE, Buckets
from replicad.storage.sqlite.ids.entries import ENTRY_BYTES, OF_ID, TAG_BYTES
from replicad.storage.sqlite.ids.schedule import SCHEDULE
from replicad.storage.sqlite.rows import store_rows
from replicad.storage.sqlite.state import write_base

EARLY_POSTS = 2000  # more would time out without filters
SAMPLE_POSTS = 50_000
NODE_COMMAND = [sys.executable, "-m", "benchmarks.scale.node"]


def synthesize(directory: Path, *, size: int) -> None:
    """Create a log of ``size`` records in which only the oldest and newest exist, but the ID index is full."""
    dataset.create_cluster(directory, "small")
    with closing(dataset.open_store(directory)) as store:
        state = store.load()
    assert state.epoch_record is not None
    # A log base supplies the epoch record, which the node could not search for across the gap.
    first_base = Base(RetentionRecord(state.size, state.last_epoch, *state.epoch_record), state.tree.edge())
    dataset.fill(directory, "small", size=1000)

    # The node restores the last round of index entries at startup, so those records have to exist.
    gap_end = (size // SCHEDULE.round_records - 1) * SCHEDULE.round_records
    edge = [[bytes(HASH_BYTES)] * edge_length(gap_end, level) for level in range(tile_levels(gap_end))]
    tree = Tree.restore(gap_end, edge)
    gap_base = Base(first_base.retain._replace(begin=gap_end), tree.edge())
    part = Part(Messages([dataset.random_id()], [b""], [], size_bytes=0), "benchmark")
    with closing(dataset.open_store(directory)) as store:
        store.install(gap_base, dataset.sealer_of(directory).seal([part], tree=tree, epoch=state.last_epoch, time_ms=1))
    dataset.fill(directory, "small", size=size)

    with closing(sqlite3.connect(directory / FIRST_NODE / "data" / "log.db")) as connection:
        write_base(connection, first_base)
        _write_random_rows(connection, begin=first_base.begin, size=size)


def _write_random_rows(connection: sqlite3.Connection, *, begin: int, size: int) -> None:
    """Fill all bucket rows with random tags. They point to the first record, so that a collision costs a read."""
    buckets = Buckets(connection)
    entry = (2 * begin + OF_ID).to_bytes(ENTRY_BYTES)
    for generation in SCHEDULE.generations(begin=begin, size=size):
        rows = {}
        for row, flush in SCHEDULE.rows_in(generation, range(SCHEDULE.buckets), begin=begin, size=size).items():
            mean = (flush - SCHEDULE.first_flush(row) + SCHEDULE.round_records) / SCHEDULE.buckets
            count = max(0, round(random.gauss(mean, mean**0.5)))  # approximates the Poisson distribution
            entries = bytearray(entry * count)
            for at in range(TAG_BYTES):
                entries[at::ENTRY_BYTES] = random.randbytes(count)
            rows[row] = buckets.encode(row, flush, bytes(entries))
        store_rows(connection, TABLE, rows)
        connection.commit()


@contextmanager
def memory_limited(limit_bytes: int) -> Iterator[list[str]]:
    """Yield a command prefix that limits a process's memory, including its page cache, like systemd's MemoryMax."""
    _, is_cgroup_v1, rest = Path("/proc/self/cgroup").read_text().partition(":memory:/")
    if not is_cgroup_v1:
        yield ["systemd-run", "--quiet", "--scope", f"--property=MemoryMax={limit_bytes}"]
        return
    group = Path("/sys/fs/cgroup/memory", rest.splitlines()[0], f"replicad-bench-{os.getpid()}")
    group.mkdir()
    try:
        (group / "memory.limit_in_bytes").write_text(str(limit_bytes))
        yield ["sh", "-c", f'echo $$ >{group}/cgroup.procs && exec "$@"', "sh"]
    finally:
        group.rmdir()


def _read_bytes(pid: int) -> int:
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["read_bytes"])


def _is_building(cluster: DevCluster, node: DevNode) -> bool:
    return any(progress.work == "id_filters" for progress in status_of(cluster.layout, node).progress)


async def measure(cluster: DevCluster, *, posts: int) -> None:
    pid = cluster.pid(FIRST_NODE)
    assert pid is not None
    source = dataset.payloads("small")
    async with client_of(cluster) as client:
        if (await client.status()).master != FIRST_NODE:
            await client.switchover(to=FIRST_NODE)
        started_at = perf_counter()
        single = await one_at_a_time(lambda: client.post(next(source), id=dataset.random_id()), seconds=2)
        rate = await bulk_rate(client, islice(source, EARLY_POSTS))
        print(f"while building filters: {single.per_s:.0f} single or {rate:.0f} bulk posts per second", flush=True)
        await wait_until(lambda: not any(_is_building(cluster, node) for node in cluster.nodes))
        print(f"all nodes have built their filters after {perf_counter() - started_at:.0f} s")
        single = await one_at_a_time(lambda: client.post(next(source), id=dataset.random_id()), seconds=5)
        print(f"{single.per_s:.0f} single posts per second")
        print("   POSTED  SECONDS  PER SECOND  KIB READ PER ID  MASTER'S MIB")
        started_at = perf_counter()
        for posted in range(SAMPLE_POSTS, posts + 1, SAMPLE_POSTS):
            before_bytes = _read_bytes(pid)
            rate = await bulk_rate(client, islice(source, SAMPLE_POSTS))
            read_kib = (_read_bytes(pid) - before_bytes) / SAMPLE_POSTS / 1024
            memory_mib = tree_usage(pid).anonymous_bytes / MIB
            seconds = perf_counter() - started_at
            print(f"{posted:9,}{seconds:9.0f}{rate:12,.0f}{read_kib:17.1f}{memory_mib:14.0f}", flush=True)
            if (await client.status()).master != FIRST_NODE:
                raise BenchmarkError("the master has changed, and the new one has no memory limit")


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks ids", description=__doc__.split("\n\n")[1])
    parser.add_argument("dir", type=Path, help="directory in which the synthesized log is kept for later runs")
    parser.add_argument("--records", type=int, default=400_000_000, help="log size (default: %(default)s)")
    parser.add_argument("--posts", type=int, default=400_000, help="number of new IDs (default: %(default)s)")
    parser.add_argument("--memory", type=int, default=1024, help="the master's limit in MiB (default: half of 2 GiB)")
    options = parser.parse_args(argv)
    directory = options.dir / f"ids-{options.records}"
    if not directory.exists():
        draft = directory.with_suffix(".unfinished")
        synthesize(draft, size=options.records)
        draft.rename(directory)
    with memory_limited(options.memory * MIB) as prefix, dataset.cloned(directory) as cluster:
        evict(cluster.layout.directory)
        DevCluster(cluster.layout, command=[*prefix, *NODE_COMMAND]).start(FIRST_NODE)
        DevCluster(cluster.layout, command=NODE_COMMAND).start(*(node.name for node in cluster.nodes[1:]))
        cluster.wait_open(whole=True)
        event_loop.run(measure(cluster, posts=options.posts))
