"""Test that switchover and promotion lose no records, using real nodes and clients."""

from __future__ import annotations

import asyncio
import shutil
import signal
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import yaml

from replicad.client import AsyncClient
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.errors import BadRequest, ExitCode, Forbidden, Unavailable
from replicad.security import tokens_file
from replicad.security.roles import hash_of
from tests.support.commandline import CommandLine, CommandResult
from tests.support.forwarder import forwarding_from
from tests.support.nodes import PATIENT, TOKEN, edit_config, events, raw_logs, wait_in_sync
from tests.support.rawlog import new_id
from tests.support.shared_clusters import SharedClusters
from tests.support.waiting import PACE_S, PATIENCE_S, eventually, eventually_true

LANES = 8  # posts under way at once
UNHEALTHY = {"suspect": "3s", "unhealthy": "4s"}


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    """A silent node is given up soon, and only a command changes the master."""
    return {"failover": "manual", "timeouts": UNHEALTHY}


def client_of(cluster: DevCluster) -> AsyncClient:
    return AsyncClient([node.address for node in cluster.nodes], token=TOKEN, timeout_s=PATIENCE_S)


class Load:
    """Posts at a majority, by id; an error of any post is an error of the test."""

    def __init__(self) -> None:
        self.acknowledged: dict[str, int] = {}

    async def goes_on(self, more: int = 50) -> None:
        """Wait until ``more`` additional posts are acknowledged."""
        wanted = len(self.acknowledged) + more

        async def enough() -> bool:
            return len(self.acknowledged) >= wanted

        await eventually(enough, what="posts go on")


@asynccontextmanager
async def load_on(cluster: DevCluster) -> AsyncIterator[Load]:
    """Post continuously, then check that every node stores each acknowledged ID exactly once."""
    load, over, run = Load(), asyncio.Event(), new_id()
    async with client_of(cluster) as client:

        async def lane(number: int) -> None:
            count = 0
            while not over.is_set():
                count += 1
                posted = await client.post(b"x", id=f"{run}-{number}-{count}", write_concern="majority")
                load.acknowledged[posted.id] = posted.offset
                await asyncio.sleep(PACE_S)

        async with asyncio.TaskGroup() as group:
            for number in range(LANES):
                group.create_task(lane(number))
            try:
                await load.goes_on()
                yield load
            finally:
                over.set()
    async with raw_logs(cluster) as logs:
        await wait_in_sync(logs)
        for log in logs.values():
            offsets: dict[str, list[int]] = {}
            for record in (await log.list(0)).records:
                offsets.setdefault(record.id, []).append(record.offset)
            assert {each: offsets.get(each) for each in load.acknowledged} == {
                each: [offset] for each, offset in load.acknowledged.items()
            }


async def cli_of(cluster: DevCluster, *arguments: str) -> dict[str, object]:
    (done,) = await asyncio.to_thread(CommandLine.of(cluster).objects, *arguments)
    return done


async def all_follow(cluster: DevCluster) -> None:
    """Return when all workers follow the master, so that each can take over: a post on all nodes shows that."""
    async with client_of(cluster) as client:
        await client.post(b"on all nodes", write_concern="all")


async def switch_to(cluster: DevCluster, name: str) -> dict[str, object]:
    """Make the node the master by command, once it can take over."""
    await all_follow(cluster)
    done = await cli_of(cluster, "switchover", "--to", name)
    assert (done["node"], done["done"]) == (name, True)
    return done


async def epoch_of(cluster: DevCluster) -> int:
    async with client_of(cluster) as client:
        return (await client.status()).epoch


# --- switchover -------------------------------------------------------------------------------------------------


async def test_switchovers_under_load_cause_no_timeouts_or_failed_posts(clusters: SharedClusters) -> None:
    cluster = clusters.take(settings={"timeouts": {"failover": "10s", "suspect": "10m", "unhealthy": "1h"}})
    before = await epoch_of(cluster)
    async with load_on(cluster) as load:
        for name in ("node-2", "node-3", "node-1", "node-3"):
            await switch_to(cluster, name)
            await load.goes_on()
    rows = await asyncio.to_thread(CommandLine.of(cluster).objects, "status")
    assert [row["role"] for row in rows] == ["worker", "worker", "master"]
    assert {row["epoch"] for row in rows} == {before + 4}


