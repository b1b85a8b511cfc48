"""Test that a master ignores a malicious worker's acknowledgments for records that it cannot have stored."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from replicad.core.messages import (
    Ack,
    AppendBatch,
    Fetch,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    RootAnswer,
    RootQuery,
    Supply,
    Truncate,
    Truncated,
)
from replicad.dev import DevCluster
from replicad.errors import WriteConcernTimeout
from replicad.log.tree import EMPTY_ROOT
from replicad.security.signing_key import Signer
from tests.support.fake_master import MasterLog
from tests.support.fake_worker import Behavior, fake_worker
from tests.support.nodes import TOKEN, events, log_lines, raw_logs, running_cluster, wait_in_sync
from tests.support.rawlog import RawLog, new_id
from tests.support.waiting import eventually

FAKE = "node-2"
FAR = 1 << 40


@pytest.fixture
def settings() -> Mapping[str, object]:
    return {"failover": "manual", "timeouts": {"unhealthy": "2m"}}


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory, settings: Mapping[str, object]) -> Iterator[DevCluster]:
    """Nothing runs yet: the test plays one of the workers."""
    with running_cluster(tmp_path_factory.mktemp("fake"), settings=settings, start=()) as made:
        yield made


def empty(node: str = FAKE) -> Promise:
    return Promise(node, 0, 0, EMPTY_ROOT, 0)


async def follow_and_claim(hear: Callable[[], Awaitable[Any]], say: Callable[[Any], Awaitable[None]]) -> None:
    """Follows as a worker does, but stores nothing, and claims to have far more than it was ever sent."""
    while (frame := await hear()) is not None:
        match frame:
            case PreVote():
                await say(PreVoteReply(FAKE, 0, "", 0, 0, asked_ms=frame.uptime_ms))
            case Prepare():
                await say(Ack(FAR, 0))  # before any Promise
                await say(empty())
                await say(Ack(FAR, FAR))
            case Truncate():
                await say(Truncated(FAR))
                await say(Truncated(frame.size))
                await say(Ack(FAR, 0))
            case AppendBatch():
                await say(Ack(FAR, 0))
                await say(RootAnswer(FAR, EMPTY_ROOT))
                await say(Supply((), FAR))
            case _:
                pass


async def test_an_ack_beyond_the_sent_records_does_not_count(cluster: DevCluster) -> None:
    async with fake_worker(cluster.node(FAKE).address, follow_and_claim):
        await asyncio.to_thread(cluster.start, "node-1", "node-3")
        await asyncio.to_thread(cluster.wait_open, whole=True)
        async with RawLog(cluster.master.address, token=TOKEN) as log:
            message_id = new_id()
            assert (await log.post(b"for all", id=message_id, w=2)).nodes == 2
            with pytest.raises(WriteConcernTimeout) as caught:
                await log.post(b"for all", id=message_id, w=3, timeout_s=1.0)
            assert caught.value.nodes == 2

            await asyncio.to_thread(cluster.kill, "node-3")
            await log.post(b"for a majority", id=(stored := new_id()), w=1)
            with pytest.raises(WriteConcernTimeout) as caught:
                await log.post(b"for a majority", id=stored, w=2, timeout_s=0.5)
            assert caught.value.nodes == 1
            state = await log.status()
            assert state.commit_size < state.size


async def say_garbage(hear: Callable[[], Awaitable[Any]], say: Callable[[Any], Awaitable[None]]) -> None:
    await hear()
    await say(b"\xff" * 50)
    await hear()


async def claim_to_be_another(hear: Callable[[], Awaitable[Any]], say: Callable[[Any], Awaitable[None]]) -> None:
    await hear()
    await say(empty("node-3"))
    await hear()


async def end_at_once(hear: Callable[[], Awaitable[Any]], say: Callable[[Any], Awaitable[None]]) -> None:
    del hear, say


async def test_a_worker_that_sends_garbage_is_redialled_with_backoff_and_delays_no_post(
    cluster: DevCluster,
) -> None:
    nonsense: list[Behavior] = [say_garbage, claim_to_be_another, end_at_once]
    streams = 0

    async def behave(hear: Callable[[], Awaitable[Any]], say: Callable[[Any], Awaitable[None]]) -> None:
        nonlocal streams
        streams += 1
        await nonsense[streams % len(nonsense)](hear, say)

    await asyncio.to_thread(cluster.start)
    await asyncio.to_thread(cluster.kill, FAKE)
    await asyncio.to_thread(cluster.stop, "node-3")
    config = cluster.node("node-3").config_file  # so that only the master's streams are counted
    config.write_text(config.read_text().replace(cluster.node(FAKE).address, "127.0.0.1:1"))
    async with fake_worker(cluster.node(FAKE).address, behave):
        await asyncio.to_thread(cluster.start, "node-3")
        async with RawLog(cluster.master.address, token=TOKEN) as log:
            await eventually(lambda: _more_than(lambda: streams, 4), what="the wait between two has grown")
            before, lines = streams, len(log_lines(cluster.master))
            began = asyncio.get_running_loop().time()
            for _ in range(100):
                assert (await log.post(b"with the other one", w=2)).nodes == 2
            await eventually(lambda: _more_than(lambda: streams, before + 5), what="it is dialled again")
            dialled, told = streams - before, len(log_lines(cluster.master)) - lines
            passed_s = asyncio.get_running_loop().time() - began
            health = {node.name: node.health for node in (await log.status()).nodes}
        assert health["node-3"] == "HEALTHY"
        assert dialled <= 2 + passed_s / 0.1, "the longest wait is 300 ms, with jitter"
        assert told <= 4 * (dialled + 1)


async def _more_than(number: Callable[[], int], least: int) -> bool:
    return number() > least


async def claim_a_forged_log(hear: Callable[[], Awaitable[Any]], say: Callable[[Any], Awaitable[None]]) -> None:
    """Claim to be ahead of an opening master, and supply batches that no node has signed."""
    forged = MasterLog(Signer("node-3", Ed25519PrivateKey.generate()), epoch=1)
    batches = (forged.batch(new_id(), new_id()), forged.batch(new_id()))
    while (frame := await hear()) is not None:
        match frame:
            case PreVote():
                await say(PreVoteReply(FAKE, 0, "", 0, 0, asked_ms=frame.uptime_ms))  # else nobody would open over it
            case Prepare():
                await say(Promise(FAKE, 1, forged.tree.size, forged.tree.root(), 0))
            case RootQuery(size=0):
                await say(RootAnswer(0, EMPTY_ROOT))
            case Fetch():
                await say(Supply(batches, forged.tree.size))


async def test_opening_master_rejects_a_forged_tail(cluster: DevCluster) -> None:
    async with fake_worker(cluster.node(FAKE).address, claim_a_forged_log):
        await asyncio.to_thread(cluster.start, "node-1", "node-3", wait=False)

        async def refused() -> bool:
            return "refused" in events(cluster.master)

        await eventually(refused, what="the forged tail is refused")
        async with RawLog(cluster.master.address, token=TOKEN) as log:
            state = await log.status()
            assert (state.state, state.size) == ("opening", 0)

    await asyncio.to_thread(cluster.start, FAKE)  # and now the real one
    async with raw_logs(cluster) as logs:
        await wait_in_sync(logs, size=1)
        assert [record.id for record in (await logs["node-1"].list()).records] == ["replicad:epoch:1"]
