"""Tests for the metrics port on real nodes: metric values, health probes and access control."""

from __future__ import annotations

import asyncio
import shutil
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from http.client import HTTPException
from pathlib import Path

import grpc
import pytest
from grpc_health.v1 import health_pb2

from replicad.client import Client
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.dev import DevCluster, DevNode
from replicad.dev.process import node_env
from replicad.errors import ExitCode, IdConflict
from replicad.security import pki, tokens_file
from replicad.server.daemon.services import all_metrics
from replicad.storage.last_backup import LAST_BACKUP_NAME
from replicad.wire.health import POSTS
from tests.support.certificates import TlsIdentity, certificate_at, issue_client, issue_node, new_ca, now
from tests.support.commandline import CommandLine
from tests.support.gateway import add_token
from tests.support.nodes import TOKEN, edit_config, events, log_lines, reload, running_cluster
from tests.support.rawlog import OPTIONS
from tests.support.results import all_posted
from tests.support.scraping import PATIENT_PORT, get, samples_in
from tests.support.waiting import PATIENCE_S, eventually_true

OK = (200, "ok\n")
NOT_KNOWN_AS_LOOPBACK = "0x7f000001"  # the resolver reads it as 127.0.0.1; the config takes it for a host name


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    settings = {
        "failover": "manual",
        "timeouts": {"failover": "1m", "suspect": "1m", "unhealthy": "2m", "scrub_interval": "1s"},
        "tuning": PATIENT_PORT,
    }
    with running_cluster(tmp_path_factory.mktemp("metrics"), metrics=True, settings=settings) as cluster:
        yield cluster


@pytest.fixture
def cluster(running: DevCluster) -> DevCluster:
    """Three nodes with metrics. node-1 is always the master, and the others are in sync."""
    if stopped := [node.name for node in running.nodes if running.pid(node.name) is None]:
        running.start(*stopped, timeout_s=PATIENCE_S)
    running.wait_open(whole=True, timeout_s=PATIENCE_S)
    wait_for(running.master, {"spare_voters": 1})
    return running


def scrape(node: DevNode) -> Mapping[str, float]:
    status, text = get(node.metrics_address, "/metrics")
    assert status == 200, text
    return samples_in(text)


def wait_for(node: DevNode, wanted: Mapping[str, float]) -> Mapping[str, float]:
    """Return the first scrape with these values."""
    return eventually_true(
        lambda: found if wanted.items() <= (found := scrape(node)).items() else None, what=f"{node.name} has {wanted}"
    )


def probes(node: DevNode) -> tuple[tuple[int, str], tuple[int, str]]:
    """Return the /livez and /readyz responses, after checking that the gRPC health service agrees."""
    live, ready = (get(node.metrics_address, path) for path in ("/livez", "/readyz"))
    with grpc.insecure_channel(node.address, options=OPTIONS) as channel:
        check: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/grpc.health.v1.Health/Check")
        for service, (status, _) in (("", live), (POSTS, ready)):
            request = health_pb2.HealthCheckRequest(service=service).SerializeToString()
            answer = health_pb2.HealthCheckResponse.FromString(check(request, timeout=PATIENCE_S))
            assert (answer.status == answer.SERVING) == (status == 200), service
    return live, ready


def client_of_cluster(cluster: DevCluster) -> Client:
    return Client(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S)


def test_duplicates_do_not_advance_the_last_post_time(cluster: DevCluster) -> None:
    series = 'last_post_timestamp_seconds{principal="token"}'
    with client_of_cluster(cluster) as client:
        client.post(b"one", id="resent")
        posted_at = scrape(cluster.master)[series]
        client.post(b"one", id="resent")
    assert scrape(cluster.master)[series] == posted_at > 0