async def test_switchover_picks_a_live_worker_and_is_idempotent(cluster: DevCluster) -> None:
    before = await epoch_of(cluster)
    await asyncio.to_thread(cluster.kill, "node-2")
    plan = await cli_of(cluster, "switchover", "--dry-run")
    assert (plan["node"], plan["done"], plan["dry_run"]) == ("node-3", False, True)
    done = await cli_of(cluster, "switchover")
    assert (done["node"], done["done"], done["epoch"]) == ("node-3", True, before + 1)
    again = await cli_of(cluster, "switchover", "--to", "node-3")
    assert (again["done"], again["epoch"], again["took_s"]) == (True, None, None)


async def test_the_admin_role_is_enough_for_a_switchover(clusters: SharedClusters, tmp_path: Path) -> None:
    tokens = tmp_path / "tokens.yaml"
    for role in Role:
        tokens_file.add(tokens, Principal(f"the-{role}", frozenset({role}), hash_of(f"token-of-{role}")))
    settings = {"tokens_file": str(tokens), "failover": "manual", "timeouts": UNHEALTHY}
    cluster = clusters.take(settings=settings)
    cli = CommandLine.of(cluster).with_env(AUTH_TOKEN="token-of-admin")
    [done] = await asyncio.to_thread(cli.objects, "switchover", "--to", "node-2")
    assert (done["node"], done["done"]) == ("node-2", True)
    await all_follow(cluster)
    async with AsyncClient(
        [node.address for node in cluster.nodes], token="token-of-admin", timeout_s=PATIENCE_S
    ) as client:
        assert (await client.switchover("node-3")).node == "node-3"
        with pytest.raises(Forbidden, match="the-admin does not have the reader role"):
            await anext(client.list())
    await asyncio.to_thread(cluster.kill, "node-3")
    [done] = await asyncio.to_thread(cli.objects, "promote", "node-1")
    assert (done["node"], done["done"]) == ("node-1", True)


async def test_the_master_stays_if_the_target_dies_and_the_next_switchover_works(cluster: DevCluster) -> None:
    async with load_on(cluster) as load:
        command = asyncio.create_task(
            asyncio.to_thread(
                CommandLine.of(cluster).run, "switchover", "--to", "node-2", "--timeout", "2s", "--output", "json"
            )
        )
        await asyncio.to_thread(cluster.kill, "node-2")
        ran = await command
        assert ran.code in (0, 7), ran
        await asyncio.to_thread(cluster.start, "node-2")
        await load.goes_on()
        for name in ("node-3", "node-2"):
            await switch_to(cluster, name)
            await load.goes_on()


async def test_a_killed_switchover_command_can_be_repeated(cluster: DevCluster) -> None:
    async with load_on(cluster) as load:
        for _ in range(3):
            with CommandLine.of(cluster).started("switchover", "--to", "node-2") as process:
                await load.goes_on(5)
                process.kill()
            await switch_to(cluster, "node-2")
            await load.goes_on()
            await switch_to(cluster, "node-1")


async def test_a_target_with_a_slow_link_becomes_the_master(
    cluster: DevCluster,
) -> None:
    """The master reconnects to the target long before all voters have responded to the target."""
    node = cluster.node("node-2")
    async with forwarding_from("127.0.0.1", cluster.master.address, delay_s=0.1) as slow:
        nodes = yaml.safe_load(node.config_file.read_text())["nodes"]
        nodes[0]["address"] = slow
        edit_config(node, nodes=nodes)
        await asyncio.to_thread(cluster.stop, "node-2")
        await asyncio.to_thread(cluster.start, "node-2")
        before = await epoch_of(cluster)
        assert (await switch_to(cluster, "node-2"))["epoch"] == before + 1


