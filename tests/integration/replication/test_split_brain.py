"""Tests for split-brain protection against clones, wiped disks, restored backups and removed nodes."""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import yaml

from replicad.client import Client
from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from replicad.errors import ExitCode, Unavailable
from replicad.storage.lock import ANOTHER_INSTANCE_NAME
from tests.support import daemon
from tests.support.commandline import CommandLine
from tests.support.nodes import TOKEN, edit_config, events, running_cluster, verify_node
from tests.support.ports import free_ports
from tests.support.shared_clusters import statuses
from tests.support.snapshots import roll_back, stamps_of, take_snapshots
from tests.support.tuned_node import READY_IMMEDIATELY
from tests.support.waiting import PATIENCE_S, eventually_true


@pytest.fixture
def own(tmp_path: Path) -> Iterator[DevCluster]:
    """A new cluster, in which all nodes have the message "first"."""
    with running_cluster(tmp_path / "cluster", settings={"tuning": READY_IMMEDIATELY}) as cluster:
        post(cluster, "first", write_concern="all")
        yield cluster


def client_of(*nodes: DevNode, timeout_s: float = PATIENCE_S) -> Client:
    return Client([node.address for node in nodes], token=TOKEN, timeout_s=timeout_s)


def post(cluster: DevCluster, message_id: str, *, write_concern: str = "majority") -> None:
    with client_of(*map(cluster.node, cluster.running())) as client:
        client.post(b"", id=message_id, write_concern=write_concern)


def history(cluster: DevCluster) -> list[str]:
    """Wait until all nodes are whole and have the same log. Return the ids of its messages."""
    cluster.wait_open(whole=True, timeout_s=PATIENCE_S)
    eventually_true(lambda: len({(each.log_id, each.root) for each in statuses(cluster)}) == 1, what="one log")
    with client_of(*cluster.nodes) as client:
        return [record.id for record in client.list(level="local") if not record.is_system]


def assert_no_master(cluster: DevCluster) -> None:
    """Check that no post succeeds for longer than an election takes."""
    with client_of(*map(cluster.node, cluster.running()), timeout_s=2) as client, pytest.raises(Unavailable):
        client.post(b"", write_concern=1)


def config_of(node: DevNode) -> tuple[str, str]:
    return "--config", str(node.config_file)


def test_a_clone_beside_the_running_master_stops_and_stays_stopped(own: DevCluster, tmp_path: Path) -> None:
    own.stop()
    clone = DevNode("node-1", "master", f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "clone")
    shutil.copytree(own.master.directory, clone.directory)
    edit_config(clone, listen=clone.address)
    own.start()
    post(own, "before", write_concern="all")

    with daemon.Daemon(clone.config_file, env={"AUTH_TOKEN": TOKEN}) as second:
        assert second.wait_for_exit()[0] == ExitCode.CONFIG
        assert "event=another_instance" in second.log
    code, _, error = daemon.run(*config_of(clone), env={"AUTH_TOKEN": TOKEN})
    assert code == ExitCode.CONFIG
    assert "reset --follow" in error
    assert (clone.data_dir / ANOTHER_INSTANCE_NAME).exists()
    post(own, "after", write_concern="all")
    assert history(own) == ["first", "before", "after"]


def test_two_wiped_nodes_recover_from_last_copy_without_starting_new_log(own: DevCluster) -> None:
    own.stop()
    for node in own.nodes[:2]:
        shutil.rmtree(node.data_dir)
    own.start("node-1", "node-2")
    eventually_true(lambda: "has a log: start node-3" in status_of(own.layout, own.master).detail, what="the remedy")
    own.start("node-3")
    assert_no_master(own)
    assert [(each.epoch, each.size) for each in statuses(own)[:2]] == [(0, 0), (0, 0)]

    with client_of(*own.nodes) as client:
        client.promote(own.nodes[2].address, accept_data_loss=True)
    post(own, "after")
    assert history(own) == ["first", "after"]


def test_wiped_node_does_not_help_elect_or_promote_node_missing_a_message(own: DevCluster) -> None:
    own.stop("node-3")
    post(own, "on-two-nodes")
    own.kill()
    shutil.rmtree(own.node("node-2").data_dir)
    own.start("node-2", "node-3")
    with client_of(own.nodes[2]) as client, pytest.raises(Unavailable, match=r"unable to vote .*: node-2"):
        client.promote(own.nodes[2].address, timeout_s=3)
    assert_no_master(own)

    own.start("node-1")
    assert history(own) == ["first", "on-two-nodes"]


