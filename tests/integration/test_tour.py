"""`make run` with and without a terminal."""

from __future__ import annotations

import os
import pty
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from replicad.dev import DevCluster
from replicad.dev.layout import create
from tests.support.ports import free_ports
from tests.support.programs import ROOT, programs_env
from tests.support.waiting import PATIENCE_S, eventually_true

COMMAND = [sys.executable, str(ROOT / "scripts" / "tour.py"), "--dir", "replicad-dev"]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[DevCluster]:
    """A cluster on free ports in the directory that the tour uses."""
    made = DevCluster(create(tmp_path / "replicad-dev", ports=free_ports(3)))
    yield made
    made.kill()


def test_the_tour_runs_and_ends_without_a_terminal(cluster: DevCluster, tmp_path: Path) -> None:
    ran = subprocess.run(
        COMMAND,
        cwd=tmp_path,
        env=programs_env(tmp_path / "bin"),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )

    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert ran.stdout.count("hello, log") == 2, f"posted once, listed once:\n{ran.stdout}"
    receipt = ran.stdout[ran.stdout.index("2. Get a receipt") : ran.stdout.index("3. Read")]
    assert sum("not ready yet" not in line for line in ran.stdout.replace(receipt, "").splitlines()) <= 28, ran.stdout
    assert len(receipt.splitlines()) <= 26, receipt
    assert re.search(
        r"\nc2sp.org/tlog-proof@v1\n.*\npayload: proved\n.*failed at the check payload", receipt, re.DOTALL
    )
    assert ('"duplicate":false' in ran.stdout) == bool(shutil.which("curl"))
    assert cluster.running() == {}


def test_on_a_terminal_the_cluster_stays_up_until_ctrl_c(cluster: DevCluster, tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    output = tmp_path / "output"
    with output.open("wb") as file:
        tour = subprocess.Popen(
            COMMAND,
            cwd=tmp_path,
            env=programs_env(tmp_path / "bin"),
            stdin=theirs,
            stdout=file,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    try:
        eventually_true(lambda: "Ctrl-C stops all nodes" in output.read_text(), what="the tour's end")
        assert tour.poll() is None
        assert len(cluster.running()) == len(cluster.nodes)
        [(url, token_file)] = re.findall(r"HTTP gateway: (\S+)/\n.* token: +cat (\S+)", output.read_text())
        assert Path(token_file).read_text().strip() == cluster.layout.token
        assert f"export REPLICAD_HTTP={url}\n" in cluster.layout.env_file.read_text()
        os.killpg(tour.pid, signal.SIGINT)
        assert tour.wait(timeout=PATIENCE_S) == 0
        assert "event=stopping" in (cluster.layout.directory / "gateway" / "log").read_text()
    finally:
        tour.kill()
        tour.wait()
        os.close(ours)
        os.close(theirs)

    assert cluster.running() == {}


def test_a_failed_command_ends_the_tour_and_its_exit_code_is_reported(cluster: DevCluster, tmp_path: Path) -> None:
    env = programs_env(tmp_path / "bin")
    cat = tmp_path / "bin" / "cat"  # by which the tour shows the receipt
    cat.write_text("#!/bin/sh\nexit 7\n")
    cat.chmod(0o755)

    ran = subprocess.run(
        COMMAND,
        cwd=tmp_path,
        env=env,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )

    assert ran.returncode == 1
    assert "exit code 7 of: cat replicad-dev/receipt" in ran.stderr
    assert cluster.running() == {}