async def test_switchover_rejects_unsuitable_targets(cluster: DevCluster) -> None:
    cli = CommandLine.of(cluster)
    error = await asyncio.to_thread(cli.fails, 2, "switchover", "--to", "node-9")
    assert "'node-9' is not a node of this cluster; nodes: node-1, node-2, node-3" in error["message"]
    async with client_of(cluster) as client:
        with pytest.raises(BadRequest, match="'node-9' is not a cluster node"):
            await client.switchover("node-9")
        await asyncio.to_thread(cluster.kill, "node-3")

        async def is_lost() -> bool:
            return next(n.health for n in (await client.status()).nodes if n.name == "node-3") == "UNHEALTHY"

        await eventually(is_lost, what="node-3 is lost")
        with pytest.raises(Unavailable, match="node-3 is not connected and healthy"):
            await client.switchover("node-3")
    error = await asyncio.to_thread(cli.fails, 7, "switchover", "--to", "node-3")
    assert "node-3 is not connected and healthy" in error["message"]
    await asyncio.to_thread(cluster.kill, "node-1")
    error = await asyncio.to_thread(cli.fails, 7, "switchover")
    assert "no master is accepting posts" in error["message"]


# --- promotion --------------------------------------------------------------------------------------------------


async def test_a_killed_master_is_replaced_by_promotion_and_returns_as_a_worker(cluster: DevCluster) -> None:
    async with load_on(cluster) as load:
        for old, new in (("node-1", "node-2"), ("node-2", "node-3"), ("node-3", "node-1")):
            await asyncio.to_thread(cluster.kill, old)
            promoted = await cli_of(cluster, "promote", new)
            assert (promoted["node"], promoted["done"]) == (new, True)
            await load.goes_on(LANES + 1)
            await asyncio.to_thread(cluster.start, old)  # its config says master, or its log did
            await all_follow(cluster)
            await load.goes_on()
            rows = {row["node"]: row for row in await asyncio.to_thread(CommandLine.of(cluster).objects, "status")}
            assert {name: row["role"] for name, row in rows.items()} == {
                name: "master" if name == new else "worker" for name in rows
            }
            assert {row["epoch"] for row in rows.values()} == {promoted["epoch"]}


async def test_a_partitioned_master_is_deposed_and_follows(cluster: DevCluster) -> None:
    """SIGSTOP for longer than any timeout: it wakes up and still believes that it is the master."""
    before = events(cluster.node("node-1")).count("deposed")
    async with load_on(cluster) as load:
        cluster.send_signal("node-1", signal.SIGSTOP)
        try:
            others = CommandLine.of(cluster).with_env(
                REPLICAD_ADDRESS=",".join(cluster.node(name).address for name in ("node-2", "node-3"))
            )
            (done,) = await asyncio.to_thread(others.objects, "promote", "node-2")
            assert done["done"] is True
            await load.goes_on()
        finally:
            cluster.send_signal("node-1", signal.SIGCONT)
        heard = lambda: events(cluster.node("node-1")).count("deposed") > before  # noqa: E731
        await asyncio.to_thread(eventually_true, heard, what="node-1 has heard of it")
        await all_follow(cluster)
        await load.goes_on()
    rows = await asyncio.to_thread(CommandLine.of(cluster).objects, "status")
    assert [(row["role"], row["state"]) for row in rows] == [
        ("worker", "following"),
        ("master", "open"),
        ("worker", "following"),
    ]


