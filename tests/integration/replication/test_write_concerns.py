"""Tests for write concerns on real nodes: durability of acknowledged posts, and waiting for unavailable nodes."""

from __future__ import annotations

import asyncio

import pytest

from replicad.dev import DevCluster
from replicad.errors import Applied, BadRequest, RateLimited, ServiceError, WriteConcernTimeout
from replicad.server.services.post.results import STREAM_FRAMES
from tests.support.nodes import wait_in_sync
from tests.support.rawlog import RawLog, new_id

Logs = dict[str, RawLog]

LONG_S = 3600.0  # a wait for this would exceed the deadline of every call


async def nodes_holding(logs: Logs, offset: int) -> int:
    states = await asyncio.gather(*(log.status() for log in logs.values()))
    return sum(state.size > offset for state in states)


@pytest.mark.parametrize(("w", "least"), [("1", 1), ("2", 2), ("3", 3), ("majority", 2), ("all", 3), ("", 2)])
async def test_post_is_acknowledged_when_w_nodes_have_it_on_disk(logs: Logs, w: str, least: int) -> None:
    for _ in range(20):
        posted = await logs["node-1"].post(b"a message", w=w)

        holding = await nodes_holding(logs, posted.offset)
        assert least <= posted.nodes <= holding
        assert not posted.duplicate


@pytest.mark.parametrize("w", ["4", "0", "-1", "1.5", "+2", " 2", "most", "٢", "2" * 100])
async def test_impossible_write_concern_is_rejected_and_nothing_is_appended(logs: Logs, w: str) -> None:
    before = (await logs["node-1"].status()).size

    with pytest.raises(BadRequest) as caught:
        await logs["node-1"].post(b"a message", w=w)

    assert caught.value.applied is Applied.NO
    assert (await logs["node-1"].status()).size == before


async def posts_in_a_row(log: RawLog, *, w: int, count: int) -> None:
    for _ in range(count):
        await log.post(b"in a row", w=w)


async def test_w3_waits_while_a_worker_is_down_and_w1_and_w2_do_not(cluster: DevCluster, logs: Logs) -> None:
    master = logs["node-1"]
    await asyncio.to_thread(cluster.kill, "node-3")

    waiting = asyncio.create_task(master.post(b"for three", w=3, timeout_s=LONG_S))
    await posts_in_a_row(master, w=1, count=100)
    await posts_in_a_row(master, w=2, count=100)
    assert not waiting.done()

    await asyncio.to_thread(cluster.start, "node-3")
    posted = await waiting
    assert posted.nodes == 3
    assert await nodes_holding(logs, posted.offset) == 3


async def test_a_frame_that_waits_for_w3_does_not_block_later_frames_on_its_stream(
    cluster: DevCluster, logs: Logs
) -> None:
    await asyncio.to_thread(cluster.kill, "node-2")
    async with logs["node-1"].post_stream() as stream:
        first = await stream.send([new_id()], w=3, timeout_s=LONG_S)
        later = [await stream.send([new_id(), new_id()], w=1 + number % 2, timeout_s=LONG_S) for number in range(10)]

        answered = [await stream.result() for _ in later]
        assert sorted(result.sequence for result in answered) == later
        assert all(result.error is None and not result.errors for result in answered)

        await asyncio.to_thread(cluster.start, "node-2")
        last = await stream.result()
        assert (last.sequence, last.error, last.nodes) == (first, None, 3)


async def test_a_timeout_reports_the_offset_and_the_nodes_and_the_record_stays(cluster: DevCluster, logs: Logs) -> None:
    master, message_id = logs["node-1"], new_id()
    await asyncio.to_thread(cluster.kill, "node-3")
    await master.post(b"for three", id=message_id, w=2)

    with pytest.raises(WriteConcernTimeout) as caught:
        await master.post(b"for three", id=message_id, w=3, timeout_s=0.5)

    error = caught.value
    assert (error.code, error.applied, error.nodes) == (504, Applied.YES, 2)
    assert error.offset is not None
    assert (await master.list(error.offset, limit=1)).records[0].id == message_id

    with pytest.raises(WriteConcernTimeout) as again:
        await master.post(b"for three", id=message_id, w=3, timeout_s=0.2)
    assert (again.value.offset, again.value.nodes) == (error.offset, 2)

    await asyncio.to_thread(cluster.start, "node-3")
    retried = await master.post(b"for three", id=message_id, w=3, timeout_s=LONG_S)
    assert (retried.offset, retried.duplicate, retried.nodes) == (error.offset, True, 3)


