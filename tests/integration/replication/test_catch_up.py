"""Test that a worker catches up after a long outage without delaying posts."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Iterator

import pytest

from replicad.client import AsyncClient
from replicad.core.settings import CoreSettings
from replicad.dev import DevCluster
from replicad.progress import Progress
from tests.support.nodes import TOKEN, edit_config, reload, running_cluster, verify_node, wait_in_sync
from tests.support.rawlog import RawLog
from tests.support.results import all_posted_async
from tests.support.waiting import PATIENCE_S, eventually

Logs = dict[str, RawLog]

AWAY_MIB = 100
RESIDENT_MIB = 150  # what a node may take, whatever the log's length


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """A cluster for this module only, because its log gets long."""
    with running_cluster(tmp_path_factory.mktemp("cluster"), settings={"failover": "manual"}) as made:
        yield made


async def test_wiped_worker_catches_up_and_verifies(cluster: DevCluster, logs: Logs) -> None:
    """A worker lost its disk. Its new log verifies with only the public keys."""
    await logs["node-1"].post(b"before", w="all")
    size = (await wait_in_sync(logs)).size
    node = cluster.node("node-2")
    await asyncio.to_thread(cluster.stop, node.name)
    shutil.rmtree(node.data_dir)

    await asyncio.to_thread(cluster.start, node.name)
    level = await wait_in_sync(logs, size=size)
    await asyncio.to_thread(cluster.stop)
    for each in cluster.nodes:
        report = await asyncio.to_thread(verify_node, cluster, each)
        assert (report.records, report.root) == (level.size, level.root)


@pytest.mark.slow
async def test_a_worker_catches_up_after_a_long_outage_while_posts_continue(cluster: DevCluster, logs: Logs) -> None:
    await asyncio.to_thread(cluster.kill, "node-3")
    async with AsyncClient(
        cluster.client_env()["REPLICAD_ADDRESS"], token=cluster.layout.token, timeout_s=PATIENCE_S
    ) as client:
        await all_posted_async(client.post_many(_many(16 * AWAY_MIB, bytes(1 << 16))))
        missing = (await logs["node-1"].status()).size
        await asyncio.to_thread(cluster.start, "node-3")

        async def has_them() -> bool:
            await client.post(b"meanwhile", write_concern="majority")
            return (await logs["node-3"].status()).size >= missing

        await eventually(has_them, what="the worker has all it was away for")

    await wait_in_sync(logs, size=missing)
    resident = {name: (await log.status()).rss_bytes >> 20 for name, log in logs.items()}
    print(f"resident MiB: {resident}")
    assert max(resident.values()) < RESIDENT_MIB


def _many(count: int, payload: bytes) -> Iterator[bytes]:
    return (payload for _ in range(count))


RATE_BYTES, AT_ONCE_BYTES = 2 << 20, 3 << 20  # what the bucket holds, and a frame that goes through though it is more
LAG_BYTES, PAYLOAD = 24 << 20, bytes(1 << 16)
# The newest records come from the master's memory, without a limit.
FROM_DISK_BYTES = LAG_BYTES - CoreSettings("", "", ()).cache_bytes


async def test_a_lagging_worker_catches_up_at_the_configured_rate(cluster: DevCluster, logs: Logs) -> None:
    """Posts are not delayed. After a reload removes the limit, the rest arrives at full speed."""
    edit_config(cluster.master, limits={"catch_up_rate": RATE_BYTES})
    await reload(cluster, "node-1")
    await asyncio.to_thread(cluster.kill, "node-3")
    async with AsyncClient(cluster.client_env()["REPLICAD_ADDRESS"], token=TOKEN, timeout_s=PATIENCE_S) as client:
        start = (await logs["node-1"].status()).size
        await all_posted_async(client.post_many(_many(LAG_BYTES // len(PAYLOAD), PAYLOAD)))
        size = (await logs["node-1"].status()).size
        began = time.monotonic()
        await asyncio.to_thread(cluster.start, "node-3")

        async def fed_bytes() -> int:
            await client.post(b"meanwhile", write_concern="majority")
            fed = ((await logs["node-3"].status()).size - start) * len(PAYLOAD)
            return fed if fed > 2 * AT_ONCE_BYTES else 0

        fed = await eventually(fed_bytes, what="the worker has some of it")
        assert min(fed, FROM_DISK_BYTES) <= RATE_BYTES * (time.monotonic() - began) + AT_ONCE_BYTES

        async def estimated() -> list[Progress]:
            status = await client.status(cluster.node("node-3").address)
            return [progress for progress in status.progress if progress.work == "catch_up" and progress.remaining_ms]

        (progress,) = await eventually(estimated, what="the worker estimates the remaining time")
        assert start < progress.done < size <= progress.total

        edit_config(cluster.master, limits={"catch_up_rate": 0})
        await reload(cluster, "node-1")
        await wait_in_sync(logs, size=size)
        assert not await estimated()