async def test_promote_checks_its_preconditions(cluster: DevCluster) -> None:
    cli = CommandLine.of(cluster)
    error = await asyncio.to_thread(cli.fails, 7, "promote", "node-2")
    assert error["message"].startswith("node-1 is still the master")
    assert error["remedy"] == "replicad-cli switchover --to node-2"
    assert (await cli_of(cluster, "promote", "node-1"))["done"] is True  # it is the master already
    async with client_of(cluster) as client:
        with pytest.raises(Unavailable, match="node-1 is still the master"):
            await client.promote(cluster.node("node-2").address)
    await asyncio.to_thread(cluster.kill, "node-1")
    plan = await cli_of(cluster, "promote", "node-2", "--dry-run")
    assert (plan["done"], plan["dry_run"]) == (False, True)
    assert "Reachable voters: node-2, node-3; required: 2 of 3" in str(plan["plan"])
    await asyncio.to_thread(cluster.kill, "node-3")
    error = await asyncio.to_thread(cli.fails, 7, "promote", "node-2")
    assert "node-2 needs the votes of 2 of 3 voters" in error["message"]
    assert "unreachable: node-1, node-3" in error["message"]
    error = await asyncio.to_thread(cli.fails, 7, "promote", "node-3")
    assert error["message"].startswith("node-3 is unreachable at ")
    async with AsyncClient(cluster.node("node-2").address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        with pytest.raises(Unavailable, match="node-2 is still a worker: 2 of 3 voters must respond"):
            await client.promote(cluster.node("node-2").address, timeout_s=10)
        assert (await client.status()).role == "worker"


async def test_node_that_lost_its_data_does_not_start_a_new_log(cluster: DevCluster) -> None:
    async with client_of(cluster) as client:
        posted = await client.post(b"kept", write_concern="all")
    await asyncio.to_thread(cluster.kill, "node-1")
    shutil.rmtree(cluster.node("node-1").data_dir)
    await asyncio.to_thread(cluster.start, "node-1", wait=False)  # its config has role: master
    cli = CommandLine.of(cluster)

    async def has_asked_the_others() -> CommandResult | None:
        ran = await asyncio.to_thread(cli.run, "status", "--output", "json")
        return ran if "cannot vote until it has caught up with a master" in ran.objects[0]["note"] else None

    ran = await eventually(has_asked_the_others, what="node-1 reports why it waits")
    assert (ran.code, ran.error["name"]) == (ExitCode.NO_POSTS, "NO_POSTS")
    assert [row["role"] for row in ran.objects] == ["worker", "worker", "worker"]
    assert [row["partial"] for row in ran.objects] == [True, False, False]
    assert (await asyncio.to_thread(cli.fails, 7, "promote", "node-1"))["remedy"] == "promote one of node-2, node-3"
    assert (await cli_of(cluster, "promote", "node-2"))["done"] is True
    async with raw_logs(cluster) as logs:
        await wait_in_sync(logs, size=posted.offset + 2)
        (record,) = (await logs["node-1"].list(posted.offset)).records[:1]
        assert record.payload == b"kept"


# --- automatic failover -----------------------------------------------------------------------------------------


async def master_of(cluster: DevCluster) -> str:
    async with client_of(cluster) as client:

        async def named() -> str:
            return (await client.status()).master

        return await eventually(named, what="a node hears the master")


async def test_a_clean_stop_of_the_master_hands_over_and_fails_no_post(clusters: SharedClusters) -> None:
    cluster = clusters.take(settings=PATIENT)
    async with load_on(cluster) as load:
        await all_follow(cluster)
        master = cluster.node(await master_of(cluster))
        before = events(master).count("automatic_switchover")
        await asyncio.to_thread(cluster.stop, master.name)
        await load.goes_on()
        assert events(master).count("automatic_switchover") == before + 1
        ran = await asyncio.to_thread(CommandLine.of(cluster).run, "status")
        assert ran.out.endswith(f"failover: NONE, {master.name} is unreachable: posts stop if one more node fails\n")
        await asyncio.to_thread(cluster.start, master.name)


async def test_a_killed_master_is_replaced_without_an_operator(clusters: SharedClusters) -> None:
    cluster = clusters.take(settings={"failover": "automatic"})
    async with load_on(cluster) as load:
        for _ in range(3):
            master = await master_of(cluster)
            await asyncio.to_thread(cluster.kill, master)
            await load.goes_on()
            await asyncio.to_thread(cluster.start, master)
            await all_follow(cluster)


async def test_a_paused_master_is_replaced_and_follows_when_it_resumes(clusters: SharedClusters) -> None:
    cluster = clusters.take(settings={"failover": "automatic"})
    async with load_on(cluster) as load:
        master = await master_of(cluster)
        cluster.send_signal(master, signal.SIGSTOP)
        await load.goes_on()
        cluster.send_signal(master, signal.SIGCONT)
        await all_follow(cluster)
        assert await master_of(cluster) != master