def test_posts_are_counted_by_code_and_timed_by_write_concern(cluster: DevCluster) -> None:
    before = scrape(cluster.master)
    with client_of_cluster(cluster) as client:
        all_posted(client.post_many([b"x" * 1000] * 100, write_concern="all"))
        for _ in ("new", "duplicate"):
            client.post(b"one", id="counted", write_concern=2)
        with pytest.raises(IdConflict):
            client.post(b"other", id="counted", write_concern=2)
    after = wait_for(
        cluster.master, {'worker_lag_records{worker="node-2"}': 0, 'worker_lag_seconds{worker="node-2"}': 0}
    )
    rise = {name: value - before.get(name, 0) for name, value in after.items()}

    assert (rise['posts_total{code="200"}'], rise['posts_total{code="409"}'], rise["log_records"]) == (101, 2, 101)
    assert rise['post_duration_seconds_count{write_concern="all"}'] == 100
    assert rise['post_duration_seconds_count{write_concern="2"}'] == 3
    assert rise['last_post_timestamp_seconds{principal="token"}'] > 0
    assert rise["written_bytes_total"] > 100_000
    assert 2 <= rise["sync_duration_seconds_count"] <= 101
    assert (after["is_master"], after["accepts_posts"], after["voters"]) == (1, 1, 3)
    assert after["elections_total"] >= after["master_changes_total"] >= 1

    worker = wait_for(cluster.nodes[1], {"committed_records": after["log_records"], 'node_info{name="node-2"}': 1})
    assert (worker["is_master"], worker["has_master"], worker["elections_total"]) == (0, 1, 0)
    assert [name for name in worker if name.startswith(("worker_", "spare_", "accepts_", "certificate_"))] == []
    assert [probes(node) for node in cluster.nodes] == [(OK, OK)] * 3


def test_a_failed_worker_lags_and_a_node_without_a_master_is_live_and_not_ready(cluster: DevCluster) -> None:
    cluster.kill("node-3")
    wait_for(cluster.master, {'worker_up{worker="node-3"}': 0, 'worker_up{worker="node-2"}': 1, "spare_voters": 0})
    before, began = scrape(cluster.master), time.monotonic()
    with client_of_cluster(cluster) as client:
        client.post(b"node-3 lacks this")
    lag, age = 'worker_lag_records{worker="node-3"}', 'worker_lag_seconds{worker="node-3"}'
    after = eventually_true(lambda: found if (found := scrape(cluster.master))[age] >= 0.5 else None, what="it lags")
    assert after[lag] == before[lag] + 1
    assert before[lag] or after[age] <= time.monotonic() - began

    cluster.kill("node-1")
    cluster.start("node-3", timeout_s=PATIENCE_S)
    assert probes(cluster.node("node-3")) == (OK, (503, "the node has no contact with a master\n"))
    assert scrape(cluster.node("node-3"))["has_master"] == 0


def test_a_backup_is_reported_and_promtool_accepts_all_metrics(cluster: DevCluster, tmp_path: Path) -> None:
    node, cli, began_s = cluster.master, CommandLine.of(cluster), int(time.time())
    back_up = ("backup", "--config", str(node.config_file), "--out")
    (node.data_dir / LAST_BACKUP_NAME).mkdir()
    ran = cli.run(*back_up, str(tmp_path / "unrecorded"))
    assert (ran.code, (tmp_path / "unrecorded").exists()) == (0, True)
    assert "the backup is complete, but the node's metrics will not show it" in ran.err
    assert "last_backup_timestamp_seconds" not in scrape(node)
    (node.data_dir / LAST_BACKUP_NAME).rmdir()

    cli.succeeds(*back_up, str(tmp_path / "temporary"), "--temporary")
    assert cli.run(*back_up, str(tmp_path / "failed"), "--checkpoint-out=/proc/version").code != 0
    assert (tmp_path / "failed").exists()
    assert not (node.data_dir / LAST_BACKUP_NAME).exists()

    cli.succeeds(*back_up, str(tmp_path / "recorded"))
    backup_s = eventually_true(lambda: scrape(node).get("last_backup_timestamp_seconds"), what="the backup's time")
    assert began_s <= backup_s <= time.time()
    eventually_true(lambda: scrape(node).get("last_scrub_timestamp_seconds"), what="a scrub has ended")
    cli.succeeds("consumers", "add", "measured", "--from", "start")
    eventually_true(lambda: "consumer_lag_records{" in get(node.metrics_address, "/metrics")[1], what="its metrics")
    _, text = get(node.metrics_address, "/metrics")
    cli.succeeds("consumers", "remove", "measured")
    absent = [each.name for each in all_metrics() if f"\nreplicad_{each.name}" not in text]
    # This cluster uses neither TLS nor outside timestamps.
    assert absent == [
        "archiver_silence_seconds",
        "certificate_expiry_timestamp_seconds",
        "outside_timestamp_seconds",
        "principal_restrained",
        "sender_silence_seconds",
    ]
    if not shutil.which("promtool"):
        pytest.skip("promtool is not installed: apt install prometheus")
    checked = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False)
    assert (checked.returncode, checked.stdout + checked.stderr) == (0, "")


