"""Test that a node with a full disk loses nothing, keeps serving reads and recovers once space is freed.

These tests require root because they mount a small tmpfs as the data directory.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest

from replicad.admin.doctor.files import Site, check_files
from replicad.client import AsyncClient
from replicad.dev import DevCluster
from replicad.dev.layout import CLUSTER
from replicad.errors import (
    Applied,
    DiskFullError,
    OutcomeUnknown,
    ServiceError,
    StorageFull,
    Unavailable,
    WriteConcernTimeout,
)
from replicad.storage.bootstrap import mark_new_cluster
from replicad.storage.sqlite import SqliteStore
from replicad.v1.log_pb2 import PostResponse
from tests.support.commandline import CommandLine
from tests.support.daemon import run
from tests.support.ledger import Ledger
from tests.support.nodes import TOKEN, events, raw_logs, running_cluster, verify_node, wait_in_sync
from tests.support.rawlog import RawLog, new_id
from tests.support.scraping import PATIENT_PORT, get, samples_in
from tests.support.small_disk import LEFT_BYTES, fill, free_bytes, make_room, no_inodes, small_disk
from tests.support.storage_log import external_reader
from tests.support.waiting import PATIENCE_S, eventually

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount the small disk that these tests fill")

RESERVE_BYTES = 4 << 20
PAYLOAD = os.urandom(64 << 10)  # it does not compress, and fills a block alone
LONG_S = 3600.0  # a wait for this would exceed the time limit of the test

Logs = dict[str, RawLog]


@pytest.fixture
def reserve() -> str | int:
    """No reserve: these tests need SQLite and the kernel to run out of space."""
    return 0


@pytest.fixture
def failover() -> str:
    """With manual failover, a master whose disk is full stays the master."""
    return "manual"


@pytest.fixture
def cluster(tmp_path: Path, reserve: str | int, failover: str) -> Iterator[DevCluster]:
    with ExitStack() as stack:
        settings = {
            "tuning": {"read_wait_s": 2.0, **PATIENT_PORT},
            "limits": {"disk_reserve": reserve},
            "failover": failover,
            "timeouts": {"failover": "3s", "suspect": "1m", "unhealthy": "2m"},
        }
        made = stack.enter_context(running_cluster(tmp_path, start=(), metrics=True, settings=settings, mark=False))
        for name in ("node-1", "node-2"):
            stack.enter_context(small_disk(made.node(name).data_dir))
        mark_new_cluster(made.master.data_dir, cluster=CLUSTER, node="node-1")
        made.start()
        yield made
        made.stop()  # before the disks go
        for node in made.nodes:
            verify_node(made, node)


@pytest.fixture
async def logs(cluster: DevCluster) -> AsyncIterator[Logs]:
    async with raw_logs(cluster) as connections:
        await wait_in_sync(connections)
        yield connections


async def post_until_full(log: RawLog, ledger: Ledger) -> ServiceError:
    """Post in groups until the disk is full. Return the rejected post's error."""
    full: list[ServiceError] = []

    async def post_some() -> None:
        while not full:
            message_id = new_id()
            try:
                posted = await log.post(PAYLOAD, id=message_id, w=1, timeout_s=3)
            except ServiceError as error:
                ledger.failed(message_id, error)
                full.append(error)
            else:
                ledger.acknowledged(message_id, posted.offset)

    await asyncio.gather(*(post_some() for _ in range(4)))
    for error in full:
        assert isinstance(error, StorageFull | OutcomeUnknown | WriteConcernTimeout), error
    return full[0]


async def judge(ledger: Ledger, logs: Logs) -> None:
    ledger.check({name: (await log.list()).records for name, log in logs.items()})


