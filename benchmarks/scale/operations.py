"""The operations that the scale benchmark times. Each takes a stopped cluster and yields (measurement, value) pairs."""

from __future__ import annotations

import asyncio
import os
import random
import statistics
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import suppress
from itertools import islice
from pathlib import Path
from time import perf_counter

from benchmarks import workloads
from benchmarks.indexing import disk_usage
from benchmarks.others.system import BenchmarkError
from benchmarks.rig import MIB, UNINDEXED
from benchmarks.scale.dataset import DAYS, payloads, random_id
from benchmarks.search.usage import Meter
from replicad.client import AsyncClient, NewMessage, Posted, Status
from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from tests.support.erasure import KEY, order_for, reconfigure, submit
from tests.support.nodes import edit_config, events
from tests.support.tuned_node import set_tuning

Results = AsyncIterator[tuple[str, float]]

BULK_POSTS = {"small": 200_000, "mixed": 20_000, "unbatched": 20_000}
SINGLE_POSTS_S = 5.0
RECEIPTS = 21
ERASED_RECORDS = 100
LONGEST_WAIT_S = 6 * 3600.0


def evict(directory: Path) -> None:
    """Remove a directory's files from the page cache. A virtual machine's host may still cache them."""
    os.sync()  # dirty pages cannot be evicted
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def preload(directory: Path) -> None:
    """Read a directory's files into the page cache."""
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            while file.read(MIB):
                pass


def client_of(cluster: DevCluster, *nodes: DevNode) -> AsyncClient:
    addresses = [node.address for node in nodes or cluster.nodes]
    return AsyncClient(addresses, token=cluster.layout.token, timeout_s=workloads.PER_FRAME_S)


async def bulk_rate(client: AsyncClient, contents: Iterable[bytes]) -> float:
    """Post the payloads with random IDs and return the rate per second. Raises BenchmarkError if one is rejected."""
    messages = [NewMessage(payload, random_id()) for payload in contents]
    started_at = perf_counter()
    async for results in client.post_many(messages):
        for result in results:
            if not isinstance(result, Posted):
                raise BenchmarkError(f"a post failed: {result}")
    return len(messages) / (perf_counter() - started_at)


async def wait_until(condition: Callable[[], bool]) -> None:
    """Poll at intervals of about 2% of the elapsed time. Raises TimeoutError."""
    started_at = perf_counter()
    async with asyncio.timeout(LONGEST_WAIT_S):
        while not condition():  # noqa: ASYNC110 - no RPC waits for these conditions
            await asyncio.sleep(0.05 + (perf_counter() - started_at) / 50)


