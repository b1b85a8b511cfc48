"""Tests for min_nodes: with too few reachable nodes, the master rejects posts up front but still serves reads."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

import pytest

from replicad.admin.status import rows_of, verdict_of
from replicad.client.status import status_of
from replicad.dev import DevCluster
from replicad.errors import Applied, Unavailable
from replicad.v1.log_pb2 import PostResponse
from tests.support.nodes import wait_in_sync
from tests.support.rawlog import RawLog, new_id
from tests.support.waiting import eventually

Logs = dict[str, RawLog]


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    return {"failover": "manual", "min_nodes": "majority"}


async def in_reach(master: RawLog, wanted: int) -> bool:
    return sum(node.health in ("self", "HEALTHY") for node in (await master.status()).nodes) == wanted


async def test_without_a_reachable_majority_posts_are_rejected_and_reads_continue(
    cluster: DevCluster, logs: Logs
) -> None:
    master, refused = logs["node-1"], new_id()
    posted = await master.post(b"with all", w=3)
    level = await wait_in_sync(logs, size=posted.offset + 1)
    await asyncio.to_thread(cluster.kill, "node-2", "node-3")
    await eventually(lambda: in_reach(master, 1), what="the master knows that both are gone")

    for w in (1, 2):
        with pytest.raises(Unavailable) as caught:
            await master.post(b"with nobody", id=refused, w=w)
        assert (caught.value.code, caught.value.applied) == (503, Applied.NO)
    state = await master.status()
    assert (state.size, state.root) == (level.size, level.root)
    rows = rows_of({cluster.master.address: status_of(state.SerializeToString())})
    verdict = verdict_of(rows)
    assert (verdict.accepts_posts, verdict.reason) == (False, "min_nodes")
    why = "node-1 rejects them: the master can reach fewer voters than min_nodes"
    assert (verdict.summary, verdict.remedy) == (f"The cluster is not accepting posts: {why}", "start node-2, node-3")
    assert (await master.list(posted.offset)).records[0].payload == b"with all"

    await asyncio.to_thread(cluster.start, "node-3")
    await eventually(lambda: in_reach(master, 2), what="one is back")
    accepted = await eventually(lambda: _accepted(master, refused), what="posts are taken again")
    assert (accepted.offset, accepted.duplicate) == (level.size, False)
    assert not (await master.status()).refusal


async def test_posts_continue_with_one_of_three_nodes_unreachable(cluster: DevCluster, logs: Logs) -> None:
    await wait_in_sync(logs)
    await asyncio.to_thread(cluster.kill, "node-2")
    assert (await logs["node-1"].post(b"with a majority", w=2)).nodes == 2


async def _accepted(master: RawLog, message_id: str) -> PostResponse | None:
    try:
        return await master.post(b"with one", id=message_id, w=2)
    except Unavailable:
        return None
