"""Tests for the Prometheus alerts and dashboard queries, using real faults.

Each fault must fire only its own alert, which must resolve when the fault is cleared. Prometheus scrapes a three-node
and a single-node cluster. They use small, dedicated file systems so that this machine's free space does not matter.
Alerts that take days to fire are covered in tests/unit/alerts.
"""

from __future__ import annotations

import json
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from replicad.client import Client
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.dev.layout import CLUSTER
from replicad.errors import ServiceError
from replicad.storage.bootstrap import mark_new_cluster
from tests.support.commandline import CommandLine
from tests.support.gateway import add_token, running_gateway
from tests.support.nodes import TOKEN, edit_config, events, running_cluster
from tests.support.ports import free_ports
from tests.support.prometheus import DASHBOARD, RANGE, Prometheus, running_prometheus
from tests.support.results import all_posted
from tests.support.scraping import get
from tests.support.shared_clusters import reset_cluster
from tests.support.small_disk import fill, make_room, small_disk
from tests.support.stored_blocks import corrupt_block
from tests.support.waiting import PATIENCE_S, eventually_true

pytestmark = pytest.mark.skipif(shutil.which("prometheus") is None, reason="prometheus is not installed")

JOB = "replicad-three"
DISK_BYTES = 128 << 20  # log.db-wal alone takes up to 32 MiB
RESERVE_BYTES = DISK_BYTES // 10
SETTINGS = {"failover": "manual", "limits": {"disk_reserve": RESERVE_BYTES}}  # only the tests move the master


@contextmanager
def on_small_disks(directory: Path, *, nodes: int, tls: bool) -> Iterator[DevCluster]:
    with (
        ExitStack() as disks,
        running_cluster(directory, nodes=nodes, tls=tls, metrics=True, settings=SETTINGS, start=(), mark=False) as made,
    ):
        for node in made.nodes:
            disks.enter_context(small_disk(node.data_dir, DISK_BYTES))
        mark_new_cluster(made.master.data_dir, cluster=CLUSTER, node=made.master.name)
        made.start(timeout_s=PATIENCE_S)
        yield made


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with on_small_disks(tmp_path_factory.mktemp("three"), nodes=3, tls=True) as made:
        yield made