@pytest.mark.parametrize("settings", [{"failover": "manual"}], ids=["manual"])
async def test_with_both_workers_down_w1_is_acknowledged_and_w2_waits_until_one_is_back(
    cluster: DevCluster, logs: Logs
) -> None:
    master = logs["node-1"]
    await asyncio.to_thread(cluster.kill, "node-2", "node-3")

    alone = await master.post(b"alone", w=1)
    assert alone.nodes == 1
    waiting = asyncio.create_task(master.post(b"for two", w=2, timeout_s=LONG_S))
    await master.post(b"for a majority", id=(stored := new_id()), w=1)
    with pytest.raises(WriteConcernTimeout) as caught:
        await master.post(b"for a majority", id=stored, w="majority", timeout_s=0.3)
    assert caught.value.nodes == 1
    assert not waiting.done()

    await asyncio.to_thread(cluster.start, "node-2")
    assert (await waiting).nodes >= 2


# gRPC cancels a call that the node has not accepted after 30 s. An overloaded machine needs that long for a thousand.
@pytest.mark.parametrize("count", [200, pytest.param(1000, marks=pytest.mark.slow)])
async def test_many_waiting_posts_are_acknowledged_when_the_worker_returns(
    cluster: DevCluster, logs: Logs, count: int
) -> None:
    master = logs["node-1"]
    await asyncio.to_thread(cluster.kill, "node-3")
    waiting = [asyncio.create_task(master.post(b"for three", w=3, timeout_s=LONG_S)) for _ in range(count)]
    await master.post(b"for one", w=1)

    await asyncio.to_thread(cluster.start, "node-3")
    posted = await asyncio.gather(*waiting)
    assert len({each.offset for each in posted}) == count
    assert {each.nodes for each in posted} == {3}
    await wait_in_sync(logs)


async def test_waiting_frames_over_the_limit_of_a_stream_are_rejected_unapplied(
    cluster: DevCluster, logs: Logs
) -> None:
    before = (await wait_in_sync(logs)).size
    await asyncio.to_thread(cluster.kill, "node-3")
    async with logs["node-1"].post_stream() as stream:
        for _ in range(STREAM_FRAMES + 20):
            await stream.send([new_id()], w=3, timeout_s=LONG_S)
        refused = [await stream.result() for _ in range(20)]
        assert {type(result.error) for result in refused} == {RateLimited}
        assert {result.sequence for result in refused} == set(range(STREAM_FRAMES + 1, STREAM_FRAMES + 21))
        assert all(result.error is not None and result.error.applied is Applied.NO for result in refused)

        await asyncio.to_thread(cluster.start, "node-3")
        answered = [await stream.result() for _ in range(STREAM_FRAMES)]
    assert all(result.error is None and not result.errors for result in answered)
    assert (await wait_in_sync(logs)).size == before + STREAM_FRAMES


async def test_maximum_timeout_does_not_delay_the_response(logs: Logs) -> None:
    longest_s = ((1 << 32) - 1) / 1000
    posted = await logs["node-1"].post(b"patient", w=3, timeout_s=longest_s)
    assert posted.nodes == 3


async def test_worker_rejects_bulk_posts_and_names_the_master(cluster: DevCluster, logs: Logs) -> None:
    for worker in ("node-2", "node-3"):
        async with logs[worker].post_stream() as stream:
            with pytest.raises(ServiceError) as caught:
                await stream.result()
        error = caught.value
        assert (error.code, error.name, error.applied) == (421, "NOT_MASTER", Applied.NO)
        assert (error.master, error.master_address) == ("node-1", cluster.master.address)
