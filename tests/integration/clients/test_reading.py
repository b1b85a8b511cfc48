"""Tests for read levels, min_offset and tailing on each node. A record read as committed must never be lost."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Mapping
from contextlib import suppress

import pytest

from replicad.client import AsyncClient
from replicad.dev import DevCluster
from replicad.errors import BadRequest, NotFound, NotMaster, Unavailable
from replicad.wire.records import Record
from tests.support.nodes import TOKEN, events, log_lines, reload, same_records, wait_in_sync
from tests.support.rawlog import Page, RawLog, new_id
from tests.support.results import all_posted_async, problem_text
from tests.support.tuned_node import set_tuning
from tests.support.waiting import PATIENCE_S, eventually

Logs = dict[str, RawLog]

READ_WAIT_S = 0.5  # where a test is about a read that gives up


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    """The master gives up a silent worker soon, and stays the master without a majority."""
    return {"failover": "manual", "timeouts": {"suspect": "3s", "unhealthy": "4s"}}


async def let_reads_give_up_soon(cluster: DevCluster) -> None:
    """From now on no node has a read wait for longer than READ_WAIT_S."""
    for node in cluster.nodes:
        set_tuning(node.config_file, {"read_wait_s": READ_WAIT_S})
    await reload(cluster, *cluster.running())


async def test_all_nodes_converge_on_the_same_root_after_posts_at_w1(logs: Logs) -> None:
    async with logs["node-1"].post_stream() as stream:
        for _ in range(50):
            await stream.send([new_id() for _ in range(20)], w=1)
        for _ in range(50):
            assert (await stream.result()).error is None

    await wait_in_sync(logs, size=1000)
    await same_records(logs)


async def test_a_read_with_min_offset_on_a_worker_includes_the_latest_post(logs: Logs) -> None:
    for number in range(60):
        message_id, worker = new_id(), f"node-{2 + number % 2}"
        posted = await logs["node-1"].post(b"read it there", id=message_id, w=1)

        for level in ("committed", "local"):
            page = await logs[worker].list(posted.offset, min_offset=posted.offset, level=level)
            assert [page.records[0].offset, page.records[0].id] == [posted.offset, message_id]


async def test_a_read_with_an_unreached_min_offset_times_out(cluster: DevCluster, logs: Logs) -> None:
    size = (await wait_in_sync(logs)).size
    await let_reads_give_up_soon(cluster)
    for name in logs:
        began = time.monotonic()
        with pytest.raises(Unavailable):
            await logs[name].list(0, min_offset=size)
        assert time.monotonic() - began >= READ_WAIT_S


async def test_partitioned_worker_fails_read_of_missing_records(cluster: DevCluster, logs: Logs) -> None:
    await asyncio.to_thread(cluster.kill, "node-1")
    await let_reads_give_up_soon(cluster)
    size = (await logs["node-2"].status()).size

    with pytest.raises(Unavailable):
        await logs["node-2"].list(0, min_offset=size, level="local")


async def test_uncommitted_records_are_visible_only_at_level_local_and_marked(cluster: DevCluster, logs: Logs) -> None:
    master = logs["node-1"]
    committed = await wait_in_sync(logs)
    await asyncio.to_thread(cluster.kill, "node-2", "node-3")
    posted = await master.post(b"on the master alone", w=1)

    page = await master.list(posted.offset)
    assert page == Page(committed.commit_size, [])
    local = await master.list(posted.offset - 1, level="local")
    assert [(record.offset, record.committed) for record in local.records] == [
        (posted.offset - 1, True),
        (posted.offset, False),
    ]
    assert not (await master.outcome(local.records[1].id)).committed

    await asyncio.to_thread(cluster.start, "node-2", "node-3")
    await wait_in_sync(logs, size=posted.offset + 1)
    assert (await logs["node-3"].list(posted.offset)).records == [local.records[1]._replace(committed=True)]


async def test_linearizable_read_on_the_master_includes_every_post_acknowledged_before(logs: Logs) -> None:
    for _ in range(50):
        posted = await logs["node-1"].post(b"answered", w="majority")
        page = await logs["node-1"].list(posted.offset, level="linearizable")
        assert page.records[0].offset == posted.offset


async def test_linearizable_read_includes_post_acknowledged_by_master_alone(logs: Logs) -> None:
    for _ in range(50):
        posted = await logs["node-1"].post(b"answered by one", w=1)
        page = await logs["node-1"].list(posted.offset, level="linearizable")
        assert [record.offset for record in page.records] == [posted.offset]
        assert page.records[0].committed


async def test_a_linearizable_read_on_a_worker_names_the_master(cluster: DevCluster, logs: Logs) -> None:
    with pytest.raises(NotMaster) as caught:
        await logs["node-2"].list(level="linearizable")
    assert (caught.value.code, caught.value.master) == (421, "node-1")
    assert caught.value.master_address == cluster.master.address


async def test_master_without_majority_does_not_serve_linearizable_reads(cluster: DevCluster, logs: Logs) -> None:
    await wait_in_sync(logs)
    await let_reads_give_up_soon(cluster)
    for worker in ("node-2", "node-3"):
        cluster.send_signal(worker, signal.SIGSTOP)

    with pytest.raises(Unavailable) as caught:
        await logs["node-1"].list(level="linearizable")
    assert caught.value.code == 503
    assert (await logs["node-1"].list(level="committed")).records  # it still serves committed records

    cluster.send_signal("node-2", signal.SIGCONT)

    async def answers_again() -> bool:
        with suppress(Unavailable):
            return bool((await logs["node-1"].list(level="linearizable")).records)
        return False

    await eventually(answers_again, what="it is confirmed again")


async def test_a_worker_that_timed_out_is_redialled(cluster: DevCluster, logs: Logs) -> None:
    """Cancelling a stream must not end the reconnect loop, or the worker would never return."""
    seen = len(log_lines(cluster.master))
    cluster.send_signal("node-2", signal.SIGSTOP)

    async def in_log(event: str) -> bool:
        return any(f"event={event} peer=node-2 " in line for line in log_lines(cluster.master)[seen:])

    await eventually(lambda: in_log("peer_lost"), what="the silent worker is given up")
    health = {node.name: node.health for node in (await logs["node-1"].status()).nodes}
    assert health == {"node-1": "self", "node-2": "UNHEALTHY", "node-3": "HEALTHY"}
    posted = await logs["node-1"].post(b"without it", w=2)
    await eventually(lambda: in_log("unreachable"), what="it is dialled again, in vain")
    cluster.send_signal("node-2", signal.SIGCONT)

    await wait_in_sync(logs, size=posted.offset + 1)


async def test_records_read_as_committed_survive_kill_9_of_the_serving_node(cluster: DevCluster, logs: Logs) -> None:
    """This holds without the master too: the node has its commit size on its own disk."""
    for name in ("node-2", "node-3", "node-1"):
        posted = await logs["node-1"].post(new_id().encode(), w=2)
        seen = await logs[name].list(posted.offset, min_offset=posted.offset)
        await asyncio.to_thread(cluster.kill)
        if name == "node-1":  # a master opens with a majority only, but it reads at once
            await asyncio.to_thread(cluster.start, name, wait=False)
        else:
            await asyncio.to_thread(cluster.start, name)

        again = await logs[name].list(posted.offset)
        assert again.records[: len(seen.records)] == seen.records
        assert again.commit_size >= seen.commit_size
        await asyncio.to_thread(cluster.start, *[node.name for node in cluster.nodes if node.name != name])
        await wait_in_sync(logs, size=posted.offset + 1)


async def test_a_tail_on_every_node_returns_all_records_in_order_under_load(cluster: DevCluster, logs: Logs) -> None:
    begin = (await wait_in_sync(logs)).size

    async def follow(address: str) -> list[Record]:
        seen: list[Record] = []
        async with AsyncClient(address, token=cluster.layout.token, timeout_s=PATIENCE_S) as client:
            async for record in client.tail(begin):
                seen.append(record)
                if len(seen) == 500:
                    return seen
        raise AssertionError("a tail has no end")

    tails = [asyncio.create_task(follow(node.address)) for node in cluster.nodes]
    async with AsyncClient(cluster.master.address, token=cluster.layout.token, timeout_s=PATIENCE_S) as client:
        for _ in range(50):
            await asyncio.gather(*(client.post(f"{number}") for number in range(10)))

    first, second, third = await asyncio.wait_for(asyncio.gather(*tails), PATIENCE_S)
    assert first == second == third
    assert [record.offset for record in first] == list(range(begin, begin + 500))
    assert all(record.committed for record in first)


async def test_a_tail_resumes_at_the_right_offset_after_its_node_is_killed(cluster: DevCluster, logs: Logs) -> None:
    begin = (await wait_in_sync(logs)).size
    seen: list[int] = []

    async def follow() -> None:
        async with AsyncClient(
            cluster.node("node-3").address, token=cluster.layout.token, timeout_s=PATIENCE_S
        ) as client:
            async for record in client.tail(begin):
                seen.append(record.offset)
                if len(seen) == 60:
                    return

    tail = asyncio.create_task(follow())
    for number in range(60):
        await logs["node-1"].post(b"follow", w=2)
        if number == 30:
            await asyncio.to_thread(cluster.kill, "node-3")
        elif number == 45:
            await asyncio.to_thread(cluster.start, "node-3")

    await asyncio.wait_for(tail, PATIENCE_S)
    assert seen == list(range(begin, begin + 60))


async def test_an_offset_range_is_exact_also_inside_batches(logs: Logs) -> None:
    async with logs["node-1"].post_stream() as stream:
        await stream.send([f"{new_id()}-{number}" for number in range(100)], w=3)
        first = (await stream.result()).runs[0].first_offset
    await wait_in_sync(logs, size=first + 100)

    for name in logs:
        for start, limit in ((0, 1), (17, 1), (17, 50), (99, 1), (99, 5), (50, 0)):
            records = (await logs[name].list(first + start, limit=limit)).records
            until = min(start + limit, 100) if limit else 100
            assert [record.offset for record in records] == list(range(first + start, first + until))


async def test_a_time_range_returns_exactly_its_records(logs: Logs) -> None:
    offsets = []
    for _ in range(5):
        offsets.append((await logs["node-1"].post(b"timed", w=3)).offset)
        await eventually(lambda: _clock_after(logs, offsets[-1]), what="the clock has moved")
    await wait_in_sync(logs)
    everything = (await logs["node-1"].list()).records
    since, until = (next(r.time_ms for r in everything if r.offset == offset) for offset in (offsets[1], offsets[3]))

    for name in logs:
        page = await logs[name].list(since_ms=since, until_ms=until)
        assert page.records == [record for record in everything if since <= record.time_ms < until]
        assert [record.offset for record in page.records] == offsets[1:3]


async def _clock_after(logs: Logs, offset: int) -> bool:
    record = (await logs["node-1"].list(offset, limit=1)).records[0]
    return time.time_ns() // 1_000_000 > record.time_ms


@pytest.mark.parametrize("level", ["newest", "COMMITTED", "x" * 1000])
async def test_unknown_read_level_is_rejected(logs: Logs, level: str) -> None:
    with pytest.raises(BadRequest):
        await logs["node-2"].list(level=level)


@pytest.mark.parametrize("offset", [1 << 32, (1 << 63) - 1, 1 << 63, (1 << 64) - 1])
async def test_a_read_beyond_the_end_is_empty(logs: Logs, offset: int) -> None:
    size = (await wait_in_sync(logs)).size
    for name in logs:
        assert await logs[name].list(offset) == Page(size, [])
        assert await logs[name].list(offset, limit=(1 << 64) - 1) == Page(size, [])
        assert await logs[name].list(0, since_ms=offset, until_ms=offset) == Page(size, [])


# --- outcome ----------------------------------------------------------------------------------------------------------


async def test_only_a_confirmed_master_says_that_an_id_does_not_exist(cluster: DevCluster, logs: Logs) -> None:
    """Another master may have taken over and acknowledged the id."""
    here, nowhere = new_id(), new_id()
    posted = await logs["node-1"].post(b"here", id=here, w=3)
    for name in ("node-1", "node-2"):  # a worker asks the master
        with pytest.raises(NotFound):
            await logs[name].outcome(nowhere)

    await let_reads_give_up_soon(cluster)
    for worker in ("node-2", "node-3"):
        cluster.send_signal(worker, signal.SIGSTOP)
    assert (await logs["node-1"].outcome(here)).offset == posted.offset
    with pytest.raises(Unavailable, match="majority to confirm"):
        await logs["node-1"].outcome(nowhere)

    await asyncio.to_thread(cluster.kill, "node-1")
    await asyncio.to_thread(cluster.start, "node-1", wait=False)
    await eventually(lambda: _answers(logs["node-1"]), what="node-1 is back")
    with pytest.raises(Unavailable, match="node-1 has no contact with a master"):
        await logs["node-1"].outcome(nowhere)

    for worker in ("node-2", "node-3"):
        cluster.send_signal(worker, signal.SIGCONT)
    await eventually(lambda: _is_nowhere(logs["node-1"], nowhere), what="its epoch is open, and it is confirmed")


async def _is_nowhere(log: RawLog, message_id: str) -> bool:
    try:
        await log.outcome(message_id)
    except Unavailable:
        return False
    except NotFound:
        return True
    raise AssertionError("it has an offset")


async def _answers(log: RawLog) -> bool:
    try:
        return (await log.status()).node != ""
    except Unavailable:
        return False


async def test_truncation_during_a_read_fails_the_read_and_is_not_reported_as_corruption(
    cluster: DevCluster, logs: Logs
) -> None:
    """A slow reader reads at level local while a new master makes this node truncate its unreplicated records."""
    for node in cluster.nodes:
        set_tuning(node.config_file, {"read_bytes": 65536})
    await reload(cluster, "node-1")
    damages = events(cluster.master).count("damaged")
    posted = await logs["node-1"].post(b"everywhere", w=3)
    for worker in ("node-2", "node-3"):
        cluster.send_signal(worker, signal.SIGSTOP)
    async with AsyncClient(cluster.node("node-1").address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        await all_posted_async(client.post_many([bytes(20_000)] * 600, write_concern=1))
        reading = client.list_batches(posted.offset, level="local")
        await anext(reading)  # and no more: the node waits for the reader, with most of it unread
        cluster.send_signal("node-1", signal.SIGSTOP)
        for worker in ("node-2", "node-3"):
            cluster.send_signal(worker, signal.SIGCONT)
        async with AsyncClient(
            [cluster.node(name).address for name in ("node-2", "node-3")], token=TOKEN, timeout_s=PATIENCE_S
        ) as rest:
            await rest.promote(cluster.node("node-2").address, timeout_s=PATIENCE_S)
            await rest.post("of the new epoch")
        cluster.send_signal("node-1", signal.SIGCONT)
        await wait_in_sync({name: logs[name] for name in ("node-2", "node-1", "node-3")})
        async for _ in reading:  # it continues at an offset that was truncated
            pass
    assert problem_text(await logs["node-1"].status(), "damaged") == ""
    assert events(cluster.master).count("damaged") == damages


async def test_client_that_cannot_decode_blocks_is_told_to_upgrade(logs: dict[str, RawLog]) -> None:
    with pytest.raises(BadRequest, match="too old for this node"):
        await logs["node-1"].list(blocks=False)
