"""Test that one writer cannot fill the disks, and that a full disk stops only posts. Requires root for the tmpfs."""

from __future__ import annotations

import asyncio
import base64
import os
import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
import zstandard

from replicad.client import AsyncClient, Client, Posted
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.dev.layout import CLUSTER
from replicad.errors import Applied, RateLimited, StorageFull, Unauthorized
from replicad.storage.bootstrap import mark_new_cluster
from tests.support.authority import running_authority
from tests.support.clocks import LIBRARY, running_with_clocks
from tests.support.commandline import CommandLine
from tests.support.erasure import KEY, erase_records, reconfigure
from tests.support.gateway import add_token, running_gateway, set_streams
from tests.support.nodes import TOKEN, events, running_cluster
from tests.support.rawlog import RawLog
from tests.support.scraping import PATIENT_PORT, get, samples_in
from tests.support.small_disk import fill, free_bytes, make_room, small_disk
from tests.support.waiting import PATIENCE_S, eventually, eventually_true

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small disk")

MIB = 1 << 20
RESERVE_BYTES = 64 * MIB  # the default
PAYLOAD = os.urandom(512 << 10)


@contextmanager
def small_cluster(directory: Path, sizes_mib: list[int], settings: Mapping[str, object]) -> Iterator[DevCluster]:
    settings = {"erasure_keys": [KEY.public], "tuning": PATIENT_PORT, **settings}
    with ExitStack() as stack:
        cluster = stack.enter_context(
            running_cluster(
                directory / "c", nodes=len(sizes_mib), start=(), metrics=True, settings=settings, mark=False
            )
        )
        for node, size_mib in zip(cluster.nodes, sizes_mib, strict=True):
            stack.enter_context(small_disk(node.data_dir, size_mib * MIB))
        mark_new_cluster(cluster.master.data_dir, cluster=CLUSTER, node="node-1")
        cluster.start()
        yield cluster
        cluster.stop()


def addresses(cluster: DevCluster) -> list[str]:
    return [node.address for node in cluster.nodes]


async def flood(address: str, token: str) -> int:
    """Post until the writer is restrained, and return the accepted bytes."""
    accepted_bytes = 0
    async with RawLog(address, token=token) as log:
        while True:
            try:
                await log.post(PAYLOAD, timeout_s=PATIENCE_S)
            except RateLimited as error:
                assert error.applied is Applied.NO  # noqa: PT017
                return accepted_bytes
            accepted_bytes += len(PAYLOAD)


@pytest.mark.parametrize(
    "route", [pytest.param("master", marks=pytest.mark.slow), pytest.param("worker", marks=pytest.mark.slow), "gateway"]
)
async def test_only_the_flooding_writer_waits(tmp_path: Path, route: str) -> None:
    file = tmp_path / "tokens.yaml"
    host = add_token(file, "host", Role.WRITER)
    shop = add_token(file, "shop", Role.WRITER, Role.READER)
    set_streams(file, shop, "shop")
    with (
        small_cluster(tmp_path, [1000, 200, 200], {"tokens_file": str(file)}) as cluster,
        running_gateway(tmp_path, cluster.client_env()) as gateway,
    ):
        async with gateway.client() as http, AsyncClient(addresses(cluster), token=TOKEN) as admin:
            await admin.post("all nodes are in sync", write_concern=3)
            epoch = (await admin.status()).epoch
            async with RawLog(cluster.master.address, token=shop) as log:  # more than the flood leaves free
                for number in range(90):
                    await log.post(b" " * MIB, id=f"shop:{number}", w=3, timeout_s=PATIENCE_S)
            attack = None
            if route == "gateway":
                line = base64.b85encode(os.urandom(56_000)) + b"\n"
                packer = zstandard.ZstdCompressor().compressobj()
                body = b"".join(packer.compress(b"%d " % n + line) for n in range(4000)) + packer.flush()
                headers = {"Content-Encoding": "zstd"}
                upload = http.call("POST", "/services/collector/raw", token=host, data=body, headers=headers)
                attack = asyncio.create_task(upload)
            else:
                await flood(cluster.node("node-1" if route == "master" else "node-2").address, host)

            async def is_named() -> bool:
                return any(problem.value("principals") == "host" for problem in (await admin.status()).problems)

            await eventually(is_named, what="the master names the writer")
            assert (await http.post(PAYLOAD, {"Idempotency-Key": "shop:http"}, token=shop)).status == 201
            for node in cluster.nodes:
                async with RawLog(node.address, token=shop) as log:
                    await log.post(PAYLOAD, id=f"shop:{node.name}", w=3, timeout_s=PATIENCE_S)
                    status = await log.status()
                assert "restrain" not in str(status)
                assert (status.epoch, status.disk_free_bytes) == (epoch, 0)
                assert free_bytes(node) > RESERVE_BYTES + 32 * MIB
            samples = samples_in(get(cluster.master.metrics_address, "/metrics")[1])
            assert samples['principal_restrained{principal="host"}'] == 1
            assert samples['principal_bytes_total{principal="shop"}'] == pytest.approx(
                90 * MIB + 4 * len(PAYLOAD), rel=0.001
            )
            if attack is not None:
                assert not attack.done(), "the gateway keeps retrying"
                attack.cancel()


