"""Repeatedly kill -9 random nodes under load, then check the logs against every client response.

Set REPLICAD_KILL_ROUNDS to change the number of rounds (default 12), and REPLICAD_KILL_SEED to override the seed that
CI uses. The test prints both. The seed determines which nodes fail and for how long, but not which posts are in flight.
"""

from __future__ import annotations

import asyncio
import os
import random
import signal
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from grpc import aio

from replicad.client import AsyncClient
from replicad.dev import DevCluster
from replicad.errors import ServiceError
from tests.support.ledger import Ledger
from tests.support.nodes import TOKEN, events, raw_logs, running_cluster, verify_node, wait_in_sync
from tests.support.rawlog import RawLog
from tests.support.waiting import PACE_S, eventually

ROUNDS = int(os.environ.get("REPLICAD_KILL_ROUNDS", "12"))
SEED = int(os.environ.get("REPLICAD_KILL_SEED", "20260101"))

CLIENTS = 3
AT_ONCE = 4  # posts of one client under way
MORE = 40  # acknowledged before the next round begins
POST_S = 2.0  # shorter than some of the master's absences, longer than others
CONCERNS: tuple[int | str, ...] = (1, 1, 2, 2, 3, "majority", "majority", "all")
AGAIN_AFTER = 5  # unknown ones that a client keeps before it posts the oldest of them again

# What a round does: to whom, and how. Most deaths are lonely; some are of a majority, some of all.
VICTIMS = (
    ("node-1",),
    ("node-2",),
    ("node-3",),
    ("node-1", "node-2"),
    ("node-2", "node-3"),
    ("node-1", "node-2", "node-3"),
)
WEIGHTS = (4, 4, 4, 2, 2, 1)
STOPPED_SHARE = 0.15  # of the rounds: SIGSTOP and SIGCONT, in place of kill -9


@pytest.fixture
def settings() -> Mapping[str, object]:
    """The checker expects every acknowledged record, also at w=1, and a failover may lose these."""
    return {"failover": "manual"}


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory, settings: Mapping[str, object]) -> Iterator[DevCluster]:
    with running_cluster(tmp_path_factory.mktemp("kill"), settings=settings) as made:
        yield made


