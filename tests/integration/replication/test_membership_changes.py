"""Tests for adding and removing nodes under load, including dead nodes and changes large enough to block the master."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad.client import AsyncClient
from replicad.config.file import load_config
from replicad.dev import DevCluster
from replicad.errors import BadRequest, Unavailable
from replicad.log.voters import EpochLists, parse_lists
from replicad.storage.sqlite import SqliteStore
from replicad.wire.v1 import log_pb2 as pb
from tests.support.commandline import CommandLine
from tests.support.nodes import TOKEN, events, log_lines, raw_logs, reload, running_cluster, verify_node, wait_in_sync
from tests.support.rawlog import RawLog
from tests.support.results import problem_text
from tests.support.tuned_node import READY_IMMEDIATELY
from tests.support.waiting import PACE_S, PATIENCE_S, eventually, eventually_true

Logs = dict[str, RawLog]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[DevCluster]:
    """Five machines, of which node-1 to node-3 are the cluster."""
    settings = {"failover": "manual", "timeouts": {"unhealthy": "2m"}, "tuning": READY_IMMEDIATELY}
    with running_cluster(tmp_path / "cluster", nodes=5, start=(), settings=settings) as made:
        configure(made, "node-1", "node-2", "node-3", on=[node.name for node in made.nodes])
        made.start("node-1", "node-2", "node-3")
        made.wait_open(whole=True)
        yield made


def configure(
    cluster: DevCluster, *nodes: str, on: Collection[str], without_vote: Collection[str] = (), **more: object
) -> None:
    """Write this node list to the config of each node in ``on``, always keeping that node's own entry."""
    for name in on:
        listed = nodes if name in nodes else (*nodes, name)
        entries: list[dict[str, Any]] = []
        for each in listed:
            node = cluster.node(each)
            entries.append({"name": each, "address": node.address, "public_key": _public_key(cluster, each)})
            if each in without_vote:
                entries[-1]["voter"] = False
        file = cluster.node(name).config_file
        config = yaml.safe_load(file.read_text()) | {"nodes": entries} | more
        file.write_text(yaml.safe_dump(config, sort_keys=False))


def _public_key(cluster: DevCluster, name: str) -> str:
    config = yaml.safe_load(cluster.node(name).config_file.read_text())
    return str(next(entry["public_key"] for entry in config["nodes"] if entry["name"] == name))


async def restart(cluster: DevCluster, *names: str) -> None:
    """One after the other, each ready before the next. Then wait for an open master."""
    for name in names:
        await asyncio.to_thread(cluster.restart, name)
    await asyncio.to_thread(cluster.wait_open)


@asynccontextmanager
async def posting(cluster: DevCluster) -> AsyncIterator[dict[str, int]]:
    """Posts to the cluster through the library all the while, none of which may fail; their ids and offsets."""
    posted: dict[str, int] = {}
    over = asyncio.Event()
    addresses = [node.address for node in cluster.nodes]

    async def post(client: AsyncClient) -> None:
        while not over.is_set():
            answer = await client.post(b"while the nodes change", write_concern="majority")
            posted[answer.id] = answer.offset
            await asyncio.sleep(PACE_S)

    async with AsyncClient(addresses, token=TOKEN, timeout_s=PATIENCE_S) as client:
        tasks = [asyncio.create_task(post(client)) for _ in range(3)]
        try:
            yield posted
        finally:
            over.set()
            await asyncio.gather(*tasks)


async def seen_level(master: RawLog, name: str) -> pb.NodeStatus:
    """The master's own word that the node has all, as a playbook waits for it."""

    async def look() -> pb.NodeStatus | None:
        status = await master.status()
        (seen,) = [each for each in status.nodes if each.name == name]
        return seen if status.state == "open" and seen.health == "HEALTHY" and not seen.partial else None

    return await eventually(look, what=f"{name} is level")


async def last_lists(log: RawLog) -> EpochLists:
    """Return the voter lists in the first record of the node's last epoch."""
    records = (await log.list()).records
    return without_history(next(each.payload for each in reversed(records) if each.id.startswith("replicad:epoch:")))


