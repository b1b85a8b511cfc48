"""Fuzz the ports of a three-node cluster while a well-behaved client posts (see tests/fuzz/port.py).

For a longer run with a random seed, use `make fuzz TARGET=port`.
"""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import grpc
import pytest
from grpc import aio
from grpc_reflection.v1alpha import reflection_pb2

from replicad.core.messages import Ack, AppendBatch, Heartbeat, MasterFrame, RootQuery
from replicad.dev import DevCluster
from replicad.errors import PeerError
from replicad.wire.frames import decode_master_frame, encode_master_frame
from tests.fuzz import port
from tests.fuzz.honest import attacked_cluster
from tests.fuzz.mutate import mutate
from tests.support.fake_master import FakeMaster, MasterLog, signer_of
from tests.support.nodes import TOKEN, running_cluster, verify_node
from tests.support.rawlog import CALL_S, RawLog
from tests.support.tuned_node import READY_IMMEDIATELY

SEED = 20_261_125
ATTACKS = 250
SESSIONS = 40
LAST_PROBE = 99


@pytest.fixture(scope="module")
def settings() -> dict[str, object]:
    return {"failover": "manual"}


async def test_every_method_is_attacked(cluster: DevCluster) -> None:
    """Fails if a new method has no attack."""
    served = await _served(cluster)
    assert served == {method.rpartition("/")[0].removeprefix("/") for method in port.METHODS}


async def _served(cluster: DevCluster) -> set[str]:
    async with aio.insecure_channel(cluster.master.address) as channel:
        info: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(port.METHODS[-1])
        request = reflection_pb2.ServerReflectionRequest(list_services="").SerializeToString()
        (answer,) = [each async for each in info(iter([request]))]
    services = reflection_pb2.ServerReflectionResponse.FromString(answer).list_services_response.service
    return {each.name for each in services} | {name.rpartition("/")[0][1:] for name in port.METHODS[-1:]}


@pytest.mark.slow
def test_an_attacked_cluster_serves_honest_clients_and_its_logs_verify(tmp_path: Path) -> None:
    told = attacked_cluster(tmp_path, seed=SEED, attacks=ATTACKS)
    print(told)
    assert told.total() > ATTACKS
    assert told["honest posts"] >= 20
    for came_through in ("call: OK", "call: INVALID_ARGUMENT", "cancelled_call: cancelled", "compressed: answered"):
        assert told[came_through]


def test_an_attack_is_replayed_by_its_seed_and_number() -> None:
    fuzz = [port.PortFuzz(["127.0.0.1:1"], token=TOKEN, seed=SEED) for _ in range(2)]
    made = [each._requests(port.METHODS[0], random.Random(f"{SEED} 7")) for each in fuzz]
    assert made[0] == made[1]


@pytest.mark.parametrize("seed", [SEED])
async def test_a_worker_stores_only_signed_data_from_mutated_frames(tmp_path: Path, seed: int) -> None:
    """A fake master with the token and the key sends mutated frames to a single worker."""
    with running_cluster(tmp_path, start=["node-2"], settings={"tuning": READY_IMMEDIATELY}) as cluster:
        rng, history = random.Random(seed), MasterLog(signer_of(cluster.node("node-1")))
        address = cluster.node("node-2").address
        signed = [history.batch(f"id-{number}", f"more-{number}") for number in range(6)]
        roots = {0, *(batch.root for batch in signed)}
        epoch = 1
        for session in range(SESSIONS):
            async with FakeMaster(address, token=TOKEN) as master:
                promise = await master.promised(epoch)
                assert promise.size in {0, *(batch.end for batch in signed)}, f"seed {seed}, session {session}"
                assert not promise.size or promise.root in roots
                batches = [AppendBatch(batch, 0) for batch in signed if batch.end > promise.size]
                frames: list[MasterFrame] = [*batches[:2], Heartbeat(0, 7), RootQuery(1)]
                await _send_mutated(master, list(map(encode_master_frame, frames)), rng)
        async with FakeMaster(address, token=TOKEN) as master:  # and it still takes what is right
            promise = await master.promised(epoch)
            rest = [batch for batch in signed if batch.first_offset >= promise.size]
            await master.append(*rest or [history.batch("the-last")])
            async with RawLog(address, token=TOKEN) as log:
                assert (await log.status()).state == "following"
        await asyncio.to_thread(cluster.stop)
        assert verify_node(cluster, cluster.node("node-2")).records >= signed[-1].end


async def _send_mutated(master: FakeMaster, frames: list[bytes], rng: random.Random) -> None:
    """Send mutated frames until the worker closes the stream or responds to the final heartbeat."""
    last = asyncio.Event()
    try:
        async with asyncio.timeout(CALL_S), asyncio.TaskGroup() as both:
            # Read concurrently, because a write can block until the responses are read.
            both.create_task(_read_until_answered(master, last))
            for _ in range(6):
                data = mutate(rng.choice(frames), rng, frames) if rng.random() < 0.7 else frames[0]
                if _changes_only_the_stream(data):
                    await master.send(data)
            last.set()
            await master.send(Heartbeat(0, LAST_PROBE))
    except* asyncio.InvalidStateError:  # ended by the worker before a frame was sent
        pass
    except* aio.AioRpcError as ended:  # while one was
        codes = {exc.code() for exc in ended.exceptions if isinstance(exc, aio.AioRpcError)}
        assert codes <= {grpc.StatusCode.CANCELLED, grpc.StatusCode.INTERNAL}, ended.exceptions  # noqa: PT017 - ended by it


async def _read_until_answered(master: FakeMaster, last: asyncio.Event) -> None:
    """A mutated heartbeat may have had a higher probe than the last one, and a worker reports the highest."""
    while (answer := await master.receive()) is not None:
        if last.is_set() and isinstance(answer, Ack) and answer.probe >= LAST_PROBE:
            return


def _changes_only_the_stream(data: bytes) -> bool:
    """Return whether the frame leaves the log unchanged. A worker obeys, for example, a truncation by its master."""
    try:
        frame = decode_master_frame(data)
    except PeerError:
        return True
    return isinstance(frame, AppendBatch | Heartbeat | RootQuery)