async def test_master_with_a_full_disk_rejects_posts_serves_reads_and_recovers(cluster: DevCluster, logs: Logs) -> None:
    master, ledger, port = logs["node-1"], Ledger(), cluster.master.metrics_address
    for round_ in range(2):
        fill(cluster.master)
        await post_until_full(master, ledger)

        with pytest.raises(StorageFull) as caught:
            await master.post(b"small", id=(refused := new_id()), w=1)
        assert (caught.value.code, caught.value.grpc_status) == (507, "RESOURCE_EXHAUSTED")
        assert caught.value.applied is Applied.NO
        ledger.failed(refused, caught.value)
        assert (await master.status()).state == "read-only"
        assert get(port, "/livez")[0] == 200
        assert get(port, "/readyz") == (503, "the master's disk is full\n")
        found = samples_in(get(port, "/metrics")[1])
        assert (found["disk_full"], found["accepts_posts"], found["is_master"]) == (1, 0, 1)
        assert found['posts_total{code="507"}'] > round_
        seen = {record.id for record in (await master.list(level="local")).records}
        assert ledger.offsets.keys() <= seen, "what was acknowledged can be read"
        assert (await master.list()).records
        assert (await master.outcome(next(iter(ledger.offsets)))).offset == next(iter(ledger.offsets.values()))

        make_room(cluster.master)
        message_id = new_id()
        posted = await eventually(partial(post_again, master, message_id), what="posts are taken again")
        ledger.acknowledged(message_id, posted.offset)
        assert events(cluster.master).count("read-only") == round_ + 1
    await wait_in_sync(logs)
    await judge(ledger, logs)


@pytest.mark.parametrize(("reserve", "failover"), [("4MiB", "manual"), ("4MiB", "automatic")])
@pytest.mark.slow
async def test_a_master_with_a_full_disk_hands_over_by_command_or_automatically(
    cluster: DevCluster, logs: Logs, failover: str
) -> None:
    ledger = Ledger()
    fill(cluster.master, left=RESERVE_BYTES + LEFT_BYTES)
    # With the default timeout, the client does not retry a post rejected with STORAGE_FULL.
    async with AsyncClient([node.address for node in cluster.nodes], token=TOKEN) as client:
        if failover == "manual":
            await post_until_full(logs["node-1"], ledger)
            await client.switchover()
        while (await logs["node-3"].status()).master not in ("node-2", "node-3"):
            for posted in await asyncio.gather(client.post(PAYLOAD), client.post(PAYLOAD, write_concern=2)):
                ledger.acknowledged(posted.id, posted.offset)
        posted = await client.post(b"to the new master")
    ledger.acknowledged(posted.id, posted.offset)
    make_room(cluster.master)
    await wait_in_sync(logs)
    await judge(ledger, logs)


async def post_again(log: RawLog, message_id: str) -> PostResponse | None:
    try:
        return await log.post(b"again", id=message_id, w=3, timeout_s=PATIENCE_S)
    except StorageFull:
        return None


async def test_a_worker_with_a_full_disk_lags_and_recovers(cluster: DevCluster, logs: Logs) -> None:
    master, node, ledger = logs["node-1"], cluster.node("node-2"), Ledger()
    fill(node)
    for _ in range(40):
        message_id = new_id()
        posted = await master.post(PAYLOAD, id=message_id, w=2, timeout_s=PATIENCE_S)
        ledger.acknowledged(message_id, posted.offset)

    with pytest.raises(WriteConcernTimeout):
        await master.post(b"for all", w=3, timeout_s=0.5)
    lagging = await logs["node-2"].status()
    assert lagging.size < (await master.status()).size
    page = await logs["node-2"].list()
    assert page.records == (await master.list(limit=len(page.records))).records
    full_lines = events(node).count("refused")
    assert full_lines < 20, "one line an event, and not one a moment"

    make_room(node)
    level = await wait_in_sync(logs)
    assert level.size > lagging.size
    await wait_in_sync(logs)
    assert len((await logs["node-2"].list()).records) == level.size
    for message_id, offset in ledger.offsets.items():
        assert (await logs["node-2"].outcome(message_id)).offset == offset


