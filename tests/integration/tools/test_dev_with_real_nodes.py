"""Tests for `replicad dev` with the real daemon: readiness, and data persistence across every kind of shutdown."""

import socket
import subprocess
from pathlib import Path

from replicad.dev import DevCluster, create
from replicad.dev.archive import running_archiver
from replicad.dev.gateway import running_gateway
from replicad.dev.process import node_command, node_env
from tests.support.archives import client_of, unpacked
from tests.support.ports import free_ports
from tests.support.shared_clusters import statuses
from tests.support.waiting import eventually_true


def test_dev_is_usable_when_ready_and_each_restart_keeps_the_log_in_a_higher_epoch(tmp_path: Path) -> None:
    with DevCluster(create(tmp_path / "a directory", ports=free_ports(3))) as cluster:
        cluster.start()
        first, *others = statuses(cluster)
        assert (first.role, first.state) == ("master", "open")
        assert [each.role for each in others] == ["worker", "worker"]
        assert not any(each.partial for each in first.nodes)

        cluster.kill("node-1")
        cluster.start("node-1")
        [second] = [each for each in statuses(cluster) if each.state == "open"]
        cluster.stop()
        cluster.start()
        [third] = [each for each in statuses(cluster) if each.state == "open"]
        assert first.epoch < second.epoch < third.epoch
        assert first.size < second.size < third.size
        assert first.log_id == second.log_id == third.log_id

        said: list[str] = []
        cluster.stop(say=said.append)
        assert said == [], "an orderly stop needs no kill"
        assert cluster.running() == {}


def test_the_gateway_takes_another_port_if_its_own_is_in_use_and_says_so(tmp_path: Path) -> None:
    said: list[str] = []
    with socket.create_server(("127.0.0.1", 0)) as other:
        made, port = create(tmp_path, ports=free_ports(1)), other.getsockname()[1]
        with running_gateway(made, say=said.append, port=port, ends_with_parent=False) as url:
            assert said[-1] == f"port {port} is in use, so the HTTP gateway will use port {url.rpartition(':')[2]}"


def test_the_erasure_key_is_trusted_by_the_nodes_and_the_archiver(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    with DevCluster(create(tmp_path, ports=free_ports(1), with_erasures=True)) as cluster:
        cluster.start()
        with client_of(cluster) as client:
            client.post("card 4111000011110000")
        erase = ["erase", "4111000011110000", "--reason", "demo", "--signing-key", str(tmp_path / "erasure.key")]
        with running_archiver(cluster.layout, archive, say=print):
            command = [*node_command("replicad.cli"), *erase, "--yes", *cluster.layout.client_options()]
            subprocess.run(command, env=node_env(token=cluster.layout.token), check=True)
            eventually_true(lambda: statuses(cluster)[0].consumers[0].erasures_finished, what="the archive is erased")
    assert b"4111000011110000" not in unpacked(archive)
