"""Test that corrupt data on disk is reported, repaired from another node and never returned to readers."""

from __future__ import annotations

import asyncio
import os
import re
import sqlite3
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from replicad.client import AsyncClient, Client, Posted, Status, archiving
from replicad.dev import DevCluster, DevNode
from replicad.errors import ExitCode, OperatorError, OutcomeUnknown, Unavailable
from replicad.log.block import BLOCK_RECORDS
from replicad.log.tree import TILE_WIDTH
from tests.support.commandline import CommandLine
from tests.support.daemon import run as daemon
from tests.support.nodes import TOKEN, edit_config, events, raw_logs, reload, wait_in_sync
from tests.support.public_log import PublicLog
from tests.support.rawlog import RawLog, new_id
from tests.support.results import problem_text
from tests.support.stored_blocks import corrupt_block, edit_record, execute, stored_row
from tests.support.tuned_node import set_tuning
from tests.support.waiting import PATIENCE_S, eventually, eventually_true

RECORDS, BATCH = 1500, 100
PAGE = 4096
TIMEOUTS = {"scrub_interval": "1s", "suspect": "3s", "unhealthy": "4s"}


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    """No scrub, unless a test is about it. node-1 stays the master when it restarts."""
    return {"failover": "manual", "timeouts": TIMEOUTS, "limits": {"scrub_rate": 0}}


class Scene:
    """A cluster with records of this test's own."""

    def __init__(self, cluster: DevCluster) -> None:
        self.cluster, self._test = cluster, new_id()
        self._before = {node.name: len(events(node)) for node in cluster.nodes}
        self._offsets: dict[int, int] = {}  # by number

    def payload(self, number: int) -> bytes:
        return b"payload-%s-%06d" % (self._test.encode(), number)

    def id(self, number: int) -> str:
        return f"id-{self._test}-{number}"

    async def fill(self, records: int = RECORDS) -> dict[int, int]:
        """Post the test's records; their offsets by number. On all nodes when this returns."""
        async with client_of(self.cluster) as client:
            await self.post(client, "all", records)
        async with raw_logs(self.cluster) as logs:
            await wait_in_sync(logs)
        await self.wait_indexed(*self.cluster.nodes)
        return self._offsets

    async def wait_indexed(self, *nodes: DevNode) -> None:
        """Wait for indexing, so that the indexer does not detect the corruption before the reader under test."""

        async def is_indexed() -> bool:
            statuses = [await status_of(self.cluster, node.name) for node in nodes]
            return all((each.indexed or 0) > each.commit_size - BLOCK_RECORDS for each in statuses)

        await eventually(is_indexed, what="the records are indexed")

    async def post(self, client: AsyncClient, w: int | str, records: int = RECORDS) -> None:
        posted: list[Posted] = []
        for start in range(0, records, BATCH):  # so that there are many batches
            numbers = range(start, start + BATCH)
            calls = (client.post(self.payload(n), id=self.id(n), write_concern=w) for n in numbers)
            posted += await asyncio.gather(*calls)
        self._offsets = {number: each.offset for number, each in enumerate(posted)}

    async def flip(self, node: DevNode, *numbers: int, wait: bool = True) -> None:
        """Stop the node, flip one bit in each block with these records, start it again.

        The start itself reads the block of the epoch's first record, and the last tile. So choose records in between.
        """
        await asyncio.to_thread(self.cluster.stop, node.name)
        path = node.data_dir / "log.db"
        for first_offset in {stored_row(path, self._offsets[number])[0] for number in numbers}:
            corrupt_block(path, first_offset)
        await asyncio.to_thread(lambda: self.cluster.start(node.name, wait=wait))

    def logged(self, node: DevNode, event: str) -> int:
        """Count how often the node has logged the event since the test began."""
        return events(node)[self._before[node.name] :].count(event)

    def repaired(self, node: DevNode) -> bool:
        return self.logged(node, "repaired") > 0


@pytest.fixture
def scene(cluster: DevCluster) -> Scene:
    return Scene(cluster)


def client_of(cluster: DevCluster, *names: str) -> AsyncClient:
    nodes = [node for node in cluster.nodes if not names or node.name in names]
    return AsyncClient([node.address for node in nodes], token=TOKEN, ca=cluster.layout.ca_file, timeout_s=PATIENCE_S)


