"""Smoke tests on a real three-node cluster, from the first post to verifying the data directories.

Run these first after any change; `make test-cluster` is more thorough. Each test can run independently.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from replicad.client import Client
from replicad.dev import DevCluster, DevNode
from tests.support.commandline import CommandLine
from tests.support.nodes import PATIENT, running_cluster, verify_node


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """Three nodes with TLS. At the end their logs are checked: no secret, no traceback."""
    with running_cluster(tmp_path_factory.mktemp("smoke"), tls=True, settings=PATIENT) as made:
        yield made


@pytest.fixture
def cluster(shared_cluster: DevCluster) -> DevCluster:
    """The cluster with all nodes running."""
    if not shared_cluster.running():
        shared_cluster.start()
    return shared_cluster


@pytest.fixture
def cli(cluster: DevCluster) -> CommandLine:
    return CommandLine.of(cluster)


def client_of(cluster: DevCluster, *nodes: DevNode) -> Client:
    """Return a client that knows only these nodes."""
    env = cluster.client_env()
    return Client([node.address for node in nodes], token=env["AUTH_TOKEN"], ca=env["REPLICAD_CA"], timeout_s=60)


def assert_on_every_node(cluster: DevCluster, texts: dict[int, str]) -> None:
    """Assert that each node serves these records, by offset. A lagging node gets time to catch up."""
    first, last = min(texts), max(texts)
    for node in cluster.nodes:
        with client_of(cluster, node) as client:
            found = {
                record.offset: record.text for record in client.list(first, limit=last - first + 1, min_offset=last)
            }
        assert {offset: found.get(offset) for offset in texts} == texts, node.name


def test_messages_posted_by_library_and_cli_are_served_by_every_node(cluster: DevCluster, cli: CommandLine) -> None:
    with client_of(cluster, *cluster.nodes) as client:
        by_library = client.post("by the library", write_concern="all")
    [by_cli] = cli.objects("post", "--write-concern", "all", "by the command line")
    assert_on_every_node(cluster, {by_library.offset: "by the library", by_cli["offset"]: "by the command line"})


def test_a_killed_worker_stops_no_post_and_catches_up(cluster: DevCluster) -> None:
    with client_of(cluster, *cluster.nodes) as client:
        cluster.kill("node-3")
        meanwhile = client.post("while node-3 is down", write_concern="majority")
        cluster.start("node-3")
        after = client.post("node-3 is back", write_concern="all")
    assert_on_every_node(cluster, {meanwhile.offset: "while node-3 is down", after.offset: "node-3 is back"})


def test_a_killed_master_is_replaced_and_comes_back_as_a_worker(cluster: DevCluster, cli: CommandLine) -> None:
    with client_of(cluster, *cluster.nodes) as client:
        before = client.post("acknowledged by the lost master", write_concern="majority")
        cluster.kill("node-1")
        meanwhile = client.post("acknowledged by the new one", write_concern="majority")
        cluster.start("node-1")
        client.post("node-1 follows again", write_concern="all")
        cli.succeeds("switchover", "--to", "node-1")
    assert_on_every_node(
        cluster, {before.offset: "acknowledged by the lost master", meanwhile.offset: "acknowledged by the new one"}
    )


def test_the_data_directory_of_every_node_verifies(cluster: DevCluster, cli: CommandLine) -> None:
    cli.succeeds("post", "--lines", "--write-concern", "all", stdin=b"one\ntwo\nthree\n")
    cluster.stop()
    reports = [verify_node(cluster, node) for node in cluster.nodes]
    [told] = cli.objects("verify", "--config", str(cluster.master.config_file))
    assert {(report.records, report.root.hex()) for report in reports} == {(told["records"], told["root"])}
