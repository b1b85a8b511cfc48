"""Run a well-behaved client against a cluster whose ports are being fuzzed.

Every post must succeed and appear in the log. The nodes must stay up, keep their memory growth bounded and report no
internal errors, and their logs must pass verification afterward.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from pathlib import Path

from replicad.client import AsyncClient
from replicad.dev import DevCluster
from tests.fuzz.port import PortFuzz
from tests.support.nodes import TOKEN, raw_logs, running_cluster, same_records, verify_node, wait_in_sync
from tests.support.rawlog import new_id

SETTINGS = {"limits": {"payload": "64KiB"}, "tuning": {"frame_bytes": 128 << 10}}
GROWTH_BYTES = 96 << 20  # allowed per node; gRPC keeps a connection's memory for reuse
POST_S = 10.0
TRIES = 20
PAUSE_S = 0.01


def attacked_cluster(
    directory: Path, *, seed: int, attacks: int = 1 << 62, seconds: float = 1e9, nodes: int = 3
) -> Counter[str]:
    """Attack a cluster and count the outcomes. Raises AssertionError (FindingError) if a check fails."""
    with running_cluster(directory, nodes=nodes, settings=SETTINGS) as cluster:
        pids = {node.name: cluster.pid(node.name) for node in cluster.nodes}
        told = asyncio.run(_attack(cluster, seed, attacks, seconds))
        assert {node.name: cluster.pid(node.name) for node in cluster.nodes} == pids, f"seed {seed}: a node has died"
        cluster.stop()
        for node in cluster.nodes:
            verify_node(cluster, node)
    return told


async def _attack(cluster: DevCluster, seed: int, attacks: int, seconds: float) -> Counter[str]:
    fuzz = PortFuzz([node.address for node in cluster.nodes], token=TOKEN, seed=seed)
    posted: dict[str, tuple[int, bytes]] = {}
    addresses = [node.address for node in cluster.nodes]
    async with raw_logs(cluster) as logs, AsyncClient(addresses, token=TOKEN) as client:
        await fuzz.run(attacks=20)  # warm up, so that one-time allocations do not count as growth
        before = {name: (await log.status()).rss_bytes for name, log in logs.items()}
        honest = asyncio.create_task(_post_on(client, posted))
        try:
            await fuzz.run(attacks=attacks, seconds=seconds)
        finally:
            if not honest.done():
                honest.cancel()
            with suppress(asyncio.CancelledError):
                await honest  # re-raises the error of a failed post
        await wait_in_sync(logs)
        for name, log in logs.items():
            growth = (await log.status()).rss_bytes - before[name]
            assert growth < GROWTH_BYTES, f"seed {seed}: {name} has grown by {growth >> 20} MiB"
        records = await same_records(logs)
    assert posted
    for message_id, (offset, payload) in posted.items():
        assert (records[offset].id, records[offset].payload) == (message_id, payload)
    return fuzz.answers + Counter({"honest posts": len(posted)})


async def _post_on(client: AsyncClient, posted: dict[str, tuple[int, bytes]]) -> None:
    """Post continuously through the client library, which locates the current master."""
    while True:
        message_id = new_id()
        payload = message_id.encode() * 10
        answer = await client.post(payload, id=message_id, write_concern="majority", timeout_s=POST_S)
        posted[message_id] = (answer.offset, payload)
        await asyncio.sleep(PAUSE_S)
