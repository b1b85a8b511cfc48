"""Test that all tools report the same verdict and that the master picks its successor, even with mixed releases."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import pytest
import yaml

from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from replicad.errors import ExitCode
from tests.faults.release import on_previous_release, previous_release
from tests.support.commandline import CommandLine
from tests.support.gateway import running_gateway
from tests.support.nodes import PATIENT, edit_config, events, running_cluster
from tests.support.scraping import PATIENT_PORT, get, samples_in
from tests.support.waiting import PATIENCE_S, eventually, eventually_true

SETTINGS = {**PATIENT, "tuning": PATIENT_PORT}


@pytest.fixture(scope="module")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory with the previous release."""
    directory = tmp_path_factory.mktemp("release") / "previous"
    if why := previous_release(directory):
        pytest.skip(why)
    return directory


def wait_for_readiness(node: DevNode, status: int, text: str) -> None:
    eventually_true(lambda: get(node.metrics_address, "/readyz") == (status, f"{text}\n"), what=f"{node.name}: {text}")
    assert get(node.metrics_address, "/livez")[0] == 200


async def assert_critical(cluster: DevCluster, directory: Path, reason: str, remedy: str) -> None:
    """Check that status, doctor and the gateway agree that a default post cannot commit, and that it does not."""
    cli = CommandLine.of(cluster)
    eventually_true(lambda: status_of(cluster.layout, cluster.master).nodes[-1].health == "UNHEALTHY", what="a loss")
    assert cli.run("post", "--timeout", "200ms", "x").code != ExitCode.OK

    status = cli.run("status", "--output", "json")
    verdict = status.objects[0]["verdict"]
    assert status.code == ExitCode.NO_POSTS
    assert (verdict["condition"], verdict["reason"], verdict["remedy"]) == ("critical", reason, remedy)

    doctor = cli.run("doctor", "--config", str(cluster.master.config_file), "--timeout", "30s", "--output", "json")
    [found] = [each for each in doctor.objects if each["check"] == "cluster"]
    assert (doctor.code, found["result"]) == (ExitCode.CHECK_FAILED, "failed")
    assert (found["message"].lower(), found["remedy"]) == (verdict["summary"].lower(), remedy)

    with running_gateway(directory, cluster.client_env()) as gateway:
        async with gateway.client() as http:
            assert (await http.get("/v1/status")).json.items() >= (verdict | {"accepts_posts": False}).items()


@pytest.mark.slow
async def test_two_voters_with_one_dead_are_critical_everywhere(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", nodes=2, metrics=True, settings=SETTINGS) as cluster:
        master = cluster.master
        with running_gateway(tmp_path, cluster.client_env()) as gateway:
            async with gateway.client() as http:

                async def is_answered(status: int) -> bool:
                    return (await http.get("/readyz")).status == status

                await eventually(lambda: is_answered(200), what="the gateway is ready")
                await asyncio.to_thread(cluster.kill, "node-2")
                await eventually(lambda: is_answered(503), what="the gateway is not ready")
                assert (await http.get("/livez")).status == 200

        await assert_critical(cluster, tmp_path, "no_majority", "start node-2")
        wait_for_readiness(master, 503, "the master has no majority")
        assert samples_in(get(master.metrics_address, "/metrics")[1])["accepts_posts"] == 0


@pytest.mark.slow
def test_an_idle_cluster_finds_disks_that_hang(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "tests.support.hanging_node"]
    with running_cluster(tmp_path, metrics=True, settings=PATIENT, command=command) as cluster:
        cli, (master, *workers) = CommandLine.of(cluster), cluster.nodes
        size = status_of(cluster.layout, master).size
        for worker in workers:
            worker.config_file.with_name("hang").touch()
        wait_for_readiness(master, 503, "the master has no majority")
        status = cli.run("status", "--output", "json")
        assert (status.code, status.error["reason"]) == (ExitCode.NO_POSTS, "no_majority")
        assert "node-3: its disk is " in status.error["message"]
        assert [each["health"] for each in status.objects] == ["HEALTHY", "DEGRADED", "DEGRADED"]
        for worker in workers:
            eventually_true(lambda node=worker: "disk_stalled" in events(node), what="the log line")  # type: ignore[misc]
            assert samples_in(get(worker.metrics_address, "/metrics")[1])['problem{reason="disk_stalled"}'] == 1
            assert get(worker.metrics_address, "/syncz") == (503, "the node's disk is full, corrupt or slow\n")
            worker.config_file.with_name("hang").unlink()
        eventually_true(lambda: cli.run("status").out.count("all is well"), what="the disks work again")
        assert status_of(cluster.layout, master).size == size, "no probe adds a record"

        before, hang = status_of(cluster.layout, workers[0]), workers[0].config_file.with_name("hang")
        hang.touch()
        assert cli.run("post", "waits for the disk").code == 0
        during = status_of(cluster.layout, workers[0])
        assert (during.size, during.root) == (before.size, before.root), "a node reports without reading its disk"
        hang.unlink()


def test_a_worker_is_ready_only_while_the_default_write_concern_can_be_met(tmp_path: Path) -> None:
    settings = {**SETTINGS, "write_concern": {"default": "all"}}
    with running_cluster(tmp_path, metrics=True, settings=settings) as cluster:
        worker = cluster.node("node-2")
        wait_for_readiness(worker, 200, "ok")
        cluster.kill("node-3")
        wait_for_readiness(worker, 503, "the master cannot commit posts")
        status = CommandLine.of(cluster).run("status", "--output", "json")
        assert (status.code, status.error["reason"]) == (ExitCode.NO_POSTS, "write_concern")
        cluster.start("node-3", timeout_s=PATIENCE_S)
        wait_for_readiness(worker, 200, "ok")


@pytest.mark.slow
async def test_the_verdict_on_a_master_of_the_previous_release_is_correct(tmp_path: Path, previous: Path) -> None:
    with running_cluster(tmp_path / "cluster", nodes=2, metrics=True, settings=SETTINGS, start=["node-2"]) as cluster:
        on_previous_release(cluster, previous).start("node-1", timeout_s=PATIENCE_S)
        assert CommandLine.of(cluster).objects("status")[0]["verdict"]["reason"] == "mixed_versions"
        wait_for_readiness(cluster.node("node-2"), 200, "ok")
        cluster.kill("node-2")
        await assert_critical(cluster, tmp_path, "no_majority", "start node-2")


@pytest.mark.slow
def test_masters_of_both_releases_choose_their_successor_by_priority(tmp_path: Path, previous: Path) -> None:
    with running_cluster(tmp_path, settings=PATIENT, start=()) as cluster:
        first, second, third = yaml.safe_load(cluster.master.config_file.read_text())["nodes"]
        for node in cluster.nodes:
            edit_config(node, nodes=[first, second | {"priority": 50}, third | {"priority": 100}])
        cluster.start("node-2", "node-3", timeout_s=PATIENCE_S)
        on_previous_release(cluster, previous).start("node-1", timeout_s=PATIENCE_S)
        cli = CommandLine.of(cluster)

        eventually_true(lambda: cli.objects("switchover", "--dry-run")[0]["node"] == "node-3", what="node-3 is next")
        assert cli.objects("switchover")[0]["node"] == "node-3"
        cluster.wait_open(whole=True, timeout_s=PATIENCE_S)
        eventually_true(lambda: cli.objects("switchover", "--dry-run")[0]["node"] == "node-2", what="node-2 is next")
        assert cli.objects("switchover")[0]["node"] == "node-2"