@pytest.mark.slow
def test_a_single_restored_node_does_not_disturb_the_cluster(own: DevCluster, tmp_path: Path) -> None:
    cli, node, backup = CommandLine.of(own), own.nodes[2], str(tmp_path / "backup")
    cli.succeeds("backup", *config_of(node), "--out", backup)
    own.stop(node.name)
    shutil.rmtree(node.data_dir)
    assert "node-1" in cli.fails(ExitCode.CONFIG, "restore", backup, *config_of(node), "--yes")["message"]
    assert not node.data_dir.exists()

    own.stop()
    [restored] = cli.objects("restore", backup, *config_of(node), "--yes")
    own.start()
    eventually_true(lambda: "reset --follow" in str(statuses(own)), what="the status has the remedy")
    post(own, "after")
    *others, alone = statuses(own)
    assert (alone.log_id, alone.size, alone.state) == (restored["log_id"], restored["size"], "waiting")
    assert all(each.epoch < alone.epoch and each.log_id != alone.log_id for each in others)

    own.stop(node.name)
    with closing(sqlite3.connect(node.data_dir / "log.db")) as database, database:
        database.execute("UPDATE batches SET checksum = checksum + 1 WHERE first_offset = 0")
    assert "this node has log" in cli.fails(ExitCode.STORAGE, "rebuild", *config_of(node))["message"]
    with closing(sqlite3.connect(node.data_dir / "log.db")) as database, database:
        database.execute("UPDATE batches SET checksum = checksum - 1 WHERE first_offset = 0")
    cli.succeeds("reset", *config_of(node), "--follow", "node-1")
    own.start(node.name)
    assert history(own) == ["first", "after"]


@pytest.mark.slow
def test_after_a_fork_an_operator_chooses_one_history_and_resubmits_the_other(own: DevCluster) -> None:
    """Two nodes go back to snapshots of their disks, and go on while the only node that could tell them is down."""
    cli, node = CommandLine.of(own), own.nodes[2]
    take_snapshots(own)
    post(own, "lost", write_concern="all")
    eventually_true(lambda: all(each.commit_size == each.size for each in statuses(own)), what="committed")
    own.stop()
    for each in own.nodes[:2]:
        roll_back(each)
    own.start("node-1", "node-2")
    post(own, "kept")
    remembered = max(stamps_of(node).heard.values(), default=0)
    eventually_true(lambda: all(stamps_of(each).own > remembered for each in own.nodes[:2]), what="newer stamps")
    own.start(node.name, wait=False)
    eventually_true(
        lambda: any("reset --follow" in each.log_file.read_text() for each in own.nodes), what="the remedy is logged"
    )
    eventually_true(lambda: "fork" in events(node) and (node.data_dir / "fork").exists(), what="the node is told")
    status = cli.run("status", "--output", "json")
    assert (status.code, status.objects[0]["verdict"]["reason"]) == (ExitCode.NO_POSTS, "fork")

    own.stop()
    own.start(node.name, wait=False)  # alone, so that only its disk can tell it
    only_there = ("--address", node.address)
    eventually_true(lambda: "lost" in cli.run("list", *only_there, "--level", "local").out, what="the node serves")
    assert "rejecting reads: fork" in cli.fails(ExitCode.TRY_AGAIN, "list", *only_there, "--timeout", "1s")["message"]
    own.start("node-1", "node-2")

    own.stop(node.name)
    [followed] = cli.objects("reset", *config_of(node), "--follow", "node-2")
    own.start(node.name)
    cli.succeeds("quarantine", "resubmit", followed["entry"], *config_of(node))
    assert history(own) == ["first", "kept", "lost"]
    own.stop()
    verify_node(own, node)


def test_a_node_starts_without_its_peers_and_stops_when_they_have_removed_it(tmp_path: Path) -> None:
    with running_cluster(tmp_path, tls=True) as cluster:
        cluster.stop()
        *staying, removed = cluster.nodes
        *entries, left = yaml.safe_load(removed.config_file.read_text())["nodes"]
        assert left["name"] == removed.name
        for node in staying:
            edit_config(node, nodes=entries)
        cluster.start(removed.name)
        assert status_of(cluster.layout, removed).state == "waiting"
        pid = cluster.running()[removed.name]

        cluster.start("node-1", "node-2", wait=False)
        eventually_true(lambda: cluster.pid(removed.name) is None, what="the removed node stops")
        assert cluster.describe_exit(pid) == "exited with status 3"
        assert "removed" in events(removed)
        CommandLine.of(cluster).succeeds("post", "-w", "all", "the others go on")
