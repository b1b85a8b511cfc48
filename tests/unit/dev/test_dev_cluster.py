"""Tests for process management in a development cluster, using a fake daemon to produce rare failures."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from replicad.dev import DevCluster, create
from replicad.dev.layout import DevNode
from replicad.errors import OperatorError
from tests.support.ports import free_ports, held_by_a_connection

STAND_IN = [sys.executable, str(Path(__file__).with_name("stand_in_node.py"))]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[DevCluster]:
    made = DevCluster(create(tmp_path, ports=free_ports(3)), command=STAND_IN)
    yield made
    made.kill()


def set_mode(node: DevNode, *modes: str) -> None:
    (node.directory / "mode").write_text(" ".join(modes))


def test_started_nodes_are_ready_and_their_pid_files_name_them(cluster: DevCluster) -> None:
    cluster.start()

    for node in cluster.nodes:
        pid = int(node.pid_file.read_text())
        assert cluster.pid(node.name) == pid
        assert str(node.config_file) in Path(f"/proc/{pid}/cmdline").read_text().split("\0")


def test_stop_terminates_all_nodes_and_leaves_no_pid_files(cluster: DevCluster) -> None:
    cluster.start()
    pids = cluster.running()

    cluster.stop()

    assert cluster.running() == {}
    assert not any(node.pid_file.exists() for node in cluster.nodes)
    assert not any(Path(f"/proc/{pid}").exists() for pid in pids.values())


def test_leaving_the_context_stops_the_nodes(cluster: DevCluster) -> None:
    with cluster:
        cluster.start("node-1")
    assert cluster.running() == {}


def test_a_killed_node_stays_dead_until_it_is_started_again(cluster: DevCluster) -> None:
    cluster.start()
    cluster.kill("node-2")

    assert set(cluster.running()) == {"node-1", "node-3"}
    cluster.start("node-2")
    assert set(cluster.running()) == {"node-1", "node-2", "node-3"}


def test_restart_gives_a_new_process(cluster: DevCluster) -> None:
    cluster.start()
    before = cluster.running()

    cluster.restart("node-3")

    after = cluster.running()
    assert after["node-3"] != before["node-3"]
    assert after["node-1"] == before["node-1"]


def test_a_running_node_is_not_started_twice(cluster: DevCluster) -> None:
    cluster.start("node-1")
    with pytest.raises(OperatorError, match=r"node-1 is already running \(pid \d+\)"):
        cluster.start("node-1")


def test_nodes_that_another_process_started_are_seen_and_stopped(cluster: DevCluster, tmp_path: Path) -> None:
    code = "import sys; from pathlib import Path; from replicad.dev import DevCluster, load;"
    code += "DevCluster(load(Path(sys.argv[1])), command=sys.argv[2:]).start('node-2')"
    subprocess.run([sys.executable, "-c", code, str(tmp_path), *STAND_IN], check=True)
    assert set(cluster.running()) == {"node-2"}

    cluster.stop()

    assert cluster.running() == {}


def test_a_reused_pid_is_left_alone(cluster: DevCluster) -> None:
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as stranger:
        cluster.nodes[0].pid_file.write_text(f"{stranger.pid}\n")

        assert cluster.pid("node-1") is None
        cluster.kill()
        cluster.stop()

        assert stranger.poll() is None
        assert stranger.stdin
        stranger.stdin.close()
    assert stranger.returncode == 1  # it exited on EOF and was not killed


@pytest.mark.parametrize("content", ["", "no pid", "0", "-1", "9" * 30])
def test_a_corrupt_pid_file_means_that_the_node_is_not_running(cluster: DevCluster, content: str) -> None:
    cluster.nodes[0].pid_file.write_text(content)
    assert cluster.pid("node-1") is None


def test_a_node_that_exits_before_it_is_ready_is_reported_with_its_log_tail(cluster: DevCluster) -> None:
    set_mode(cluster.node("node-2"), "dies")
    with pytest.raises(OperatorError, match=r"(?s)node-2 exited with status 1 before.*the disk is on fire"):
        cluster.start()


def test_the_log_of_an_earlier_run_is_ignored(cluster: DevCluster) -> None:
    set_mode(cluster.node("node-1"), "dies")
    cluster.node("node-1").log_file.write_text("an old complaint\n")
    with pytest.raises(OperatorError) as caught:
        cluster.start("node-1")
    assert "an old complaint" not in str(caught.value)


def test_a_slow_node_is_reported_with_its_last_status_and_keeps_running(cluster: DevCluster) -> None:
    set_mode(cluster.node("node-1"), "never-ready")
    with pytest.raises(OperatorError, match=r"is not ready after 3 s \(reading the log\)"):
        cluster.start("node-1", timeout_s=3)  # long enough to start Python on a busy machine
    assert cluster.pid("node-1") is not None


def test_a_node_cannot_extend_its_start_timeout_forever(cluster: DevCluster) -> None:
    set_mode(cluster.node("node-1"), "never-ready", "asks-for-time")
    with pytest.raises(OperatorError, match=r"is not ready after 0.5 s"):
        cluster.start("node-1", timeout_s=0.5)


def test_a_start_can_be_interrupted(cluster: DevCluster) -> None:
    set_mode(cluster.node("node-1"), "never-ready")
    receiver, sender = os.pipe()
    os.write(sender, b"x")

    assert cluster.start("node-1", interrupt_fd=receiver) is False

    os.close(receiver)
    os.close(sender)


def test_a_node_that_ignores_sigterm_is_killed_with_a_message(cluster: DevCluster) -> None:
    set_mode(cluster.node("node-3"), "ready", "stubborn")
    cluster.start()
    said: list[str] = []

    cluster.stop(timeout_s=0.5, say=said.append)

    assert said == ["node-3 is still running 0.5 s after SIGTERM; killing it"]
    assert cluster.running() == {}


def test_a_paused_node_is_stopped_too(cluster: DevCluster) -> None:
    cluster.start("node-2")
    cluster.send_signal("node-2", signal.SIGSTOP)

    said: list[str] = []
    cluster.stop(say=said.append)

    assert said == []
    assert cluster.running() == {}


def test_a_port_that_a_connection_holds_is_left_for_the_node_to_wait_for(cluster: DevCluster) -> None:
    with held_by_a_connection(cluster.node("node-2").address):
        assert cluster.start("node-2", wait=False)


def test_a_port_in_use_is_reported_with_a_remedy(cluster: DevCluster) -> None:
    host, _, port = cluster.node("node-2").address.rpartition(":")
    complaint = rf"node-2 cannot listen on {host}:{port}.*--base-port"
    with socket.create_server((host, int(port))), pytest.raises(OperatorError, match=complaint):
        cluster.start("node-2")


def test_a_node_gets_the_cluster_token_and_no_environment_overrides(
    cluster: DevCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AUTH_TOKEN", "ours")
    monkeypatch.setenv("PORT", "1")
    monkeypatch.setenv("MACHINE_ID", "us")

    cluster.start("node-1")

    log = cluster.node("node-1").log_file.read_text()
    assert log == f"AUTH_TOKEN={cluster.layout.token}\nPORT=None\nMACHINE_ID=None\n"


def test_an_unknown_node_error_lists_the_existing_nodes(cluster: DevCluster) -> None:
    with pytest.raises(OperatorError, match=r"has no node node-4; its nodes are node-1, node-2, node-3"):
        cluster.start("node-4")