@pytest.fixture(scope="module")
def one(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with on_small_disks(tmp_path_factory.mktemp("one"), nodes=1, tls=False) as made:
        yield made


@pytest.fixture(scope="module")
def configs(three: DevCluster) -> dict[str, str]:
    return {node.name: node.config_file.read_text() for node in three.nodes}


@pytest.fixture(scope="module")
def running(three: DevCluster, one: DevCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    jobs = {JOB: targets(three), "replicad-one": targets(one)}
    with running_prometheus(tmp_path_factory.mktemp("prometheus"), jobs) as made:
        made.wait_for_alerts()
        yield made


@pytest.fixture
def prometheus(running: Prometheus, three: DevCluster, configs: dict[str, str]) -> Iterator[Prometheus]:
    """After the test, all three nodes run with their first configuration, and every alert must end."""
    yield running
    reset_cluster(three, configs, {})
    running.wait_for_alerts()


@pytest.fixture
def client(three: DevCluster) -> Iterator[Client]:
    with client_of(three) as made:
        yield made


def targets(cluster: DevCluster) -> list[str]:
    return [node.metrics_address for node in cluster.nodes]


def client_of(cluster: DevCluster, token: str = TOKEN) -> Client:
    addresses = [node.address for node in cluster.nodes]
    return Client(addresses, token=token, ca=cluster.layout.ca_file or "", timeout_s=PATIENCE_S)


def test_every_query_of_the_dashboard_has_data(prometheus: Prometheus, three: DevCluster, client: Client) -> None:
    node = three.node("node-2")
    CommandLine.of(three).objects("backup", "--config", str(node.config_file), "--out", str(node.directory))
    dashboard = json.loads(DASHBOARD.read_text())
    _, job = dashboard["templating"]["list"]
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
    queries.append(job["query"].removeprefix("label_values(").removesuffix(", job)"))

    def without_data() -> list[str]:
        client.post("for the graphs")
        queries[:] = [each for each in queries if not prometheus.query(filled(each))]
        return queries

    def filled(query: str) -> str:
        return query.replace("$job", JOB).replace("$__rate_interval", RANGE).removesuffix(" or vector(0)")

    prometheus.wait_for_none(without_data)


def test_a_worker_is_killed(prometheus: Prometheus, three: DevCluster, client: Client) -> None:
    def post_to_all() -> None:
        with suppress(ServiceError):
            client.post("for all", write_concern="all", timeout_s=0.5)

    three.kill("node-3")
    client.post("node-3 falls behind")
    (alert,) = prometheus.wait_for_alerts("ReplicadNodeDown")
    assert alert["labels"]["instance"] == three.node("node-3").metrics_address
    prometheus.wait_for_alerts("ReplicadNodeDown", "ReplicadPostsFail", doing=post_to_all)
    prometheus.scrape(JOB, targets(three)[:2])
    prometheus.wait_for_alerts("ReplicadNoSpareVoter")
    prometheus.scrape(JOB, targets(three))


@pytest.mark.slow
def test_a_worker_listens_on_a_wrong_port(prometheus: Prometheus, three: DevCluster) -> None:
    edit_config(three.node("node-3"), tls={"mutual_listen": f"127.0.0.1:{free_ports(1)[0]}"})
    three.kill("node-3")
    three.start("node-3", wait=False)
    (alert,) = prometheus.wait_for_alerts("ReplicadWorkerUnreachable")
    assert alert["labels"]["name"] == "node-3"


@pytest.mark.slow
def test_a_worker_catches_up_too_slowly(prometheus: Prometheus, three: DevCluster, client: Client) -> None:
    three.kill("node-3")
    for _ in range(32):
        client.post(bytes(64 << 10))
    three.kill("node-1")  # the rate does not limit records that the master has in memory
    edit_config(three.master, limits={"catch_up_rate": "1KiB"})
    three.start("node-1", "node-3", wait=False)
    (alert,) = prometheus.wait_for_alerts("ReplicadWorkerBehind")
    assert alert["labels"]["name"] == "node-3"

    # A rolling restart must wait for this node, and a load balancer need not.
    port, cli = three.node("node-3").metrics_address, CommandLine.of(three)
    eventually_true(lambda: cli.objects("status")[0]["verdict"]["reason"] == "node_behind", what="the verdict")
    assert cli.objects("status")[0]["spare"] == 0
    assert get(port, "/syncz") == (503, "the node has not caught up with the master\n")
    eventually_true(lambda: get(port, "/readyz")[0] == 200, what="the node is ready")
    eventually_true(lambda: get(three.node("node-2").metrics_address, "/syncz")[0] == 200, what="node-2 is in sync")


def test_one_node_still_accepts_a_revoked_token(prometheus: Prometheus, three: DevCluster, tmp_path: Path) -> None:
    node, cli = three.node("node-2"), CommandLine.of(three)
    add_token(tmp_path / "tokens.yaml", "revoked", Role.WRITER)
    edit_config(node, tokens_file=str(tmp_path / "tokens.yaml"))
    three.send_signal(node.name, signal.SIGHUP)
    (alert,) = prometheus.wait_for_alerts("ReplicadNodeProblem")
    assert (alert["labels"]["instance"], alert["labels"]["reason"]) == (node.metrics_address, "settings_differ")

    text = "its settings differ from those on node-1, node-3: principals"
    assert cli.objects("status")[0]["verdict"]["summary"] == f"node-2 needs attention: {text}"
    doctor = cli.run("doctor", "--config", str(three.master.config_file), "--timeout", "30s", "--output", "json")
    assert any(each["result"] == "warning" and text in each["message"] for each in doctor.objects)
    assert "settings_differ" in events(node)


@pytest.mark.slow
def test_a_workers_disk_fills_up(prometheus: Prometheus, three: DevCluster, client: Client) -> None:
    node = three.node("node-2")
    fill(node, left=RESERVE_BYTES * 3 // 2)
    prometheus.wait_for_alerts("ReplicadDiskLow")
    make_room(node)
    fill(node, left=RESERVE_BYTES // 2)
    client.post("node-2 has no space for this")
    prometheus.wait_for_alerts("ReplicadDiskFull")
    make_room(node)


@pytest.mark.slow
def test_all_nodes_fail_and_the_master_returns_last(prometheus: Prometheus, three: DevCluster, client: Client) -> None:
    three.kill("node-2", "node-3")
    client.post("only node-1 has this", write_concern=1)
    three.kill("node-1")
    (alert,) = prometheus.wait_for_alerts("ReplicadAcceptsNoPosts")
    assert alert["labels"]["job"] == JOB
    three.start("node-2", "node-3", wait=False)
    prometheus.wait_for_alerts("ReplicadAcceptsNoPosts", "ReplicadNodeDown")
    client.promote(three.node("node-2").address)
    three.start("node-1", wait=False)
    prometheus.wait_for_alerts("ReplicadRecordsInQuarantine")
    for file in (three.master.data_dir / "quarantine").iterdir():
        file.unlink()


@pytest.mark.slow
def test_the_master_keeps_changing(prometheus: Prometheus, client: Client) -> None:
    def switch_over() -> None:
        if not prometheus.query(f"increase(replicad_master_changes_total[{RANGE}]) > 4"):
            with suppress(ServiceError):  # no worker is in sync yet
                client.switchover()

    prometheus.wait_for_alerts("ReplicadMasterUnstable", doing=switch_over)


def test_a_client_has_a_wrong_token(prometheus: Prometheus, one: DevCluster) -> None:
    def call() -> None:
        with pytest.raises(ServiceError):
            stranger.post("refused")

    with client_of(one, "a-wrong-token") as stranger:
        prometheus.wait_for_alerts("ReplicadLoginsRefused", doing=call)


@pytest.mark.slow
def test_gateway_rejects_senders_and_stops(prometheus: Prometheus, three: DevCluster, tmp_path: Path) -> None:
    def post(token: str) -> None:
        with closing(HTTPConnection(address, timeout=PATIENCE_S)) as connection:
            connection.request("POST", "/v1/kubernetes", b"text", {"Authorization": f"Bearer {token}"})
            assert connection.getresponse().status in (400, 401)

    with running_gateway(tmp_path, three.client_env()) as gateway:
        prometheus.scrape(JOB, targets(three), gateways=[address := f"127.0.0.1:{gateway.port}"])
        prometheus.wait_for_none(lambda: not prometheus.query("replicad_gateway_build_info"))
        prometheus.wait_for_alerts()
        post(TOKEN)
        (alert,) = prometheus.wait_for_alerts("ReplicadEventsDropped")
        assert (alert["labels"]["source"], alert["labels"]["reason"]) == ("kubernetes", "malformed")
        prometheus.wait_for_alerts("ReplicadSenderRefused", doing=lambda: post(""))
    prometheus.wait_for_alerts("ReplicadGatewayDown")
    prometheus.scrape(JOB, targets(three))


def test_only_copy_of_a_record_is_corrupt(prometheus: Prometheus, one: DevCluster) -> None:
    def flip_on_disk(offset: int) -> None:
        one.stop(timeout_s=PATIENCE_S)
        corrupt_block(one.master.data_dir / "log.db", offset)
        one.start(timeout_s=PATIENCE_S)

    with client_of(one) as client:
        # A start reads the first record of the epoch, and the last 255. The damage is in a block between them.
        offset = all_posted(client.post_many([b"a payload"] * 500))[100].offset
    edit_config(one.master, timeouts={"scrub_interval": "1s"})
    flip_on_disk(offset)
    prometheus.wait_for_alerts("ReplicadLogDamaged")
    flip_on_disk(offset)