@pytest.mark.parametrize("reserve", ["4MiB"])
async def test_a_worker_with_a_full_disk_does_not_keep_readers_waiting(cluster: DevCluster, logs: Logs) -> None:
    node = cluster.node("node-2")
    fill(node)

    async def turns_readers_away() -> bool:
        posted = await logs["node-1"].post(b"not for the full one", w=2)
        try:
            await logs["node-2"].list(posted.offset, min_offset=posted.offset)
        except Unavailable as error:
            return "whose disk is full" in error.message
        return False

    await eventually(turns_readers_away, what="the worker stops waiting for records that it cannot store")
    make_room(node)
    await wait_in_sync(logs)


@pytest.mark.parametrize("reserve", [0, "4MiB"])
async def test_default_reads_are_complete_while_the_disks_are_full(cluster: DevCluster, logs: Logs) -> None:
    posted = await logs["node-1"].post(b"the last one", w=3)
    for name in ("node-1", "node-2"):
        fill(cluster.node(name), left=0)
    await post_until_full(logs["node-1"], Ledger())
    for node in cluster.nodes:
        async with AsyncClient(node.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
            assert (await client.count("last")).total == 1
            for records in (client.list(posted.offset), client.list(query="last")):
                first, *_ = [record async for record in records]
                assert (first.offset, first.committed) == (posted.offset, True)
    for name in ("node-1", "node-2"):
        make_room(cluster.node(name))


async def test_readers_do_not_see_a_commit_size_that_a_full_disk_did_not_store(cluster: DevCluster, logs: Logs) -> None:
    """A read with min_offset includes that offset or fails, and a tail does not spin."""
    node = cluster.node("node-2")
    fill(node, left=0)
    posted = await logs["node-1"].post(b"not for the full one", w=2)
    for level in ("committed", "local"):
        read = logs["node-2"].list(posted.offset, min_offset=posted.offset, level=level)
        with suppress(Unavailable):
            assert (await asyncio.wait_for(read, PATIENCE_S)).records[0].offset == posted.offset
    make_room(node)
    await wait_in_sync(logs)


async def test_a_node_killed_with_a_full_disk_starts_when_there_is_space(cluster: DevCluster, logs: Logs) -> None:
    ledger = Ledger()
    fill(cluster.master)
    await post_until_full(logs["node-1"], ledger)
    await asyncio.to_thread(cluster.kill, "node-1")
    make_room(cluster.master)
    await asyncio.to_thread(cluster.start, "node-1")
    async with RawLog(cluster.master.address, token=TOKEN) as log:
        message_id = new_id()
        ledger.acknowledged(message_id, (await log.post(b"again", id=message_id, w=3, timeout_s=PATIENCE_S)).offset)
    await wait_in_sync(logs)
    await judge(ledger, logs)


async def test_no_space_for_the_wal_index_is_not_reported_as_corruption(cluster: DevCluster, logs: Logs) -> None:
    """At startup the node checks the WAL, for which SQLite creates a file."""
    node = cluster.node("node-2")
    for _ in range(20):
        await logs["node-1"].post(PAYLOAD, w=3)
    await asyncio.to_thread(cluster.kill, "node-2")
    (node.data_dir / "log.db-shm").unlink()
    fill(node, left=0)
    with pytest.raises(DiskFullError):
        SqliteStore(node.data_dir, cluster=CLUSTER, node="node-2")
    make_room(node)
    await asyncio.to_thread(cluster.start, "node-2")
    await wait_in_sync(logs)


@pytest.mark.parametrize("reserve", ["4MiB"])
@pytest.mark.slow
async def test_records_leave_space_for_promises(cluster: DevCluster, logs: Logs) -> None:
    node, ledger = cluster.node("node-2"), Ledger()
    fill(cluster.master, left=RESERVE_BYTES + LEFT_BYTES)
    await post_until_full(logs["node-1"], ledger)
    problem = (await logs["node-1"].status()).problems[0]
    assert "limits.disk_reserve sets aside 4 MiB for the node's own state" in problem.text
    assert free_bytes(cluster.master) > RESERVE_BYTES * 2 // 3
    fill(node, left=RESERVE_BYTES // 2)  # others may take of it, records may not
    await asyncio.to_thread(cluster.kill, "node-1")

    async with AsyncClient(cluster.node("node-3").address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        with pytest.raises(
            Unavailable, match=r"node-2 cannot become the master: .* limits.disk_reserve sets aside 4 MiB"
        ):
            await client.promote(node.address, timeout_s=LONG_S)
        with pytest.raises(Unavailable, match="2 of 3 voters must store the epoch's first record"):
            await client.promote(cluster.node("node-3").address, timeout_s=6)  # before it gives up
        status = await logs["node-2"].status()
        assert (status.epoch, status.master) == (2, "node-3"), "it has promised, on a disk that takes no record"
        make_room(node)
        await client.promote(cluster.node("node-3").address, timeout_s=PATIENCE_S)
    await asyncio.to_thread(cluster.start, "node-1")
    assert (await logs["node-1"].status()).epoch == 2, "a full one comes back as a worker"
    assert ledger.offsets.keys() <= {record.id for record in (await logs["node-3"].list(level="local")).records}


@pytest.mark.parametrize("reserve", ["4MiB"])
async def test_space_held_by_another_programs_read_transaction_is_freed_when_it_ends(
    cluster: DevCluster, logs: Logs
) -> None:
    master, ledger = logs["node-1"], Ledger()
    with external_reader(cluster.master.data_dir) as pid:
        await post_until_full(master, ledger)

        async def named() -> bool:
            return f"process {pid} is reading the database" in cluster.master.log_file.read_text()

        await eventually(named, what="the log names the program")
    message_id = new_id()
    posted = await eventually(partial(post_again, master, message_id), what="posts are taken again")
    ledger.acknowledged(message_id, posted.offset)
    await wait_in_sync(logs)
    await judge(ledger, logs)


@pytest.mark.parametrize("reserve", ["4MiB"])
async def test_switchover_to_a_node_with_a_full_disk_is_rejected(cluster: DevCluster, logs: Logs) -> None:
    """The node could promise the epoch, but never open it."""
    await wait_in_sync(logs)
    node = cluster.node("node-2")
    fill(node, left=RESERVE_BYTES // 2)

    async def known() -> bool:
        return "disk_full" in events(node) and not (await logs["node-1"].status()).nodes[1].ready

    await eventually(known, what="it and the master see that its disk is full, though nothing is written")
    async with AsyncClient(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        refusal = "node-2 .*its disk is full"
        with pytest.raises(Unavailable, match=refusal):
            await client.switchover("node-2", timeout_s=LONG_S)
        await client.post(b"and it is open")
        make_room(node)

        async def switched_over() -> bool:
            with suppress(Unavailable):
                return (await client.switchover("node-2", timeout_s=PATIENCE_S)).node == "node-2"
            return False

        await eventually(switched_over, what="with room it is")


async def test_a_disk_without_inodes_counts_as_full_and_says_why(cluster: DevCluster, logs: Logs) -> None:
    master, worker = cluster.master, cluster.node("node-2")

    async def has_logged() -> bool:
        return "out of inodes" in master.log_file.read_text()

    with no_inodes(master):
        await eventually(has_logged, what="the idle master reports its disk")
        assert CommandLine.of(cluster).run("status", "--output", "json").error["reason"] == "disk_full"
        await post_until_full(logs["node-1"], Ledger())
        with pytest.raises(StorageFull):
            await logs["node-1"].post(b"refused", w=1)
        [disk] = [each for each in check_files(Site(master.config_file)) if each.check == "disk"]
        assert (disk.result, "out of inodes" in disk.message, "df -i" in disk.remedy) == ("failed", True, True)

    async def accepts_posts() -> bool:
        return not (await logs["node-1"].status()).obstacle

    await eventually(accepts_posts, what="the master has recovered")
    await logs["node-1"].post(b"stored", w=3)
    cluster.stop("node-2")
    with no_inodes(worker):
        code, _, error = run("--config", str(worker.config_file))
    assert (code, "out of inodes" in error) == (11, True), error
