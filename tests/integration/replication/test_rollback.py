"""Test that a node restored from a disk snapshot detects the rollback and that no acknowledged message is lost."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml

from replicad.dev import DevCluster
from replicad.dev.status import status_of
from replicad.errors import ExitCode
from tests.integration.replication.test_split_brain import assert_no_master, client_of, history, post
from tests.support.commandline import CommandLine
from tests.support.nodes import edit_config, events, running_cluster
from tests.support.scraping import PATIENT_PORT, get
from tests.support.shared_clusters import statuses
from tests.support.small_disk import fill, make_room, small_disk
from tests.support.snapshots import roll_back, stamps_of, take_snapshots, wait_for_peer_counters
from tests.support.tuned_node import READY_IMMEDIATELY
from tests.support.waiting import PATIENCE_S, eventually_true

SETTINGS = {"tuning": READY_IMMEDIATELY | PATIENT_PORT, "limits": {"disk_reserve": 0}}


class WithSnapshots(NamedTuple):
    cluster: DevCluster
    highest_stamp: int


@pytest.fixture(scope="module")
def with_snapshots(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WithSnapshots]:
    directory = tmp_path_factory.mktemp("cluster")
    with running_cluster(directory, metrics=True, settings=SETTINGS, rolled_back=["node-1", "node-2"]) as cluster:
        yield WithSnapshots(cluster, take_snapshots(cluster))


@pytest.fixture
def cluster(with_snapshots: WithSnapshots) -> DevCluster:
    """Three nodes in sync, each of which has seen the others run since their snapshots."""
    wait_for_peer_counters(with_snapshots.cluster, above=with_snapshots.highest_stamp)
    return with_snapshots.cluster


def start_and_notice(cluster: DevCluster, name: str) -> None:
    """Start a node, and wait until it logs a rollback."""
    node = cluster.node(name)
    before = events(node).count("rolled_back")
    cluster.start(name, wait=False)
    eventually_true(lambda: events(node).count("rolled_back") > before, what=f"{name} notices the rollback")


def restart_from_snapshots(cluster: DevCluster, *names: str) -> None:
    """Roll these nodes back. They start one by one, so that they cannot elect each other."""
    cluster.kill(*names)
    for name in names:
        roll_back(cluster.node(name))
        start_and_notice(cluster, name)


def advised_promotion(cluster: DevCluster) -> list[str]:
    """Wait until `status` advises to accept data loss, and return the arguments of that command."""

    def arguments() -> list[str]:
        status = CommandLine.of(cluster).run("status", "--output", "json")
        remedy: str = status.objects[0]["verdict"]["remedy"]
        return remedy.partition("replicad-cli ")[2].split() if "--accept-data-loss" in remedy else []

    return eventually_true(arguments, what="status advises a promotion")


def test_restored_node_of_a_healthy_cluster_recovers_automatically(cluster: DevCluster) -> None:
    post(cluster, "healthy", write_concern="all")
    restart_from_snapshots(cluster, "node-1")
    assert "healthy" in history(cluster)
    eventually_true(lambda: "rolled_back" not in str(statuses(cluster)), what="the problem ends")


def test_a_rollback_is_an_audit_event(cluster: DevCluster) -> None:
    node = cluster.node("node-2")
    edit_config(node, audit={"events": ["tokens"]})
    try:
        restart_from_snapshots(cluster, node.name)
        with client_of(*cluster.nodes) as client:
            wanted = {"replicad:event": "rolled_back"}
            eventually_true(lambda: list(client.list(headers=wanted, include_system=True)), what="it is recorded")
    finally:
        edit_config(node, audit={"events": []})
        cluster.restart(node.name)
        cluster.wait_open(whole=True, timeout_s=PATIENCE_S)


def test_no_master_until_node_with_records_returns(cluster: DevCluster) -> None:
    restored = cluster.node("node-2")
    cluster.stop("node-3")
    post(cluster, "on-two-nodes")
    cluster.kill()
    cluster.start("node-3")
    restart_from_snapshots(cluster, restored.name)
    assert_no_master(cluster)

    status = CommandLine.of(cluster).run("status")
    assert status.code == ExitCode.NO_POSTS
    assert "its disk was restored to" in status.out
    assert "start node-1" in status.err
    assert "--accept-data-loss" not in status.out + status.err
    assert 'replicad_problem{reason="rolled_back"} 1' in get(restored.metrics_address, "/metrics")[1]

    cluster.start("node-1")
    assert "on-two-nodes" in history(cluster)


def test_after_two_nodes_are_restored_status_has_the_command_that_keeps_all_records(cluster: DevCluster) -> None:
    post(cluster, "on-one-node", write_concern="all")
    restart_from_snapshots(cluster, "node-1", "node-2")
    command = advised_promotion(cluster)
    assert command == ["promote", "node-3", "--accept-data-loss"]
    CommandLine.of(cluster).objects(*command, "--yes")
    assert "on-one-node" in history(cluster)


@contextmanager
def two_nodes(directory: Path, *, restored: list[str], voters: int = 2) -> Iterator[DevCluster]:
    """Set up a cluster with snapshots that predate the message "later"."""
    with running_cluster(directory, nodes=2, settings=SETTINGS, start=(), rolled_back=restored) as cluster:
        set_voters(cluster, voters)
        cluster.start(timeout_s=PATIENCE_S)
        wait_for_peer_counters(cluster, above=take_snapshots(cluster))
        post(cluster, "later")
        eventually_true(lambda: len({status.commit_size for status in statuses(cluster)}) == 1, what="both have it")
        yield cluster


def set_voters(cluster: DevCluster, voters: int) -> None:
    """Give a vote only to so many nodes, in all configs."""
    entries = yaml.safe_load(cluster.master.config_file.read_text())["nodes"]
    for node in cluster.nodes:
        edit_config(node, nodes=[entry | {"voter": number < voters} for number, entry in enumerate(entries)])


@pytest.mark.slow
def test_with_two_voters_worker_recovers_automatically_but_master_needs_promotion(tmp_path: Path) -> None:
    with two_nodes(tmp_path, restored=["node-1", "node-2"]) as cluster:
        remembered = stamps_of(cluster.master).own
        restart_from_snapshots(cluster, "node-2")
        assert history(cluster) == ["later"]

        wait_for_peer_counters(cluster, above=remembered)
        restart_from_snapshots(cluster, "node-1")
        command = advised_promotion(cluster)
        assert "node-2" in command
        CommandLine.of(cluster).objects(*command, "--yes")
        assert history(cluster) == ["later"]


@pytest.mark.slow
def test_a_node_without_a_vote_has_the_records_that_the_only_voter_has_lost(tmp_path: Path) -> None:
    with two_nodes(tmp_path, restored=["node-1"], voters=1) as cluster:
        restart_from_snapshots(cluster, "node-1")
        command = advised_promotion(cluster)
        assert "node-2" in command
        cluster.stop()
        shutil.rmtree(cluster.master.data_dir)
        set_voters(cluster, 2)
        for node in cluster.nodes:  # one by one, which waits for no master
            cluster.start(node.name)
        CommandLine.of(cluster).objects(*command, "--yes")
        assert history(cluster) == ["later"]


def test_a_restored_node_with_a_full_disk_gives_up_its_vote(cluster: DevCluster) -> None:
    node = cluster.node("node-2")
    post(cluster, "full", write_concern="all")
    cluster.stop(node.name)
    shutil.rmtree(node.data_dir)
    try:
        with small_disk(node.data_dir, 64 << 20):
            roll_back(node)
            fill(node, left=0)
            start_and_notice(cluster, node.name)
            eventually_true(lambda: status_of(cluster.layout, node).nodes[1].partial, what="it has no vote")
            make_room(node)
            assert "full" in history(cluster)
    finally:
        cluster.restart(node.name)  # with an empty disk, for the other tests
        cluster.wait_open(whole=True, timeout_s=PATIENCE_S)