def test_a_busy_metrics_port_prevents_the_start(tmp_path: Path) -> None:
    with running_cluster(tmp_path, nodes=1, metrics=True, start=()) as alone:
        node = alone.master
        host, _, port = node.metrics_address.rpartition(":")
        with socket.create_server((host, int(port))):
            daemon = [sys.executable, "-m", "replicad", "--config", str(node.config_file)]
            ran = subprocess.run(
                daemon, env=node_env(token=alone.layout.token), capture_output=True, text=True, check=False
            )
        assert ran.returncode == ExitCode.TRY_AGAIN
        assert ran.stderr.endswith("; change metrics.listen\n")
        assert f"cannot listen on {node.metrics_address}: Address already in use" in ran.stderr


def tls_of(shown: TlsIdentity) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=shown.ca)
    if shown.certificate:
        context.load_cert_chain(shown.certificate, shown.key)
    return context


def test_non_loopback_metrics_require_tls_and_monitor_role(tmp_path: Path) -> None:
    tokens = tmp_path / "tokens.yaml"
    monitor, reader = add_token(tokens, "prometheus", Role.MONITOR), add_token(tokens, "shop", Role.READER)
    tokens_file.add(tokens, Principal("agent", frozenset({Role.MONITOR}), certificate="agent"))
    settings = {"tokens_file": str(tokens), "tuning": PATIENT_PORT | {"auth_failures": 3}}
    with running_cluster(tmp_path / "cluster", nodes=1, tls=True, metrics=True, settings=settings, start=()) as alone:
        node, address = alone.master, alone.master.metrics_address
        edit_config(node, metrics={"listen": address.replace("127.0.0.1", NOT_KNOWN_AS_LOOPBACK)})
        alone.start(timeout_s=PATIENCE_S)
        authority, _ = pki.Authority.create(alone.layout.pki, name="", days=1, now=now())
        tls = tls_of(TlsIdentity(authority.directory / "ca.crt"))

        def status(token: str = "", shown: TlsIdentity | None = None) -> int:
            return get(address, "/metrics", tls=tls_of(shown) if shown else tls, token=token)[0]

        with pytest.raises((OSError, HTTPException)):
            get(address, "/livez")
        assert [get(address, path, tls=tls) for path in ("/livez", "/readyz")] == [OK, OK]
        assert (status(monitor), status(shown=issue_client(authority, "agent")), status(reader)) == (200, 200, 403)
        assert "unauthorized" not in events(node)
        forged = issue_client(new_ca(tmp_path / "other"), "agent")
        with pytest.raises((OSError, HTTPException)):
            status(shown=TlsIdentity(authority.directory / "ca.crt", forged.certificate, forged.key))
        assert (status(), status(shown=issue_client(authority, "nobody")), status("guess"), status("guess")) == (
            401,
        ) * 4
        assert " delay_ms=100 " in [line for line in log_lines(node) if "event=unauthorized" in line][-1]

        before = asyncio.run(certificate_at(address))
        issue_node(authority, node.name, days=40)
        tokens_file.remove(tokens, "prometheus")
        renewed = add_token(tokens, "prometheus", Role.MONITOR)
        asyncio.run(reload(alone, node.name))
        assert asyncio.run(certificate_at(address)) == asyncio.run(certificate_at(node.address)) != before
        assert status(monitor) == 401
        found = samples_in(get(address, "/metrics", tls=tls, token=renewed)[1])
        failures = [
            found[f'authentication_failures_total{{reason="{why}"}}'] for why in ("missing", "unknown", "wrong")
        ]
        assert failures == [1, 1, 3]
        assert found["certificate_expiry_timestamp_seconds"] == pytest.approx(time.time() + 40 * 86400, abs=86400)

        host, _, port = address.rpartition(":")
        with socket.create_connection((host, int(port))):  # its handshake never ends
            assert status(renewed) == 200
            alone.stop(timeout_s=PATIENCE_S / 2, say=pytest.fail)


def test_only_a_node_with_a_metrics_port_imports_prometheus_client() -> None:
    program = (
        "import importlib, pkgutil, sys, replicad.cli, replicad.client, replicad.logging\n"
        "import replicad.server.daemon.command\n"
        "for each in pkgutil.iter_modules(replicad.cli.__path__, 'replicad.cli.'):\n"
        "    each.name.endswith('__main__') or importlib.import_module(each.name)\n"
        "sys.exit('prometheus_client' in sys.modules)"
    )
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stderr) == (0, "")
