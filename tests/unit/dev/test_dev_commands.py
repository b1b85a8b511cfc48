"""Tests for the ``replicad dev`` commands, using a fake daemon."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import IO

import pytest

from replicad.dev import DevCluster, commands, create, load, main
from tests.support.ports import free_base_port, free_ports, held_by_a_connection

STAND_IN = [sys.executable, str(Path(__file__).with_name("stand_in_node.py"))]
RUN_DEV = (
    "import sys; from replicad.dev import commands, main;"
    "sys.exit(main(sys.argv[3:], launch=commands.Launch(sys.argv[1:3], report_s=0.1)))"
)

Dev = subprocess.Popen[str]


@pytest.fixture
def dev(tmp_path: Path) -> Iterator[Callable[..., Dev]]:
    """Run `replicad dev ARGUMENTS --dir DIR`, and kill any processes that the test leaves."""
    with ExitStack() as stack:

        def run(*arguments: str) -> Dev:
            if "start" not in arguments:
                arguments += ("--no-gateway",)
            if "--dir" not in arguments:
                arguments += ("--dir", str(tmp_path))
            process = subprocess.Popen(
                [sys.executable, "-c", RUN_DEV, *STAND_IN, *arguments],
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield run
    if (tmp_path / "node-1" / "replicad.yaml").exists():
        DevCluster(load(tmp_path)).kill()


def new(tmp_path: Path, nodes: int = 3) -> DevCluster:
    """An existing cluster on free ports."""
    return DevCluster(create(tmp_path, ports=free_ports(nodes)), command=STAND_IN)


def read_until(output: IO[str] | None, text: str) -> str:
    """Return the output up to the line that contains ``text``. Only the test's timeout limits the wait."""
    assert output
    seen = ""
    for line in output:
        seen += line
        if text in line:
            return seen
    raise AssertionError(f"{text!r} never came:\n{seen}")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_stop_signal_stops_all_nodes_without_an_error(
    dev: Callable[..., Dev], tmp_path: Path, number: signal.Signals
) -> None:
    cluster = new(tmp_path)
    process = dev()
    read_until(process.stdout, "Ctrl-C stops all nodes.")
    assert len(cluster.running()) == 3

    process.send_signal(number)

    output, _ = process.communicate()
    assert process.returncode == 0
    assert "to continue with the same data" in output
    assert cluster.running() == {}


def test_the_first_run_creates_the_requested_nodes_from_the_base_port(dev: Callable[..., Dev], tmp_path: Path) -> None:
    base_port = free_base_port(3)

    process = dev("--nodes", "1", "--base-port", str(base_port))

    output = read_until(process.stdout, "Ctrl-C stops all nodes.")
    assert f"node-1  127.0.0.1:{base_port}" in output
    assert f"REPLICAD_ADDRESS=127.0.0.1:{base_port}\n" in (tmp_path / "env").read_text()
    assert f"REPLICAD_METRICS=127.0.0.1:{base_port + 2}\n" in (tmp_path / "env").read_text()


@pytest.mark.extended
def test_the_base_port_moves_the_gateway_on_every_run(tmp_path: Path) -> None:
    base_port = free_base_port(4)
    for options in (["--nodes=1", f"--base-port={base_port}"], []):
        command = [sys.executable, "-c", RUN_DEV, *STAND_IN, f"--dir={tmp_path}", *options]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            output = read_until(process.stdout, "Ctrl-C stops all nodes.")
            process.terminate()
        assert f"Open the web UI: http://127.0.0.1:{base_port + 3}/" in output