class Load:
    """Clients that post and read until stopped, recording the responses."""

    def __init__(self, cluster: DevCluster, ledger: Ledger, rng: random.Random) -> None:
        self._cluster, self._ledger, self._rng = cluster, ledger, rng
        self.over = False
        self.counts: Counter[str] = Counter()

    def new_id(self) -> str:
        """Return a random id, which the master must look up, or a rising one, which it need not."""
        if self._rng.random() < 0.3:
            return f"f{self._rng.randbytes(15).hex()}"
        return f"e{len(self._ledger.offsets) + len(self._ledger.unknown):012d}-{uuid.uuid4()}"

    async def post_through_the_library(self, client: AsyncClient) -> None:
        """Post through the client library, which retries and combines the responses for each message."""
        doubtful: list[str] = []
        while not self.over:
            again = len(doubtful) > AGAIN_AFTER
            message_id = doubtful.pop(0) if again else self.new_id()
            try:
                posted = await client.post(
                    f"payload of {message_id}", id=message_id, write_concern=self._rng.choice(CONCERNS)
                )
            except ServiceError as error:
                self._ledger.failed(message_id, error)
                self.counts[error.name] += 1
            else:
                self._ledger.acknowledged(message_id, posted.offset)
                self.counts["acknowledged again" if again else "acknowledged"] += 1
            if message_id in self._ledger.unknown:
                doubtful.append(message_id)
            await asyncio.sleep(PACE_S)

    async def post_call_by_call(self) -> None:
        """Post without retries and record the master's raw responses. A broken RPC leaves the outcome unknown."""
        async with RawLog(self._cluster.master.address, token=TOKEN) as log:
            while not self.over:
                message_id = self.new_id()
                try:
                    async with asyncio.timeout(POST_S):
                        posted = await log.post(
                            f"payload of {message_id}".encode(),
                            id=message_id,
                            w=self._rng.choice(CONCERNS),
                            timeout_s=1,
                        )
                except ServiceError as error:
                    self._ledger.failed(message_id, error)
                    self.counts[f"raw {error.name}"] += 1
                except (aio.AioRpcError, TimeoutError):
                    self._ledger.failed(message_id, None)
                    self.counts["raw broken"] += 1
                else:
                    self._ledger.acknowledged(message_id, posted.offset)
                    self.counts["raw acknowledged"] += 1
                await asyncio.sleep(PACE_S)

    async def read(self, name: str) -> None:
        """Committed reads of a node's newest records."""
        async with RawLog(self._cluster.node(name).address, token=TOKEN) as log:
            offset = 0
            while not self.over:
                try:
                    async with asyncio.timeout(POST_S):
                        page = await log.list(offset)
                except (ServiceError, aio.AioRpcError, TimeoutError):
                    self.counts["reads broken"] += 1
                else:
                    self._ledger.read(name, page.commit_size, page.records)
                    offset = max(0, page.commit_size - 20)
                    self.counts["reads"] += 1
                await asyncio.sleep(PACE_S)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the load within the context, and raise the error of any failed task."""
        async with AsyncExitStack() as stack:
            group = await stack.enter_async_context(asyncio.TaskGroup())
            addresses = self._cluster.client_env()["REPLICAD_ADDRESS"]
            clients = [AsyncClient(addresses, token=TOKEN, timeout_s=POST_S) for _ in range(CLIENTS)]
            tasks = [
                *(self.post_through_the_library(client) for client in clients for _ in range(AT_ONCE)),
                *(self.post_call_by_call() for _ in range(3)),
                *(self.read(node.name) for node in self._cluster.nodes),
            ]
            for task in tasks:
                group.create_task(task)
            try:
                yield
            finally:
                self.over = True
        await asyncio.gather(*(client.close() for client in clients))


async def a_round(cluster: DevCluster, rng: random.Random) -> str:
    """Fail some nodes, wait, and bring them back. They may not be in sync when this returns."""
    names = rng.choices(VICTIMS, WEIGHTS)[0]
    stopped = rng.random() < STOPPED_SHARE
    if stopped:
        for name in cluster.running().keys() & set(names):
            cluster.send_signal(name, signal.SIGSTOP)
    else:
        await asyncio.to_thread(cluster.kill, *names)
    await asyncio.sleep(rng.choice((0.0, 0.1, 0.5, 1.0)))
    if stopped:
        for name in cluster.running().keys() & set(names):
            cluster.send_signal(name, signal.SIGCONT)
    else:
        order = rng.sample(names, len(names))
        await asyncio.to_thread(cluster.start, *order, wait=False)
    return f"{'stopped' if stopped else 'killed'} {' '.join(names)}"


@pytest.mark.timeout(300 + 20 * ROUNDS)
async def test_logs_match_all_responses_after_random_kill_9_under_load(cluster: DevCluster) -> None:
    rng, ledger = random.Random(SEED), Ledger()
    load = Load(cluster, ledger, random.Random(SEED + 1))
    rounds: Counter[str] = Counter()
    try:
        async with load.running():
            for _ in range(ROUNDS):
                rounds[await a_round(cluster, rng)] += 1
                wanted = len(ledger.offsets) + MORE
                await eventually(lambda wanted=wanted: _has(ledger, wanted), what="posts go on")  # type: ignore[misc]
    finally:
        print(f"seed {SEED}, {rounds.total()} rounds: {dict(rounds)}")
        print(f"told: {dict(load.counts)}")

    async with raw_logs(cluster) as logs:
        level = await wait_in_sync(logs)
        ledger.check({name: (await log.list()).records for name, log in logs.items()})
    print(
        f"{level.size} records in epoch {level.epoch}; "
        f"{len(ledger.offsets)} acknowledged, {len(ledger.unknown)} unknown"
    )
    print({node.name: Counter(events(node)) for node in cluster.nodes})

    await asyncio.to_thread(cluster.stop)
    reports = [await asyncio.to_thread(verify_node, cluster, node) for node in cluster.nodes]
    assert {(report.records, report.root) for report in reports} == {(level.size, level.root)}


async def _has(ledger: Ledger, count: int) -> bool:
    return len(ledger.offsets) >= count