@pytest.mark.slow
async def test_a_nearly_full_worker_restrains_only_while_posts_need_it(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    host = add_token(file, "host", Role.WRITER)
    with small_cluster(tmp_path, [2000, 2000, 200], {"tokens_file": str(file), "failover": "manual"}) as cluster:
        cli = CommandLine.of(cluster)
        async with RawLog(cluster.master.address, token=host) as log:

            async def is_accepted() -> bool:
                with suppress(RateLimited):
                    return bool(await log.post(PAYLOAD, timeout_s=PATIENCE_S))
                return False

            for _ in range(180):  # more than is left on node-3
                await log.post(PAYLOAD, w=3, timeout_s=PATIENCE_S)

            await asyncio.to_thread(cluster.stop, "node-2")
            await flood(cluster.master.address, host)
            with pytest.raises(RateLimited, match="the disk of node-3 is nearly full"):
                await log.post(PAYLOAD)
            await asyncio.to_thread(cluster.start, "node-2")
            await eventually(is_accepted, what="node-2 replaces node-3 in the majority")

        eventually_true(lambda: cli.run("switchover", "--to", "node-3").code == 0, what="the switchover")
        await flood(cluster.node("node-3").address, host)
        assert "the disk of node-3 is nearly full, so it is restraining host" in cli.run("status").out


@pytest.mark.slow
async def test_a_nearly_full_master_hands_over_instead_of_restraining_forever(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    host = add_token(file, "host", Role.WRITER, Role.READER)
    with small_cluster(tmp_path, [200, 2000, 2000], {"tokens_file": str(file), "failover": "automatic"}) as cluster:
        await flood(cluster.master.address, host)
        async with AsyncClient(addresses(cluster), token=host, timeout_s=PATIENCE_S) as client:
            for _ in range(20):
                await client.post(PAYLOAD)
            assert (await client.status()).master != "node-1"


@pytest.mark.slow
async def test_restraint_survives_restart_and_switchover_and_ends_with_revocation_and_erasure(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    host = add_token(file, "host", Role.WRITER)
    with small_cluster(tmp_path, [200] * 3, {"tokens_file": str(file)}) as cluster:
        cli = CommandLine.of(cluster)
        successor = cluster.node("node-2")
        flooded_bytes = await flood(cluster.master.address, host)
        await asyncio.to_thread(cluster.stop, successor.name)
        await asyncio.to_thread(cluster.start, successor.name)
        eventually_true(lambda: cli.run("switchover", "--to", successor.name).code == 0, what="the switchover")
        assert await flood(successor.address, host) < flooded_bytes / 5
        assert "restraining host" in cli.run("status").out
        assert [row["restrained"] for row in cli.run("status", "--output", "json").objects] == [[], ["host"], []]

        assert cli.run("tokens", "revoke", "host", "--all", "--file", str(file)).code == 0
        await asyncio.to_thread(reconfigure, cluster)
        with pytest.raises(Unauthorized):
            await flood(successor.address, host)
        assert "restraining" not in cli.run("status").out

        async with RawLog(successor.address, token=TOKEN) as log:
            before_bytes = (await log.status()).disk_free_bytes
            erase = ("erase", "--author", "host", "--since", "1h")
            small = await log.post(b"small")
            assert "remaining capacity" in cli.run("erase", "--offset", str(small.offset), "--dry-run").err
            key = str(KEY.write(tmp_path / "erasure.key"))
            erased = cli.run(*erase, "--reason", "flood", "--signing-key", key, "--yes", "--output", "json")
            assert erased.code == 0, erased.err
            capacity = cli.run(*erase, "--dry-run", "--output", "json").objects[-1]["capacity"]
            assert 2_500_000 < capacity < erased.objects[-1]["capacity"]

            async def has_headroom() -> bool:
                return (await log.status()).disk_free_bytes > before_bytes + 0.8 * flooded_bytes

            await eventually(has_headroom, what="the space is available again")


@pytest.mark.slow
@pytest.mark.skipif(LIBRARY is None, reason="needs faketime")
async def test_a_restored_node_knows_its_usual_writers(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    usual = add_token(file, "usual", Role.WRITER)
    new = add_token(file, "new", Role.WRITER)
    with running_with_clocks(tmp_path / "c", {"tokens_file": str(file)}, nodes=1, start=False) as clocks:
        cluster, node = clocks.cluster, clocks.cluster.master
        cli = CommandLine.of(cluster)

        async def post_a_day(token: str) -> None:
            async with RawLog(node.address, token=token) as log:
                for _ in range(96):
                    await log.post(PAYLOAD, timeout_s=PATIENCE_S)

        for days in (-3, -2, -1):
            clocks.days = days
            clocks.write()
            await asyncio.to_thread(cluster.start)
            await post_a_day(usual)
            await asyncio.to_thread(cluster.stop)
        clocks.days = 0
        clocks.write()
        backup, config = str(tmp_path / "backup"), str(node.config_file)
        assert cli.run("backup", "--config", config, "--out", backup).code == 0
        shutil.rmtree(node.data_dir)
        with small_disk(node.data_dir, 800 * MIB):
            assert cli.run("restore", backup, "--config", config, "--yes", "--unproved", "--no-orders").code == 0
            await asyncio.to_thread(cluster.start)
            fill(node, left=RESERVE_BYTES + 160 * MIB)
            await flood(node.address, new)
            await post_a_day(usual)  # more than half of what is left, but with room for the write-ahead log
            await asyncio.to_thread(cluster.stop)


@pytest.mark.slow
async def test_tiny_records_and_commits_wait_for_space_but_duplicates_do_not(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    host = add_token(file, "host", Role.WRITER, Role.READER, Role.ADMIN)
    with small_cluster(tmp_path, [200], {"tokens_file": str(file)}) as cluster:
        node = cluster.master
        fill(node, left=RESERVE_BYTES + 16 * MIB)
        async with (
            AsyncClient(node.address, token=host, timeout_s=PATIENCE_S) as client,
            AsyncClient(node.address, token=host, timeout_s=1.5) as impatient,
            RawLog(node.address, token=host) as log,
        ):
            for _ in range(50):
                await log.post(PAYLOAD, id="retried")

            async def post_tiny() -> set[int]:
                results = [result async for part in client.post_many([b""] * 200_000) for result in part]
                return {result.offset for result in results if isinstance(result, Posted)}

            posting = asyncio.create_task(post_tiny())

            async def is_restrained() -> bool:
                return "writer_restrained" in events(node)

            await eventually(is_restrained, what="the writer is restrained")
            await flood(node.address, host)
            async with RawLog(node.address, token=TOKEN) as other:
                await other.post(PAYLOAD)
            assert (await log.post(PAYLOAD, id="retried")).duplicate
            with pytest.raises(RateLimited, match="host is restrained"):
                await impatient.add_consumer("mine", "start", plain=True)
            make_room(node)
            assert len(await posting) == 200_000


@pytest.mark.parametrize("sizes_mib", [[100, 100, 100], [300, 100, 100]], ids=["all", "workers"])
@pytest.mark.slow
def test_timestamps_erasure_and_retention_continue_on_full_disks(tmp_path: Path, sizes_mib: list[int]) -> None:
    file = tmp_path / "tokens.yaml"
    created = CommandLine({}).run("tokens", "create", "kube", "--role", "writer", "--unrestrained", "--file", str(file))
    tuning = {
        "timestamp_every_s": 2.0,
        "timestamp_retry_s": 0.1,
        "retention_ms_per_s": 2000 / 86_400,
        "retention_mark_s": 1.0,
        "retention_propose_s": 1.0,
        "retention_settle_s": 0.0,
    }
    with (
        running_authority(tmp_path / "authority") as authority,
        small_cluster(
            tmp_path, sizes_mib, {"tokens_file": str(file), "timestamps": authority.settings, "tuning": tuning}
        ) as cluster,
        Client(addresses(cluster), token=created.out.strip(), timeout_s=5) as kube,
        Client(addresses(cluster), token=TOKEN, timeout_s=PATIENCE_S) as admin,
    ):
        secret = admin.post("secret")
        admin.add_consumer("archive", "start", plain=True)
        with suppress(StorageFull):
            while True:
                kube.post(PAYLOAD)
        full_ms = time.time() * 1000
        eventually_true(lambda: (admin.status().timestamp_ms or 0) > full_ms + 2000, what="a new timestamp")
        erase_records(cluster, admin.list(secret.offset, limit=1))

        reconfigure(cluster, retention={"keep": "1d", "wait_for": ["archive"]})
        size = admin.status().commit_size
        admin.reset_consumer("archive", size)
        eventually_true(lambda: admin.status().begin > size // 2, what="retention deletes the records")
        admin.post(PAYLOAD)
