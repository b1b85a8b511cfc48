"""Tests for deduplication, including after failures: a retry returns the original offset, and new content conflicts."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

import pytest

from replicad.dev import DevCluster
from replicad.errors import BadRequest, IdConflict
from replicad.v1.log_pb2 import PostResponse
from tests.support.nodes import TOKEN, wait_in_sync
from tests.support.rawlog import RawLog, new_id
from tests.support.waiting import PATIENCE_S

Logs = dict[str, RawLog]

# More than the master keeps in memory (Settings.recent_ids and a quarter): the index on disk must know the oldest.
BEYOND_MEMORY = 50_000


class Message(NamedTuple):
    id: str
    payload: bytes
    headers: dict[str, str]


def some_message() -> Message:
    return Message(new_id(), b"the content", {"kind": "test", "part": "1"})


async def post(log: RawLog, message: Message, *, w: str | int = "majority") -> PostResponse:
    return await log.post(message.payload, id=message.id, headers=message.headers, w=w, timeout_s=PATIENCE_S)


@pytest.mark.parametrize("settings", [{"failover": "manual"}], ids=["manual"])
async def test_a_retry_after_kill_9_of_all_nodes_gets_the_original_offset(cluster: DevCluster, logs: Logs) -> None:
    message = some_message()
    original = await post(logs["node-1"], message)

    await asyncio.to_thread(cluster.kill)
    await asyncio.to_thread(cluster.start)
    again = await post(logs["node-1"], message)

    assert (again.offset, again.duplicate) == (original.offset, True)
    with pytest.raises(IdConflict) as caught:
        await post(logs["node-1"], message._replace(payload=b"other content"))
    assert caught.value.offset == original.offset


async def test_a_retry_of_a_record_that_is_only_on_disk_gets_the_original_offset(logs: Logs) -> None:
    message = Message("0-" + new_id(), b"old", {})  # a smaller id than all that follow
    original = await post(logs["node-1"], message)
    async with logs["node-1"].post_stream() as stream:
        for _ in range(BEYOND_MEMORY // 2000):
            await stream.send([new_id() for _ in range(2000)], [b""] * 2000, w=1, timeout_s=PATIENCE_S)
        for _ in range(BEYOND_MEMORY // 2000):
            assert (await stream.result()).error is None

    again = await post(logs["node-1"], message)
    assert (again.offset, again.duplicate) == (original.offset, True)
    with pytest.raises(IdConflict) as caught:
        await post(logs["node-1"], message._replace(payload=b"new"))
    assert caught.value.offset == original.offset


async def test_concurrent_posts_of_one_id_are_stored_once(logs: Logs) -> None:
    message = some_message()
    others = [RawLog(logs["node-1"].address, token=TOKEN) for _ in range(8)]
    try:
        posted = await asyncio.gather(*(post(log, message) for log in others for _ in range(8)))
    finally:
        await asyncio.gather(*(log.channel.close() for log in others))

    assert len({each.offset for each in posted}) == 1
    assert sorted(each.duplicate for each in posted) == [False] + [True] * 63
    assert [record.id for record in (await logs["node-1"].list()).records].count(message.id) == 1


async def test_reserved_id_is_rejected(logs: Logs) -> None:
    with pytest.raises(BadRequest):
        await logs["node-1"].post(b"", id="replicad:epoch:1")
    assert (await logs["node-1"].outcome("replicad:epoch:1")).offset == 0


async def test_every_node_reports_the_outcome_of_an_id(logs: Logs) -> None:
    message_id = new_id()
    posted = await logs["node-1"].post(b"ask for it", id=message_id, w=3)
    await wait_in_sync(logs, size=posted.offset + 1)

    for log in logs.values():
        outcome = await log.outcome(message_id)
        record = (await log.list(posted.offset, limit=1)).records[0]
        assert (outcome.offset, outcome.committed) == (posted.offset, True)
        assert (outcome.epoch, outcome.time.ToMilliseconds()) == (record.epoch, record.time_ms)
