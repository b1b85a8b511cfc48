"""Test that a worker rejects invalid frames from a malicious master, states the reason and remains unchanged."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, replace

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from grpc import aio

from replicad.client import AsyncClient
from replicad.core.messages import Ack, AppendBatch, Fetch, Heartbeat, Refused, Supply, Truncate
from replicad.dev import DevCluster
from replicad.log.batch import Batch
from replicad.log.body import decode_records, encode_records
from replicad.security.signing_key import Signer
from replicad.wire.v1 import log_pb2
from tests.support.fake_master import FakeMaster, MasterLog, signer_of, tree_of
from tests.support.nodes import (
    TOKEN,
    events,
    log_lines,
    raw_logs,
    running_cluster,
    same_records,
    verify_node,
    wait_in_sync,
)
from tests.support.rawlog import RawLog, new_id
from tests.support.tuned_node import READY_IMMEDIATELY
from tests.support.waiting import PATIENCE_S, eventually

WORKER = "node-2"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """Three nodes of which only a worker runs: the test is its master."""
    with running_cluster(
        tmp_path_factory.mktemp("fake"), start=[WORKER], settings={"tuning": READY_IMMEDIATELY}
    ) as made:
        yield made


@dataclass
class Scene:
    """A worker that follows ``master``, and all of whose log is in ``history``; the last batch is not committed."""

    cluster: DevCluster
    worker: RawLog
    master: FakeMaster
    history: MasterLog
    last: Batch

    async def state(self) -> log_pb2.StatusResponse:
        """Return the fields of the status that must not change."""
        state = await self.worker.status()
        measured = ("time_ms", "uptime_ms", "heard_ms", "rss_bytes", "disk_free_bytes", "disk_size_bytes", "progress")
        for name in (*measured, "state", "detail", "nodes", "master", "master_address"):
            state.ClearField(name)
        return state

    @property
    def stranger(self) -> Signer:
        """A valid key that belongs to no node."""
        return Signer(self.history.signer.name, Ed25519PrivateKey.generate())

    def next(self) -> Batch:
        """A batch that the worker would take, of three records."""
        return self.history.copy().batch(new_id(), new_id(), new_id())


@pytest.fixture
async def scene(cluster: DevCluster) -> AsyncIterator[Scene]:
    """Let each test act as the master of a separate epoch."""
    if cluster.pid(WORKER) is None:
        await asyncio.to_thread(cluster.start, WORKER)
    node = cluster.node(WORKER)
    async with RawLog(node.address, token=TOKEN) as worker, FakeMaster(node.address, token=TOKEN) as master:
        before = await worker.status()
        history = MasterLog(signer_of(cluster.node("node-1")), epoch=before.epoch + 1)
        history.tree = tree_of(node)
        promise = await master.promised(history.epoch)
        assert (promise.node, promise.size, promise.root) == (WORKER, history.tree.size, history.tree.root())
        first = history.batch(new_id(), new_id(), new_id())
        last = history.batch(new_id(), new_id(), new_id())
        await master.append(first, commit_size=first.first_offset)
        await master.append(last, commit_size=first.end)
        if promise.partial:
            await master.send(Heartbeat(first.end, 0, whole=True))
            assert [await master.receive(), await master.receive()] == [
                Ack(last.end, 0, partial=True),
                Ack(last.end, 0),
            ]
        yield Scene(cluster, worker, master, history, last)


# --- batches that fail a check --------------------------------------------------------------------------------------


def fork(scene: Scene) -> Batch:
    """A batch at the right place, rightly signed, of a log with another past."""
    other = MasterLog(scene.history.signer, epoch=scene.history.epoch)
    other.batch(*(new_id() for _ in range(scene.history.tree.size)))
    return other.batch(new_id())


def fork_of_a_stranger(scene: Scene) -> Batch:
    return scene.history.copy(signer=scene.stranger).batch(new_id())


def payload_changed(scene: Scene) -> Batch:
    batch = scene.next()
    records = decode_records(batch.body)
    return replace(batch, body=encode_records(replace(records, payloads=[*records.payloads[:2], b"other"])))


@pytest.mark.parametrize(
    ("reason", "make"), [("root", fork), ("signature", fork_of_a_stranger), ("payload", payload_changed)]
)
async def test_batch_that_fails_a_check_is_rejected_and_changes_nothing(
    scene: Scene, reason: str, make: Callable[[Scene], Batch]
) -> None:
    """Checked on the wire and on disk. See also unit/log/test_check.py and property/test_batch_tamper.py."""
    before, noted = await scene.state(), len(log_lines(scene.cluster.node(WORKER)))

    await scene.master.send(AppendBatch(make(scene), before.commit_size))
    refused = await scene.master.rejection()

    assert (refused.reason, refused.promised_epoch) == (reason, scene.history.epoch)
    assert await scene.state() == before
    told = [line for line in log_lines(scene.cluster.node(WORKER))[noted:] if " event=refused " in line]
    assert len(told) == 1
    assert f" reason={reason} " in told[0]
    await accepts_a_valid_batch(scene)


async def accepts_a_valid_batch(scene: Scene) -> None:
    """Check that the worker still accepts a valid batch, in the same epoch."""
    async with FakeMaster(scene.worker.address, token=TOKEN) as honest:
        promise = await honest.promised(scene.history.epoch)
        assert (promise.size, promise.root) == (scene.history.tree.size, scene.history.tree.root())
        batch = scene.history.batch(new_id())
        await honest.append(batch)
        assert (await scene.state()).root == batch.root


# --- frames that are none, and questions out of place -----------------------------------------------------------------


async def test_a_matching_log_is_not_truncated_again(scene: Scene) -> None:
    """The master's batches have confirmed the log, so a truncation would drop records that the master has."""
    before = await scene.state()

    await scene.master.send(Truncate(scene.last.first_offset))

    assert (await scene.master.rejection()).reason == "align"
    assert await scene.state() == before