def without_history(payload: bytes) -> EpochLists:
    lists = parse_lists(payload)
    assert lists is not None
    assert lists.history
    return EpochLists(lists.voters, lists.prior, lists.waived)


async def in_force(log: RawLog, lists: EpochLists) -> None:
    """Wait until the master has automatically switched to these voter lists."""

    async def look() -> bool:
        return await last_lists(log) == lists

    await eventually(look, what=f"an epoch with {lists}")


async def test_one_node_grows_to_three_voters_in_one_change_while_a_client_posts(tmp_path: Path) -> None:
    three = ("node-1", "node-2", "node-3")
    with running_cluster(tmp_path / "cluster", start=(), settings={"timeouts": {"failover": "10s"}}) as cluster:
        configure(cluster, "node-1", on=["node-1"])
        await restart(cluster, "node-1")
        async with raw_logs(cluster) as logs:
            first = await logs["node-1"].post(b"alone")
            async with posting(cluster) as posted:
                configure(cluster, *three, on=three)
                await asyncio.to_thread(cluster.start, "node-2", "node-3", wait=False)
                await asyncio.to_thread(cluster.stop, "node-1")
                async with AsyncClient(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
                    await asyncio.gather(restart(cluster, "node-1"), client.post(b"waits for voters", write_concern=3))
                await in_force(logs["node-1"], EpochLists(three, (("node-1",),)))
            await wait_in_sync(logs)
            records = (await logs["node-3"].list()).records
    assert records[first.offset].payload == b"alone"
    assert [records[offset].id for offset in posted.values()] == list(posted)


@pytest.mark.slow
async def test_workers_are_added_and_removed_under_load_without_loss(cluster: DevCluster) -> None:
    async with raw_logs(cluster) as logs:
        async with posting(cluster) as posted:
            three, four = ("node-1", "node-2", "node-3"), ("node-1", "node-2", "node-3", "node-4")
            configure(cluster, *four, on=four, without_vote=["node-4"])
            await asyncio.to_thread(cluster.start, "node-4")
            await restart(cluster, "node-2", "node-3", "node-1")
            new = await seen_level(logs["node-1"], "node-4")
            assert new.no_vote
            assert (await logs["node-1"].status()).commit_quorum == 2
            with pytest.raises(BadRequest, match="this cluster has 3 voters"):
                await logs["node-1"].post(w=4)
            assert (await logs["node-1"].post(w="all", timeout_s=PATIENCE_S)).nodes == 3
            assert await last_lists(logs["node-1"]) == EpochLists(three)

            configure(cluster, *four, on=four)
            await restart(cluster, "node-2", "node-3", "node-4", "node-1")
            assert (await logs["node-1"].status()).commit_quorum == 3
            assert (await logs["node-1"].post(w=4, timeout_s=PATIENCE_S)).nodes == 4
            assert await last_lists(logs["node-1"]) == EpochLists(four, (three,))

            await asyncio.to_thread(cluster.kill, "node-2")  # lost permanently, and removed
            left = ("node-1", "node-3", "node-4")
            configure(cluster, *left, on=left)
            await restart(cluster, "node-3", "node-4", "node-1")
            assert (await logs["node-1"].post(w="all", timeout_s=PATIENCE_S)).nodes == 3
            assert await last_lists(logs["node-1"]) == EpochLists(left, (four,))

            configure(cluster, *left, on=left, without_vote=["node-4"])
            await restart(cluster, "node-1")
            configure(cluster, "node-1", "node-3", on=("node-1", "node-3"))
            await restart(cluster, "node-3", "node-1")
            await asyncio.to_thread(cluster.stop, "node-4")
            assert (await logs["node-1"].post(w="all", timeout_s=PATIENCE_S)).nodes == 2
            assert await last_lists(logs["node-1"]) == EpochLists(("node-1", "node-3"))
        assert posted
        await wait_in_sync({name: logs[name] for name in ("node-1", "node-3")})
        for name in ("node-1", "node-3"):
            offsets = {record.id: record.offset for record in (await logs[name].list()).records}
            assert {message_id: offsets.get(message_id) for message_id in posted} == posted
    await asyncio.to_thread(cluster.stop)
    for node in cluster.nodes[:4]:
        assert verify_node(cluster, node).records > 0
        assert "unknown_voters" not in events(node)


async def blocked(log: RawLog) -> str:
    """Return the last master's report about voters missing from its config."""

    async def look() -> str | None:
        status = await log.status()
        return str(status.detail) if status.state == "waiting" and "may still be in force" in status.detail else None

    return await eventually(look, what="the master tells what it waits for")


@pytest.mark.slow
async def test_replacing_too_many_nodes_blocks_the_master_until_the_config_is_reverted(
    cluster: DevCluster,
) -> None:
    others = ("node-1", "node-4", "node-5")
    async with raw_logs(cluster) as logs:
        kept = await logs["node-1"].post(b"acknowledged by a majority", w=2)
        configure(cluster, *others, on=others)
        await asyncio.to_thread(cluster.start, "node-4", "node-5")
        await asyncio.to_thread(cluster.stop, "node-1")
        await asyncio.to_thread(lambda: cluster.start("node-1", wait=False))
        detail = await blocked(logs["node-1"])
        assert detail.endswith(
            "the voter list node-1, node-2, node-3 may still be in force, so 2 of them must respond;"
            " missing from `nodes` in this config: node-2, node-3; add 1 of them"
            " back to `nodes` with `voter: false` and restart; remove them once a master is active"
        )
        assert "--accept-data-loss" not in detail
        with pytest.raises(Unavailable, match="may still be in force"):
            await logs["node-1"].post(b"not now")
        eventually_true(
            lambda: any(
                " event=failover_blocked " in line and "in force" in line for line in log_lines(cluster.master)
            ),
            what="the reason is logged",
        )
        assert (await logs["node-4"].status()).size == 0

        configure(cluster, "node-1", "node-2", "node-3", on=["node-1"])
        await restart(cluster, "node-1")
        (record,) = (await logs["node-1"].list(kept.offset)).records[:1]
        assert record.payload == b"acknowledged by a majority"

        everybody = ("node-1", "node-2", "node-3", "node-4", "node-5")
        configure(cluster, *everybody, on=everybody, without_vote=["node-2", "node-3"])
        await restart(cluster, "node-1")
        await in_force(logs["node-1"], EpochLists(others, (("node-1", "node-2", "node-3"),)))
        configure(cluster, *others, on=others)
        await restart(cluster, "node-1")
        assert await last_lists(logs["node-1"]) == EpochLists(others)
        assert (await logs["node-1"].post(b"after", w="all", timeout_s=PATIENCE_S)).nodes == 3
        await wait_in_sync({name: logs[name] for name in others})
    await asyncio.to_thread(cluster.stop)
    for node in cluster.nodes:
        assert verify_node(cluster, node).records > kept.offset


@pytest.mark.slow
async def test_last_of_three_nodes_becomes_active_with_accept_data_loss(cluster: DevCluster) -> None:
    cli = CommandLine.of(cluster)
    async with raw_logs(cluster) as logs:
        kept = await logs["node-1"].post(b"everywhere", w="all", timeout_s=PATIENCE_S)
        await asyncio.to_thread(cluster.kill, "node-3")
        lost = await logs["node-1"].post(
            b"acknowledged by a majority of which nobody is left", w=2, timeout_s=PATIENCE_S
        )
        await asyncio.to_thread(cluster.kill, "node-1", "node-2")
        await asyncio.to_thread(cluster.start, "node-3")

        promote = ("promote", "node-3", "--accept-data-loss")
        error = await asyncio.to_thread(cli.fails, 7, *promote)
        assert "unreachable: node-1, node-2" in error["message"]
        assert "remove them from `nodes` in the config of every remaining node" in error["remedy"]

        left = cli.with_env(REPLICAD_ADDRESS=cluster.node("node-3").address)
        configure(cluster, "node-3", on=["node-3"])
        await asyncio.to_thread(cluster.restart, "node-3")
        error = await asyncio.to_thread(left.fails, 7, "promote", "node-3", "--timeout", "2s")
        assert "the voter list node-1, node-2, node-3 may still be in force" in error["message"], "not without the word"
        error = await asyncio.to_thread(left.fails, 2, *promote)
        assert "confirmation required: pass --yes" in error["message"]
        (plan,) = await asyncio.to_thread(left.objects, *promote, "--dry-run")
        assert (
            f"Records from offset {lost.offset} onward that only lost voters acknowledged will be lost" in plan["plan"]
        )
        assert (await logs["node-3"].status()).state == "opening"

        (done,) = await asyncio.to_thread(left.objects, *promote, "--yes")
        assert (done["node"], done["done"]) == ("node-3", True)
        assert "data_loss_accepted" in events(cluster.node("node-3"))
        assert await last_lists(logs["node-3"]) == EpochLists(("node-3",), (), (("node-1", "node-2", "node-3"),))
        after = await logs["node-3"].post(b"goes on", w="all", timeout_s=PATIENCE_S)
        records = (await logs["node-3"].list(kept.offset)).records
        assert records[0].payload == b"everywhere"
        assert [record.payload for record in records].count(b"goes on") == 1
        assert (after.offset, after.nodes) == (lost.offset + 1, 1), (
            "the epoch's first record stands where the lost one did"
        )
        await restart(cluster, "node-3")
        assert (await logs["node-3"].status()).state == "open", "what was waived is not asked for again"


async def test_an_idle_master_remembers_after_a_restart_that_its_voter_list_took_effect(cluster: DevCluster) -> None:
    """Even without reads or posts, the master stores that the former lists no longer apply."""
    await asyncio.to_thread(cluster.stop)
    node = cluster.node("node-1")
    config = load_config(node.config_file, env={})
    store = SqliteStore(node.data_dir, cluster=config.cluster, node=node.name)
    try:
        state = store.load()
        assert state.epoch_record is not None
        assert (state.size, state.commit_size, state.epoch_record.offset) == (1, 1, 0)
        assert without_history(state.epoch_record.payload) == EpochLists(("node-1", "node-2", "node-3"))
    finally:
        store.close()


async def test_batches_of_a_removed_master_verify_with_its_former_keys(cluster: DevCluster) -> None:
    """The operator omits the keys at first, then adds those that the status names."""
    left = ("node-2", "node-3")
    async with raw_logs(cluster) as logs:
        kept = await logs["node-1"].post(b"signed by node-1", w="all")
        await wait_in_sync({name: logs[name] for name in ("node-1", *left)}, size=kept.offset + 1)
        until = (await logs["node-1"].status()).size
        key = {"public_key": _public_key(cluster, "node-1"), "until": until}
        await asyncio.to_thread(cluster.stop)
        nodes = (*left, "node-4")
        configure(cluster, *nodes, on=nodes, without_vote=["node-4"])
        await asyncio.to_thread(cluster.start, *nodes)
        async with AsyncClient(cluster.node("node-2").address, token=TOKEN, timeout_s=PATIENCE_S) as client:
            await client.promote(cluster.node("node-2").address)

        async def missing() -> str:
            return str(problem_text(await logs["node-2"].status(), "missing_key"))

        advice = await eventually(missing, what="the master says which key its config lacks")
        entry = yaml.safe_load(advice.partition("reload the nodes: ")[2])
        assert entry == [{"name": "node-1", "keys": [key]}]
        configure(cluster, *nodes, on=nodes, without_vote=["node-4"], former_nodes=entry)
        await reload(cluster, *nodes)
        new = await logs["node-2"].post(b"signed by node-2", w="all", timeout_s=PATIENCE_S)
        await wait_in_sync({name: logs[name] for name in (*left, "node-4")}, size=new.offset + 1)
    await asyncio.to_thread(cluster.stop)
    for name in (*left, "node-4"):
        assert verify_node(cluster, cluster.node(name)).records > new.offset
