"""Faults that restore a node's disk from a snapshot.

replicad/core/rollback.py guarantees detection if the node had heard from all its peers before the snapshot and they saw
it running afterward. These faults poll the rollback counters until that condition is just met, so they test the
shortest rollback that must be detected.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from tests.faults.history import Violation
from tests.faults.nemesis import Fault, Nemesis, expect_no_master
from tests.faults.records import is_partial, stamps_of
from tests.faults.workload import reports_rollback

PATIENCE_S = 30.0  # a step takes a few peer checks, and a link may still be recovering from the previous fault


async def _wait_until(condition: Callable[[], bool], failure: str) -> None:
    """Poll ``condition`` in a thread, because it reads files. Raises Violation on timeout."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + PATIENCE_S
    while not await asyncio.to_thread(condition):
        if loop.time() > deadline:
            raise Violation(f"after {PATIENCE_S:g} s, {failure}")
        await asyncio.sleep(0.2)


async def _take_snapshot(nemesis: Nemesis, name: str) -> None:
    """Snapshot a running node's disk, then wait until every peer has stored a newer rollback counter for it."""
    cluster = nemesis.cluster
    data_dir = cluster.nodes[name].data_dir
    witnesses = {other: cluster.nodes[other].data_dir for other in cluster.names if other != name}
    await _wait_until(
        lambda: not is_partial(data_dir) and stamps_of(data_dir).excused.keys() >= witnesses.keys(),
        f"{name} is partial, or has not heard from all other nodes",
    )

    cluster.signal(name, signal.SIGSTOP)  # like a hypervisor pausing a VM
    try:
        await nemesis.call(cluster.disks[name].take_snapshot)
    finally:
        cluster.signal(name, signal.SIGCONT)

    stamps = await asyncio.to_thread(stamps_of, data_dir)
    highest = max(stamps.own, *stamps.excused.values())
    await _wait_until(
        lambda: all(stamps_of(directory).heard.get(name, 0) > highest for directory in witnesses.values()),
        f"not all nodes have stored a new stamp of {name}",
    )
    await nemesis.recovered()  # the pause may have caused a failover


@asynccontextmanager
async def _restored(nemesis: Nemesis, name: str) -> AsyncIterator[None]:
    """Start a stopped node from its snapshot. It must log the rollback, and recover automatically after the block."""
    cluster = nemesis.cluster
    await nemesis.call(cluster.roll_back, name)
    cluster.start(name)
    await _wait_until(
        lambda: cluster.logged_rollbacks(name) >= cluster.rollbacks[name], f"{name} has not logged its rollback"
    )
    yield
    await nemesis.recovered()
    while reports_rollback(await nemesis.status(name)):  # noqa: ASYNC110 - another process
        await asyncio.sleep(0.2)
    cluster.recovering.remove(name)


async def _roll_back_alone(nemesis: Nemesis, name: str) -> str:
    """Roll back one node while the others run. With retention, all records in the snapshot may have expired."""
    await _take_snapshot(nemesis, name)
    has_expired = nemesis.cluster.has_retention and nemesis.rng.random() < 0.3
    size = (await nemesis.status(name)).size
    while has_expired and (await nemesis.status(nemesis.master)).begin <= size:  # noqa: ASYNC110 - another process
        await asyncio.sleep(0.5)
    await nemesis.call(nemesis.cluster.kill, name)
    async with _restored(nemesis, name):
        return f"{name}, to expired records" if has_expired else name


async def worker_rolled_back(nemesis: Nemesis) -> str:
    return await _roll_back_alone(nemesis, nemesis.workers()[0])


async def master_rolled_back(nemesis: Nemesis) -> str:
    return await _roll_back_alone(nemesis, nemesis.master)


async def rolled_back_quorum(nemesis: Nemesis) -> str:
    """Start a majority in which no node has the latest acknowledged posts.

    One node was rolled back and the others missed the posts. They must not elect a master until the remaining nodes
    return.
    """
    cluster = nemesis.cluster
    restored = nemesis.victim()
    await _take_snapshot(nemesis, restored)
    behind = [name for name in nemesis.workers() if name != restored][: len(cluster.names) // 2]
    for name in behind:
        await nemesis.call(cluster.kill, name)
    if not await nemesis.workload.post(nemesis.client, "majority"):
        raise Violation(f"posts stop without {', '.join(behind)}")

    await nemesis.call(cluster.kill_all)
    for name in behind:
        cluster.start(name)
    async with _restored(nemesis, restored):
        await expect_no_master(nemesis, behind, without_vote=restored)
        if not reports_rollback(await nemesis.status(restored)):
            raise Violation(f"the status of {restored} does not report its rollback")
        for name in cluster.names:
            cluster.start(name)
    return f"{restored} restored, {', '.join(behind)} behind"


ROLLBACK_FAULTS: dict[str, Fault] = {
    "worker rolled back": worker_rolled_back,
    "master rolled back": master_rolled_back,
    "rolled back, no quorum": rolled_back_quorum,
}