async def test_a_commit_size_beyond_the_log_is_capped_at_its_end(scene: Scene) -> None:
    await scene.master.send(Heartbeat(1 << 40, 7))
    assert await scene.master.receive() == Ack(scene.last.end, 7)
    assert (await scene.state()).commit_size == scene.last.end


async def test_response_to_a_fetch_is_bounded(scene: Scene) -> None:
    large = [scene.history.batch(new_id(), payloads=[bytes(500_000)]) for _ in range(6)]
    await scene.master.append(*large)

    await scene.master.send(Fetch(large[0].first_offset, (1 << 63) - 1))

    supply = await scene.master.receive()
    assert isinstance(supply, Supply)
    assert list(supply.batches) == large[: len(supply.batches)]
    assert sum(len(batch.body) for batch in supply.batches) < 2 << 20  # READ_BYTES and a batch


# --- the wrong Prepare ----------------------------------------------------------------------------------------------


async def test_prepare_from_another_node_is_rejected_and_the_promise_is_kept(scene: Scene) -> None:
    """The other rejection reasons are covered by unit/core/test_worker.py."""
    before = await scene.state()
    async with FakeMaster(scene.worker.address, token=TOKEN) as other:
        answer = await other.prepare(scene.history.epoch, master="node-3")

        assert isinstance(answer, Refused)
        assert (answer.reason, answer.promised_epoch) == ("epoch", scene.history.epoch)
        assert await other.receive() is None

    assert await scene.state() == before
    await scene.master.append(scene.history.batch(new_id()))  # the worker still follows its master


async def test_a_promise_survives_kill_9(scene: Scene) -> None:
    await asyncio.to_thread(scene.cluster.kill, WORKER)
    await asyncio.to_thread(scene.cluster.start, WORKER)

    async with FakeMaster(scene.worker.address, token=TOKEN) as late:
        answer = await late.prepare(scene.history.epoch - 1)
        assert isinstance(answer, Refused)
        assert (answer.reason, answer.promised_epoch) == ("epoch", scene.history.epoch)


@pytest.mark.parametrize("token", ["", "wrong-token"])
async def test_stream_without_the_token_is_rejected(scene: Scene, token: str) -> None:
    before = await scene.state()
    async with FakeMaster(scene.worker.address, token=token) as stranger:
        with pytest.raises(aio.AioRpcError) as caught:
            await stranger.receive()
    assert caught.value.code().name == "UNAUTHENTICATED"
    assert await scene.state() == before


# --- the end: a master that contradicts itself, and one that is real ------------------------------------------------


async def test_a_request_to_truncate_committed_records_stops_the_worker_without_loss(
    scene: Scene,
) -> None:
    """See semantics.md: this node or that master has the wrong log, and an operator must decide."""
    before = await scene.state()
    assert before.commit_size
    pid = scene.cluster.pid(WORKER)
    async with FakeMaster(scene.worker.address, token=TOKEN) as other:
        await other.promised(scene.history.epoch + 1)
        await other.send(Truncate(before.commit_size - 1))
        await eventually(lambda: _has_ended(scene.cluster), what="the worker stops")

    assert pid is not None
    assert scene.cluster.describe_exit(pid) == "exited with status 1"
    assert events(scene.cluster.node(WORKER))[-3:] == ["fatal", "stopping", "stopped"]
    await asyncio.to_thread(scene.cluster.start, WORKER)
    after = await scene.state()
    assert (after.size, after.root, after.epoch) == (before.size, before.root, scene.history.epoch + 1)


async def _has_ended(cluster: DevCluster) -> bool:
    return cluster.pid(WORKER) is None


async def test_promoted_empty_node_fetches_worker_log_before_becoming_active(
    scene: Scene,
) -> None:
    before = await scene.state()
    await asyncio.to_thread(scene.cluster.start, "node-1")
    await asyncio.to_thread(scene.cluster.start, "node-3")
    async with AsyncClient(scene.cluster.node("node-1").address, token=TOKEN, timeout_s=PATIENCE_S) as client:

        async def refuses_to_begin() -> bool:
            return f"cannot create a new log: {WORKER} already has one" in (await client.status()).detail

        await eventually(refuses_to_begin, what="two empty nodes begin no second log")
        await client.promote(scene.cluster.node("node-1").address, accept_data_loss=True)

    async with raw_logs(scene.cluster) as logs:
        level = await wait_in_sync(logs, size=before.size + 1)
        records = await same_records(logs)
        assert [record.id for record in records[before.size :]] == [f"replicad:epoch:{level.epoch}"]
        assert level.epoch > before.epoch
    await asyncio.to_thread(scene.cluster.stop)
    reports = [await asyncio.to_thread(verify_node, scene.cluster, node) for node in scene.cluster.nodes]
    assert {report.root for report in reports} == {level.root}
