"""Test `status --strict`, on which heartbeats depend. The `heartbeat` Molecule scenario tests the timer."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest

from replicad.dev import DevCluster
from replicad.errors import BadRequest
from tests.support.archives import archive_program, client_of
from tests.support.certificates import issue_node, new_ca, now
from tests.support.commandline import CommandLine
from tests.support.erasure import reconfigure
from tests.support.gateway import running_gateway
from tests.support.nodes import running_cluster
from tests.support.waiting import eventually_true


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    settings = {"tuning": {"reports_low_disk": True}, "limits": {"disk_free_percent": 0}}
    with running_cluster(tmp_path_factory.mktemp("strict") / "cluster", nodes=1, settings=settings) as running:
        yield running


def wait_for_reason(cluster: DevCluster, reason: str, *options: str) -> None:
    """Wait for a verdict, and check that a warning changes the exit code only with --strict."""
    cli = CommandLine.of(cluster)
    eventually_true(lambda: cli.objects("status", *options)[0]["verdict"]["reason"] == reason, what=reason or "ok")
    assert cli.run("status", *options).code == 0
    assert cli.run("status", "--strict", *options).code == (13 if reason else 0)


def test_low_disk_is_a_warning(cluster: DevCluster) -> None:
    reconfigure(cluster, limits={"disk_free_percent": 100})
    wait_for_reason(cluster, "disk_low")
    reconfigure(cluster, limits={"disk_free_percent": 0})
    wait_for_reason(cluster, "")


@pytest.mark.parametrize(("days", "age", "reason"), [(7, 4, ""), (365, 300, ""), (365, 340, "certificate_expiry")])
def test_gateway_and_its_certificate(cluster: DevCluster, tmp_path: Path, days: int, age: int, reason: str) -> None:
    issued = now() - timedelta(days=age)
    files = issue_node(new_ca(tmp_path / "pki", days=3650, at=issued), "gateway", days=days, at=issued)
    tls = (f"--tls-cert={files.certificate}", f"--tls-key={files.key}")
    with running_gateway(tmp_path, cluster.client_env(), *tls) as gateway:
        option = f"--gateway=https://127.0.0.1:{gateway.port}"
        wait_for_reason(cluster, reason, option)
    wait_for_reason(cluster, "gateway_down", option)


def test_gateways_whole_chain_is_checked(cluster: DevCluster, tmp_path: Path) -> None:
    files = issue_node(new_ca(tmp_path / "pki"), "gateway")
    new_ca(tmp_path / "expired", days=1, at=now() - timedelta(days=2))
    chain = tmp_path / "chain.crt"
    chain.write_text((tmp_path / "pki/gateway.crt").read_text() + (tmp_path / "expired/ca.crt").read_text())
    with running_gateway(tmp_path, cluster.client_env(), f"--tls-cert={chain}", f"--tls-key={files.key}") as gateway:
        wait_for_reason(cluster, "certificate_expiry", f"--gateway=https://127.0.0.1:{gateway.port}")


def test_gateway_that_reaches_no_node_is_down(cluster: DevCluster, tmp_path: Path) -> None:
    with running_gateway(tmp_path, {"REPLICAD_ADDRESS": "127.0.0.1:1"}) as gateway:
        status = CommandLine.of(cluster).run("status", "--strict", f"--gateway=http://127.0.0.1:{gateway.port}")
    assert "is not ready: HTTP status 503" in status.err


def test_archiver_that_never_ran_is_missing(cluster: DevCluster, tmp_path: Path) -> None:
    wait_for_reason(cluster, "archive_missing", "--archive=archive")
    with client_of(cluster) as client:
        client.add_consumer("archive", "start")
    wait_for_reason(cluster, "archive_missing", "--archive=archive")
    with archive_program(cluster, tmp_path).started("run", "archive"):  # its first file is not due for an hour
        wait_for_reason(cluster, "", "--archive=archive")


def test_write_concern_all_is_no_fault(tmp_path: Path) -> None:
    with running_cluster(tmp_path, settings={"write_concern": {"default": "all"}}) as cluster:
        wait_for_reason(cluster, "")


def test_legal_hold_keeps_records_and_hides_no_other_delay(tmp_path: Path) -> None:
    tuning = {
        "retention_ms_per_s": 200 / 86_400,
        "retention_check_s": 0.1,
        "retention_mark_s": 0.5,
        "retention_propose_s": 0.1,
        "retention_settle_s": 0.0,
    }
    with running_cluster(tmp_path, nodes=1, settings={"tuning": tuning}) as cluster, client_of(cluster) as client:
        list(client.post_many(["one batch"] * 10))
        held = client.status().commit_size - 5
        client.add_consumer("case", held, plain=True, warn_after_s=0.001)
        client.add_consumer("siem", "start", plain=True)
        wait_for_reason(cluster, "consumer_late")

        reconfigure(cluster, retention={"keep": "1d", "wait_for": ["siem"], "holds": ["case"]})
        wait_for_reason(cluster, "retention_waits")
        client.reset_consumer("siem", "end")
        wait_for_reason(cluster, "")
        assert 0 < client.status().begin <= held

        version = client.consumer("case").version
        for release in (
            partial(client.commit_consumer, "case", held + 1, version=version),
            partial(client.reset_consumer, "case", "end"),
            partial(client.reset_consumer, "case", give_up_below=held + 1),
            partial(client.remove_consumer, "case"),
        ):
            with pytest.raises(BadRequest, match="legal hold"):
                release()
        assert client.reset_consumer("case", held - 1).position == held - 1

        reconfigure(cluster, retention={"holds": ["misspelled"]})
        client.remove_consumer("case")
        wait_for_reason(cluster, "retention_waits")
        reconfigure(cluster, retention={"holds": []})
        eventually_true(lambda: client.status().begin > held, what="the hold is released")