async def payload_on(node: DevNode, offset: int) -> bytes:
    async with AsyncClient(node.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        async for record in client.list(offset, limit=1, level="local", include_system=True):
            return record.payload
    raise AssertionError(f"{node.name} has nothing at {offset}")


async def test_a_scrub_finds_a_flipped_bit_and_another_nodes_copy_repairs_it(cluster: DevCluster, scene: Scene) -> None:
    offsets, numbers = await scene.fill(), (203, 634, 635, 1100)
    for node in (cluster.node("node-2"), cluster.master):
        # Enabling the scrub also makes the indexer reread the log. If both reach the same corrupt block, it is reported
        # twice, so let the indexer finish its startup check and keep it idle afterwards.
        set_tuning(node.config_file, {"index_idle_s": 3600})
        await scene.flip(node, *numbers)
        await eventually(partial(has_indexed, cluster, node, offsets[numbers[-1]]), what="the index is loaded")
        edit_config(node, limits={"scrub_rate": "64MiB"})
        await reload(cluster, node.name)
        eventually_true(lambda node=node: scene.logged(node, "repaired") == 3, what=f"{node.name} has repaired itself")  # type: ignore[misc]
        for number in numbers:
            assert await payload_on(node, offsets[number]) == scene.payload(number)
        assert scene.logged(node, "damaged") == 3, "two of them are in one gap"
        await eventually(lambda node=node: looked_over(cluster, node), what="the whole log was looked over")  # type: ignore[misc]


async def test_record_edited_on_running_node_is_repaired_and_served(cluster: DevCluster, scene: Scene) -> None:
    offsets = await scene.fill()
    master = cluster.master
    edit_record(master.data_dir / "log.db", offsets[300], payloads=b"forged")
    async with client_of(cluster) as client:
        assert (await client.receipt(scene.id(300))).record.payload == scene.payload(300)
    assert await payload_on(master, offsets[300]) == scene.payload(300)

    worker = cluster.node("node-2")
    edit_record(worker.data_dir / "log.db", offsets[900], payloads=b"forged")
    with Client(worker.address, token=TOKEN, timeout_s=PATIENCE_S) as archiver:
        batches, _ = await asyncio.to_thread(archiving.stored_batches, archiver, offsets[900])
    assert scene.payload(900) in batches[0].body
    assert await payload_on(worker, offsets[900]) == scene.payload(900)


async def has_indexed(cluster: DevCluster, node: DevNode, offset: int) -> bool:
    status = await status_of(cluster, node.name)
    return (status.indexed or 0) > offset


async def looked_over(cluster: DevCluster, node: DevNode) -> bool:
    async with client_of(cluster, node.name) as client:
        status = await client.status()
        return bool(status.scrubbed_ms) and not problem_text(status, "damaged")


async def test_reader_gets_no_corrupt_record_and_continues_on_another_node(cluster: DevCluster, scene: Scene) -> None:
    offsets, node = await scene.fill(), cluster.node("node-2")
    for name in ("node-1", "node-3"):  # nobody to repair it from
        await asyncio.to_thread(cluster.stop, name)
    await scene.flip(node, 1000)
    got: list[bytes] = []
    async with AsyncClient(node.address, token=TOKEN, timeout_s=1) as client:

        async def read_all() -> None:
            async for record in client.list(offsets[0], level="local"):
                got.append(record.payload)

        async def damage() -> Unavailable | None:
            """Without an offset it is another error: on a busy machine a second is short."""
            got.clear()
            with pytest.raises(Unavailable) as caught:
                await read_all()
            return caught.value if caught.value.offset is not None else None

        reported = await eventually(damage, what="the damage is reported")
    told = r"offsets \d+ to \d+ cannot be read here; other nodes may have them: .*copy is corrupt.*checksum mismatch"
    assert re.match(told, reported.message)
    assert reported.offset is not None
    async with client_of(cluster, "node-2") as client:
        behind = [
            record.offset async for record in client.list(reported.offset, level="local", limit=1, include_system=True)
        ]
        assert behind == [reported.offset]
        assert 0 < len(got) < 1001
        assert set(got) <= {scene.payload(number) for number in offsets}
        after = [record.payload async for record in client.list(offsets[RECORDS - 1], level="local")]
        assert after == [scene.payload(RECORDS - 1)], "what is whole behind it can be read"
        status = await client.status()
        assert "corruption on disk at offset" in problem_text(status, "damaged")

    await scene.flip(cluster.node("node-3"), 1000)  # nor here
    async with client_of(cluster, "node-2") as client:
        with pytest.raises(Unavailable, match="cannot become the master"):
            await client.promote(node.address)
    await asyncio.to_thread(cluster.start, "node-1")
    eventually_true(lambda: scene.repaired(node), what="node-1 is there, and its copy")
    assert await payload_on(cluster.node("node-3"), offsets[1000]) == scene.payload(1000)
    async with client_of(cluster) as client:
        everything = {record.payload async for record in client.list(offsets[0])}
    assert {scene.payload(number) for number in offsets} <= everything


async def test_library_reads_past_a_corrupt_node(cluster: DevCluster, scene: Scene) -> None:
    offsets = await scene.fill()
    await scene.flip(cluster.node("node-2"), 777)
    async with raw_logs(cluster) as logs:

        async def is_in_sync() -> bool:  # until then a reader leaves node-2 before it meets the damage
            return not (await PublicLog(logs["node-2"]).call("List", from_offset=1 << 40)).stale

        await eventually(is_in_sync, what="node-2 is in sync")
    addresses = [cluster.node(name).address for name in ("node-2", "node-1", "node-3")]
    async with AsyncClient(addresses, token=TOKEN, timeout_s=PATIENCE_S) as client:
        records = [record.payload async for record in client.list(offsets[0])]
    assert [scene.payload(number) for number in offsets] == [each for each in records if each.startswith(b"payload-")]
    eventually_true(lambda: scene.repaired(cluster.node("node-2")), what="what was read is repaired")


async def test_lagging_worker_catches_up_past_corruption_on_the_master(cluster: DevCluster, scene: Scene) -> None:
    await asyncio.to_thread(cluster.stop, "node-3")
    async with client_of(cluster, "node-1") as client:
        await scene.post(client, 2)
    await scene.wait_indexed(cluster.master)
    await scene.flip(cluster.master, 700)
    await asyncio.to_thread(cluster.start, "node-3")
    async with raw_logs(cluster) as logs:
        await wait_in_sync(logs)
    assert scene.repaired(cluster.master)
    assert not scene.logged(cluster.master, "fatal")


async def test_retry_of_corrupt_record_completes_after_repair(cluster: DevCluster, scene: Scene) -> None:
    offsets = await scene.fill()
    await scene.flip(cluster.master, 342)
    async with client_of(cluster, "node-1") as client:
        again = await client.post(scene.payload(342), id=scene.id(342), write_concern=1)
        assert (again.offset, again.duplicate) == (offsets[342], True)
    assert scene.repaired(cluster.master)


async def test_node_with_corrupt_last_tile_queries_peers_before_starting(cluster: DevCluster, scene: Scene) -> None:
    """A node starts from the leaves of the last tile, which it computes from the records."""
    node = cluster.node("node-2")
    async with client_of(cluster) as client:
        while (await client.status()).size % TILE_WIDTH >= TILE_WIDTH - BATCH:
            await client.post(b"so that the tile has room for all that follows", write_concern="all")
    offsets = await scene.fill(BATCH)
    await asyncio.to_thread(cluster.stop)
    path = node.data_dir / "log.db"
    corrupt_block(path, offsets[BATCH - 1])
    content = path.read_bytes()
    with pytest.raises(OperatorError, match="no other node can currently supply a copy: node-1: "):
        await asyncio.to_thread(cluster.start, "node-2")
    assert path.read_bytes() == content, "nothing is given up"
    node.log_file.write_text("")  # it ends with what a node says that does not start: no event
    await asyncio.to_thread(lambda: cluster.start("node-1", wait=False))
    await asyncio.to_thread(cluster.start, "node-3")
    await asyncio.to_thread(cluster.start, "node-2")
    assert "repaired" in events(node)
    assert await payload_on(node, offsets[0]) == scene.payload(0)


@pytest.mark.slow
async def test_retry_of_a_corrupt_record_ends_as_unknown_without_a_repair(cluster: DevCluster, scene: Scene) -> None:
    offsets = await scene.fill()
    for name in ("node-2", "node-3", "node-1"):
        await asyncio.to_thread(cluster.stop, name)
    await asyncio.to_thread(cluster.start, "node-1", wait=False)  # it now has the record only on disk
    await asyncio.to_thread(cluster.start, "node-2")  # so that there is a master; then it is alone again
    async with client_of(cluster, "node-1") as client:
        await client.post(b"open", write_concern="majority")
        await asyncio.to_thread(cluster.kill, "node-2")
        # Corrupt this copy only now: if the indexer read it earlier, node-2 would repair it.
        corrupt_block(cluster.master.data_dir / "log.db", offsets[342])
        async with RawLog(cluster.master.address, token=TOKEN) as log:  # the library would try again
            with pytest.raises(OutcomeUnknown, match="look up the post's outcome on another node"):
                await log.post(scene.payload(342), id=scene.id(342), w=1, timeout_s=PATIENCE_S)
        new = await client.post(b"others go on", write_concern=1)
        assert new.offset > offsets[RECORDS - 1]
    await asyncio.to_thread(cluster.start, "node-2", "node-3")
    eventually_true(lambda: scene.repaired(cluster.master), what="it is repaired")


def break_structure(node: DevNode) -> None:
    """Make a page of the blocks' own tree unreadable, in the midst of the log."""
    path = node.data_dir / "log.db"
    whole = path.read_bytes()
    for page in range(len(whole) // PAGE // 2, len(whole) // PAGE):
        content = bytearray(whole)
        content[PAGE * page : PAGE * page + 8] = bytes(8)
        path.write_bytes(content)
        if is_broken(path):
            return
    raise AssertionError("no page is of that tree")


def is_broken(path: Path) -> bool:
    """Return whether the rows of the blocks are unreadable while the rest of the file is readable."""
    with closing(sqlite3.connect(f"file:{path}?mode=ro&immutable=1", uri=True)) as database:
        try:
            database.execute("SELECT sum(count) FROM batches").fetchone()
            database.execute("SELECT * FROM state").fetchone()
        except sqlite3.DatabaseError:
            return False
        try:
            database.execute("SELECT sum(first_offset) FROM blocks").fetchone()
        except sqlite3.DatabaseError:
            return True
    return False


@pytest.mark.slow
async def test_structurally_corrupt_file_is_rebuilt_offline(cluster: DevCluster, scene: Scene) -> None:
    offsets, node = await scene.fill(), cluster.node("node-2")
    await asyncio.to_thread(cluster.stop, "node-2")
    break_structure(node)
    cli = CommandLine.of(cluster)
    rebuild = ("rebuild", "--config", str(node.config_file))
    error = await asyncio.to_thread(cli.fails, 3, *rebuild[:2], str(cluster.master.config_file))
    assert "in use" in error["message"]
    before, earlier = (node.data_dir / "log.db").read_bytes(), set(node.data_dir.glob("log.db.damaged-*"))
    for name in ("node-1", "node-3"):
        await asyncio.to_thread(cluster.stop, name)
    error = await asyncio.to_thread(cli.fails, 11, *rebuild)
    assert "corrupt, and no other node can currently supply them: node-1: " in error["message"]
    assert (node.data_dir / "log.db").read_bytes() == before
    assert not (node.data_dir / "rebuild.unfinished").exists()

    await asyncio.to_thread(lambda: cluster.start("node-1", wait=False))
    await asyncio.to_thread(cluster.start, "node-3")
    (made,) = await asyncio.to_thread(cli.objects, *rebuild)
    assert made["size"] == made["own"] + made["fetched"] > RECORDS
    assert made["own"] > 0 < made["fetched"]
    (kept,) = set(node.data_dir.glob("log.db.damaged-*")) - earlier
    assert kept.read_bytes() == before
    await asyncio.to_thread(cluster.start, "node-2")
    assert await payload_on(node, offsets[RECORDS // 2]) == scene.payload(RECORDS // 2)
    async with raw_logs(cluster) as logs:
        await wait_in_sync(logs)


@pytest.mark.parametrize(("share", "tls"), [pytest.param(0.5, False, marks=pytest.mark.slow), (0.9, True)])
@pytest.mark.slow
async def test_a_truncated_file_is_rebuilt_up_to_its_former_size(
    cluster: DevCluster, scene: Scene, share: float
) -> None:
    """The newest pages are lost, but the state, on one of the first, says where the log ended."""
    await scene.fill()
    node, cli = cluster.node("node-2"), CommandLine.of(cluster)
    rebuild = ("rebuild", "--config", str(node.config_file))
    await asyncio.to_thread(cluster.stop, "node-2")
    log = node.data_dir / "log.db"
    [(former_size,)] = execute(log, "SELECT size FROM state")
    os.truncate(log, int(log.stat().st_size * share) // PAGE * PAGE)
    before = log.read_bytes()
    async with client_of(cluster) as client:
        await client.post(b"while it was away", write_concern=2)
    code, _, said = await asyncio.to_thread(daemon, "--config", str(node.config_file), cwd=node.directory)
    assert code == ExitCode.STORAGE, said
    assert "malformed; run `replicad-cli rebuild`" in said

    await asyncio.to_thread(cluster.stop)
    error = await asyncio.to_thread(cli.fails, 11, *rebuild)
    assert f"to {former_size - 1} are corrupt, and no other node can currently supply them" in error["message"]
    assert log.read_bytes() == before
    await asyncio.to_thread(cluster.start, "node-1", "node-3")

    (made,) = await asyncio.to_thread(cli.objects, *rebuild)
    assert made["size"] >= former_size
    assert made["fetched"] > 0
    await asyncio.to_thread(cluster.start, "node-2")
    async with raw_logs(cluster) as logs:
        await wait_in_sync(logs)


async def test_a_reload_can_start_a_scrub(cluster: DevCluster, scene: Scene) -> None:
    await scene.fill(records=BATCH)
    await asyncio.to_thread(cluster.restart, "node-1")
    assert (await status_of(cluster, "node-1")).scrubbed_ms == 0
    edit_config(cluster.master, limits={"scrub_rate": "64MiB"})
    await reload(cluster, "node-1")

    async def scrubbed() -> bool:
        return (await status_of(cluster, "node-1")).scrubbed_ms > 0

    await eventually(scrubbed, what="it is looked over, though there was no scrub at the start")


async def status_of(cluster: DevCluster, name: str) -> Status:
    async with client_of(cluster, name) as client:
        return await client.status()