class Operations:
    """Times operations on a cluster with ``size`` records, with the page cache either "warm" or "cold" at the start."""

    def __init__(self, cluster: DevCluster, *, events: str, size: int, cache: str) -> None:
        self._cluster = cluster
        self._events = events
        self._size = size
        self._cache = cache

    async def posts(self) -> Results:
        """Post with random IDs, each of which the master has to look up."""
        await self._start()
        source = payloads(self._events)
        async with client_of(self._cluster) as client:
            self._set_cache()
            single = await workloads.one_at_a_time(
                lambda: client.post(next(source), id=random_id()), seconds=SINGLE_POSTS_S
            )
            yield "Single posts per second", single.per_s
            self._set_cache()
            with Meter(self._pid(self._master())) as meter:
                yield "Bulk posts per second", await bulk_rate(client, islice(source, BULK_POSTS[self._events]))
            yield "Master's peak memory, MiB", meter.peak_bytes / MIB

    async def receipts(self) -> Results:
        await self._start()
        self._set_cache()
        latencies_s = []
        async with client_of(self._cluster) as client:
            policy = await client.policy()
            for offset in self._random_offsets(RECEIPTS):
                started_at = perf_counter()
                await client.receipt(offset=offset, policy=policy)
                latencies_s.append(perf_counter() - started_at)
        yield "Receipt for a random record, ms", 1000 * statistics.median(latencies_s)

    async def crash(self) -> Results:
        """Kill the master, and restart it after the failover."""
        await self._start()
        master = self._master()
        self._set_cache()
        async with client_of(self._cluster) as client:
            await client.post("before the crash", write_concern="all")
            started_at = perf_counter()
            self._cluster.kill(master.name)
            await client.post("after the crash", id=random_id())
            yield "Failover, s", perf_counter() - started_at
        self._set_cache()
        started_at = perf_counter()
        self._cluster.start(master.name)
        yield "Restart until ready, s", perf_counter() - started_at
        await wait_until(lambda: self._is_indexed(master))
        yield "Restart until the search index is in use, s", perf_counter() - started_at

    async def retention(self) -> Results:
        """Shorten the retention period so that the oldest tenth of the log expires."""
        await self._start()  # indexes the records that earlier operations have posted
        self._cluster.stop()
        nodes = self._cluster.nodes
        for node in nodes:
            edit_config(node, retention={"keep": f"{DAYS * 9 // 10}d"})
            set_tuning(node.config_file, {"retention_settle_s": 0.0})
        self._set_cache()
        self._cluster.start()
        started_at = perf_counter()
        await wait_until(lambda: all("swept" in events(node) for node in nodes))
        yield "Delete a tenth of the log, s", perf_counter() - started_at

    async def erasure(self) -> Results:
        """Erase records throughout the log, and restart a node, which checks them again before it serves reads."""
        await self._start()
        cluster = self._cluster
        records = []
        async with client_of(cluster) as client:
            for offset in self._random_offsets(ERASED_RECORDS):
                records += [record async for record in client.list(offset, limit=1)]
        reconfigure(cluster, erasure_keys=[KEY.public])
        status = self._status(cluster.master)
        order = KEY.sign(order_for(records), status.cluster)

        def is_finished() -> bool:
            return all(self._status(node).erasures_finished > status.erasures for node in cluster.nodes)

        self._set_cache()
        started_at = perf_counter()
        for node in cluster.nodes:
            submit(cluster, node, order)
        await wait_until(is_finished)
        yield f"Erase {ERASED_RECORDS} scattered records, s", perf_counter() - started_at
        node = cluster.nodes[-1]
        cluster.kill(node.name)
        self._set_cache()
        started_at = perf_counter()
        cluster.start(node.name)
        async with client_of(cluster, node) as client:
            async for _ in client.list(self._size - 1, limit=1):
                yield "Restart after that erasure until readable, s", perf_counter() - started_at

    async def disk(self) -> Results:
        usage = disk_usage(self._cluster.master.data_dir)
        yield "Log, bytes per record", usage.log_bytes / self._size
        yield "Search index, bytes per record", usage.index_bytes / self._size

    async def _start(self) -> None:
        """Start the cluster, and wait until no background work would disturb the measurement."""
        self._cluster.start()
        await wait_until(lambda: all(map(self._is_indexed, self._cluster.nodes)))
        await wait_until(lambda: not any(self._status(node).progress for node in self._cluster.nodes))

    def _set_cache(self) -> None:
        (evict if self._cache == "cold" else preload)(self._cluster.layout.directory)

    def _status(self, node: DevNode) -> Status:
        return status_of(self._cluster.layout, node)

    def _is_indexed(self, node: DevNode) -> bool:
        status = self._status(node)
        return (status.indexed or 0) >= status.commit_size - UNINDEXED

    def _master(self) -> DevNode:
        return next(node for node in self._cluster.nodes if self._status(node).state == "open")

    def _pid(self, node: DevNode) -> int:
        pid = self._cluster.pid(node.name)
        assert pid is not None
        return pid

    def _random_offsets(self, count: int) -> list[int]:
        begin = self._status(self._cluster.master).begin
        return sorted(random.sample(range(begin + 1, self._size), count))


#: The operations in the order in which they must run, because each leaves its changes in the cluster.
OPERATIONS: dict[str, Callable[[Operations], Results]] = {
    "disk": Operations.disk,
    "receipts": Operations.receipts,
    "crash": Operations.crash,
    "posts": Operations.posts,
    "retention": Operations.retention,
    "erasure": Operations.erasure,
}