@pytest.mark.parametrize("held", [0, 1, 2, 3], ids=["clients", "nodes", "metrics", "unrelated"])
def test_a_new_cluster_takes_free_ports_if_a_default_one_is_in_use(
    held: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    default = free_base_port(4)
    launch = commands.Launch(STAND_IN, base_port=default, metrics_port=default + 2)

    with held_by_a_connection(f"127.0.0.1:{default + held}"):
        assert commands.run(tmp_path, nodes=1, gateway=False, launch=launch, then=lambda _: False) == 0

    first = int(load(tmp_path).nodes[0].address.rpartition(":")[2])
    note = f"port {default + held} is in use, so the nodes will use ports starting at {first}"
    must_move = held < 3
    assert (first != default) == must_move
    assert (note in capsys.readouterr().out) == must_move


@pytest.mark.parametrize(("option", "with_tls"), [([], True), (["--tls"], True), (["--no-tls"], False)])
def test_a_new_cluster_has_tls_by_default(
    dev: Callable[..., Dev], tmp_path: Path, option: list[str], with_tls: bool
) -> None:
    base_port = free_base_port(3)
    process = dev("--nodes", "1", "--base-port", str(base_port), *option)
    read_until(process.stdout, "Ctrl-C stops all nodes.")
    assert (tmp_path / "pki" / "ca.crt").exists() is with_tls
    assert (f"REPLICAD_CA={tmp_path}/pki/ca.crt\n" in (tmp_path / "env").read_text()) is with_tls
    mutual_address = DevCluster(load(tmp_path)).master.mutual_address
    assert mutual_address == (f"127.0.0.1:{base_port + 1}" if with_tls else "")


def test_a_cluster_keeps_its_initial_tls_setting(dev: Callable[..., Dev], tmp_path: Path) -> None:
    new(tmp_path)
    output, _ = dev("--tls").communicate()
    assert "already contains a cluster with different settings; omit --tls" in output
    process = dev()
    read_until(process.stdout, "Ctrl-C stops all nodes.")
    assert not (tmp_path / "pki").exists()


def test_the_env_file_appears_only_when_the_nodes_are_ready(dev: Callable[..., Dev], tmp_path: Path) -> None:
    cluster = new(tmp_path)
    (tmp_path / "env").write_text("of an earlier run")
    (tmp_path / "node-2" / "mode").write_text("never-ready")

    process = dev()
    read_until(process.stdout, "starting 3 nodes")
    process.send_signal(signal.SIGTERM)

    assert process.wait() == 0
    assert not (tmp_path / "env").exists()
    assert cluster.running() == {}


def test_a_node_that_fails_to_start_stops_the_others_with_an_error(dev: Callable[..., Dev], tmp_path: Path) -> None:
    cluster = new(tmp_path)
    (tmp_path / "node-3" / "mode").write_text("dies")

    process = dev()
    output, _ = process.communicate()

    assert process.returncode == 3
    assert "replicad dev: node-3 exited with status 1 before it was ready" in output
    assert "the disk is on fire" in output
    assert cluster.running() == {}


def test_a_killed_node_is_reported_and_can_be_started_from_another_terminal(
    dev: Callable[..., Dev], tmp_path: Path
) -> None:
    cluster = new(tmp_path)
    process = dev()
    read_until(process.stdout, "Ctrl-C stops all nodes.")

    os.kill(cluster.running()["node-2"], signal.SIGKILL)
    read_until(process.stdout, "was killed by SIGKILL; to restart it: replicad dev start node-2")
    assert set(cluster.running()) == {"node-1", "node-3"}

    start = dev("start", "node-2")
    output, _ = start.communicate()
    assert start.returncode == 0
    assert f"node-2 is ready on {cluster.node('node-2').address} (pid {cluster.running()['node-2']})" in output
    read_until(process.stdout, "node-2 is running again")

    process.send_signal(signal.SIGINT)
    assert process.wait() == 0
    assert cluster.running() == {}


def test_a_second_run_reuses_the_existing_cluster(dev: Callable[..., Dev], tmp_path: Path) -> None:
    cluster = new(tmp_path)
    configs = [node.config_file.read_text() for node in cluster.nodes]
    for _ in range(2):
        process = dev()
        read_until(process.stdout, "Ctrl-C stops all nodes.")
        process.send_signal(signal.SIGINT)
        assert process.wait() == 0
    assert [node.config_file.read_text() for node in cluster.nodes] == configs


def test_second_run_is_rejected_while_the_first_is_up(dev: Callable[..., Dev], tmp_path: Path) -> None:
    new(tmp_path)
    first = dev()
    read_until(first.stdout, "Ctrl-C stops all nodes.")

    second = dev()
    output, _ = second.communicate()

    assert second.returncode == 3
    assert "another `replicad dev` is running in" in output
    assert first.poll() is None


def test_run_is_rejected_while_nodes_of_an_earlier_run_are_alive(dev: Callable[..., Dev], tmp_path: Path) -> None:
    cluster = new(tmp_path)
    cluster.start("node-2")

    process = dev()
    output, _ = process.communicate()

    assert process.returncode == 3
    assert f"node-2 (pid {cluster.pid('node-2')}); stop them with `kill {cluster.pid('node-2')}`" in output
    assert set(cluster.running()) == {"node-2"}


def test_changed_node_count_is_rejected(dev: Callable[..., Dev], tmp_path: Path) -> None:
    new(tmp_path)
    process = dev("--nodes", "5")
    output, _ = process.communicate()
    assert process.returncode == 3
    assert "omit --nodes" in output


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["--dir", ""], "'--dir': the path is empty"),
        (["--nodes", "0"], "0 is not in the range 1<=x<=31"),
        (["--base-port", "70000"], "70000 is not in the range 1<=x<=65535"),
        (["--nodes", "many"], "'many' is not a valid integer"),
        (["start"], "Missing argument 'NODE'"),
    ],
)
def test_wrong_arguments_are_usage_errors(dev: Callable[..., Dev], arguments: list[str], complaint: str) -> None:
    process = dev(*arguments)
    output, _ = process.communicate()
    assert process.returncode == 2
    assert complaint in output


def test_a_start_that_waits_for_other_nodes_suggests_a_command(dev: Callable[..., Dev], tmp_path: Path) -> None:
    cluster = new(tmp_path)
    (tmp_path / "node-1" / "mode").write_text("never-ready")
    cluster.start("node-2")
    start = dev("start", "node-1")
    read_until(start.stdout, "node-1 is not ready yet: reading the log")
    command = f"replicad dev start node-3 --dir {tmp_path}"
    assert read_until(start.stdout, "not running") == f"not running: node-3; to start node-3: {command}\n"


def test_start_without_a_cluster_says_how_to_make_one(dev: Callable[..., Dev]) -> None:
    process = dev("start", "node-1")
    output, _ = process.communicate()
    assert process.returncode == 3
    assert "contains no cluster; create one with `replicad dev --dir" in output


@pytest.mark.parametrize("command", [[], ["start", "node-1"]])
def test_an_invalid_directory_gives_an_error_message(
    command: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    too_long = tmp_path / ("a" * 300)
    assert main([*command, "--dir", str(too_long)]) == 3
    assert (
        f"replicad dev: {too_long}/node-1/replicad.yaml: File name too long; choose a --dir" in capsys.readouterr().err
    )
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(SystemExit):
        main([*command, "--dir", str(tmp_path / "loop")])
    assert "loop" in capsys.readouterr().err


@pytest.mark.parametrize("arguments", [["--help"], ["start", "--help"]])
def test_help_fits_a_terminal_of_80_columns(
    arguments: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    with pytest.raises(SystemExit):
        main(arguments)
    assert max(map(len, capsys.readouterr().out.splitlines())) < 80
