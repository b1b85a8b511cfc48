"""Test that a man in the middle between master and worker can delay replication but cannot alter a log.

TLS would normally block the attacker. These tests bypass it so that only the signatures protect the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from dataclasses import dataclass

import pytest
import yaml

from replicad.dev import DevCluster
from replicad.wire.v1 import replication_pb2 as pb
from tests.integration.access.middleman import Middleman, Tamper, honest
from tests.support.nodes import events, log_lines, raw_logs, running_cluster, same_records, verify_node, wait_in_sync
from tests.support.ports import free_ports
from tests.support.rawlog import RawLog
from tests.support.waiting import PATIENCE_S, eventually

VICTIM, OTHER = "node-2", "node-3"
POSTS = 8


@dataclass
class Scene:
    cluster: DevCluster
    logs: dict[str, RawLog]
    middle: Middleman


@pytest.fixture(scope="module")
def diverted(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[DevCluster, str]]:
    """Three nodes; the master takes the address given beside them for VICTIM's."""
    settings = {"failover": "manual", "tuning": {"log_burst": 10_000}}  # each test needs a new log line
    with running_cluster(tmp_path_factory.mktemp("cluster"), start=(), settings=settings) as cluster:
        address = f"127.0.0.1:{free_ports(1)[0]}"
        divert(cluster, address)
        yield cluster, address
        cluster.stop()
        for node in cluster.nodes:
            verify_node(cluster, node)


@pytest.fixture
async def scene(diverted: tuple[DevCluster, str]) -> AsyncIterator[Scene]:
    """All nodes are in sync. The master reaches VICTIM through the proxy, which changes nothing yet."""
    cluster, address = diverted
    async with Middleman(address, cluster.node(VICTIM).address) as middle:
        if not cluster.running():
            await asyncio.to_thread(cluster.start)
        async with raw_logs(cluster) as logs:
            await logs["node-1"].post(b"before", w="all", timeout_s=PATIENCE_S)
            await wait_in_sync(logs)
            yield Scene(cluster, logs, middle)


def divert(cluster: DevCluster, address: str) -> None:
    """Have the master take ``address`` for VICTIM's."""
    file = cluster.node("node-1").config_file
    config = yaml.safe_load(file.read_text())
    next(node for node in config["nodes"] if node["name"] == VICTIM)["address"] = address
    file.write_text(yaml.safe_dump(config))


# --- what he does with batches --------------------------------------------------------------------------------------


def flip(field: str) -> Tamper:
    """One bit in the last byte of this field of every batch; a body's is its last payload's."""

    def meddle(frame: pb.MasterFrame) -> Iterable[pb.MasterFrame]:
        changed = pb.MasterFrame()
        changed.CopyFrom(frame)
        data = bytearray(getattr(changed.append.batch, field))
        data[-1] ^= 1
        setattr(changed.append.batch, field, bytes(data))
        return (changed,)

    return meddle


def replay() -> Tamper:
    """In place of every batch but the first, the first again."""
    first: list[pb.MasterFrame] = []

    def meddle(frame: pb.MasterFrame) -> Iterable[pb.MasterFrame]:
        if not first:
            first.append(frame)
        return (first[0],)

    return meddle


def reorder() -> Tamper:
    """Every two batches in the wrong order."""
    held: list[pb.MasterFrame] = []

    def meddle(frame: pb.MasterFrame) -> Iterable[pb.MasterFrame]:
        held.append(frame)
        if len(held) < 2:
            return ()
        swapped = held[::-1]
        held.clear()
        return swapped

    return meddle


def withhold() -> Tamper:
    """Every other batch."""
    seen: list[None] = []

    def meddle(frame: pb.MasterFrame) -> Iterable[pb.MasterFrame]:
        seen.append(None)
        return () if len(seen) % 2 else (frame,)

    return meddle


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        pytest.param(lambda: flip("body"), "payload", id="flips-a-record"),
        pytest.param(lambda: flip("signature"), "signature", id="flips-the-signature"),
        pytest.param(lambda: flip("root"), "signature", id="flips-the-root"),
        pytest.param(replay, "gap", id="replays"),
        pytest.param(reorder, "gap", id="reorders"),
        pytest.param(withhold, "gap", id="withholds"),
    ],
)
async def test_tampered_batches_are_rejected_delay_no_post_and_leave_no_trace(
    scene: Scene, make: Callable[[], Tamper], reason: str
) -> None:
    logs, middle = scene.logs, scene.middle
    start, told = (await logs["node-1"].status()).size, len(log_lines(scene.cluster.node(VICTIM)))
    middle.tamper = make()
    for number in range(POSTS):  # a majority is the master and OTHER
        await logs["node-1"].post(b"meddled with %d" % number, w="majority")

    async def refused() -> bool:
        lines = log_lines(scene.cluster.node(VICTIM))[told:]
        return any(" event=refused " in line and f" reason={reason}" in line for line in lines)

    await eventually(refused, what=f"{VICTIM} has refused for {reason}; {middle.tampered} meddled with")
    honest_records = {record.offset: record for record in (await logs["node-1"].list(level="local")).records}
    for record in (await logs[VICTIM].list(level="local")).records:
        assert record.payload == honest_records[record.offset].payload  # behind perhaps, never different

    middle.tamper = honest
    await logs["node-1"].post(b"after", w="all", timeout_s=PATIENCE_S)
    await wait_in_sync(logs)
    records = await same_records(logs)
    assert [r.payload for r in records[start:]] == [
        *(b"meddled with %d" % number for number in range(POSTS)),
        b"after",
    ]


async def test_withheld_frames_make_one_worker_lag_and_the_master_reports_it(scene: Scene) -> None:
    logs, middle = scene.logs, scene.middle
    refused = events(scene.cluster.node(VICTIM)).count("refused")
    middle.tamper = lambda _: ()
    posted = await logs["node-1"].post(b"withheld", w="majority")

    async def behind() -> bool:
        state = await logs["node-1"].status()
        return any(node.name == VICTIM and node.lag > 0 for node in state.nodes)

    await eventually(behind, what=f"the master's status has {VICTIM} behind")
    assert posted.offset not in [record.offset for record in (await logs[VICTIM].list(level="local")).records]
    middle.tamper = honest
    await logs["node-1"].post(b"after", w="majority")  # a gap for VICTIM, which begins anew
    await wait_in_sync(logs)
    assert events(scene.cluster.node(VICTIM)).count("refused") > refused
