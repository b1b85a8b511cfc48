"""Tests for `make run` with and without a terminal, and for the README steps that follow it."""

from __future__ import annotations

import json
import os
import pty
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from datetime import date
from fnmatch import fnmatch
from pathlib import Path

import pytest

from replicad.dev import DevCluster
from replicad.dev.layout import create
from scripts.sample_events import sample_lines
from tests.integration.docs.test_readme import blocks
from tests.support.ports import free_ports
from tests.support.programs import ROOT, programs_env
from tests.support.waiting import PATIENCE_S, eventually_true

COMMAND = [sys.executable, "-m", "scripts.tour", "--dir", "replicad-dev"]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[DevCluster]:
    """A cluster on free ports in the directory that the tour uses."""
    made = DevCluster(create(tmp_path / "replicad-dev", ports=free_ports(3)))
    yield made
    made.kill()


def run_without_a_terminal(directory: Path, env: dict[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        COMMAND,
        cwd=directory,
        env=env,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=2 * PATIENCE_S,
        check=False,
    )


def check_the_answers(said: str) -> None:
    """Check that the three questions show the guesses, the new account, and its change, each only once."""
    assert re.search(r"412 .* 203.0.113.66 +mara|203.0.113.66\tmara\t412", said), said
    for row in (r"user.create\s+user/svc-sync", r"198.51.100.143\s+supplier.update\s+supplier/31"):
        assert len(re.findall(row, said)) == 1, said


def check_the_proved_event(file: Path) -> None:
    *_, last_entry, _closing = map(json.loads, file.read_text().splitlines())
    assert '"user": "svc-sync", "action": "supplier.update"' in last_entry["text"]


def check_the_story(said: str) -> None:
    _, sent, found, proved, lost, archived, linked = re.split(r"^\d\. ", said, flags=re.MULTILINE)
    assert " 1000 duplicates" in sent, sent
    check_the_answers(found)
    assert re.search(r"\nverified: \d+ records of .*failed \(payload check\)", proved, re.DOTALL), proved
    assert "NOT CHECKED" not in proved
    assert "SHA-256 does not match" not in archived
    assert "is ready on" in lost
    assert "verified up to offset" in archived
    assert "/#q=ip:203.0.113.66+OR+user:svc-sync&clock=event\n" in linked
    assert sum("not ready yet" not in line for line in said.splitlines()) <= 92, said


def take_the_steps_of_the_readme(directory: Path) -> None:
    """Run the README and the walkthrough in one shell, and check that each step shows what it claims."""
    pages = (ROOT / "README.md", ROOT / "docs/walkthrough.md")
    script = "".join(block.text for page in pages for block in blocks(page) if block.is_run)
    ran = subprocess.run(
        ["bash", "-eo", "pipefail", "-c", f'{script}echo "killed $master"'],
        cwd=directory,
        env=programs_env(directory / "bin"),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=2 * PATIENCE_S,
        check=False,
    )
    print(ran.stdout)
    assert ran.returncode == 0, ran.stderr
    for shown in ("hello, log", "on 3 nodes", " records of replicad/dev/", "verified up to offset"):
        assert shown in ran.stdout
    check_the_answers(ran.stdout)
    check_the_proved_event(directory / "break-in.evidence")
    [killed] = re.findall(r"^killed (node-\d)$", ran.stdout, re.MULTILINE)
    [elected] = re.findall(r"^(node-\d) +\S+ +master +open", ran.stdout, re.MULTILINE)
    assert elected != killed
    created = {path.name for path in directory.iterdir()} - {"bin", "output"}  # these two belong to the test
    patterns = [line.strip("/") for line in (ROOT / ".gitignore").read_text().splitlines()]
    assert [name for name in created if not any(fnmatch(name, pattern) for pattern in patterns)] == []


@pytest.mark.slow
def test_the_tour_runs_again_on_a_later_day_and_needs_few_programs(cluster: DevCluster, tmp_path: Path) -> None:
    env = programs_env(tmp_path / "bin")
    for program in ("sh", "cat", "head", "sed"):
        (tmp_path / "bin" / program).symlink_to(shutil.which(program) or program)
    (cluster.layout.directory / "events.jsonl").write_text(sample_lines(date(2025, 3, 31)))
    (cluster.layout.directory / "tour").mkdir()
    (cluster.layout.directory / "tour" / "events").write_text("of the tour of release 0.4\n")

    for is_repeated in (False, True):
        ran = run_without_a_terminal(tmp_path, env | {"PATH": str(tmp_path / "bin")})

        assert ran.returncode == 0, ran.stdout + ran.stderr
        check_the_story(ran.stdout)
        assert "2025-03-25T14:21:30Z" in ran.stdout
        assert "text lines" not in ran.stdout + ran.stderr  # the hint about values in text
        assert ("20000 duplicates" in ran.stdout) == is_repeated
        assert cluster.running() == {}


def test_on_a_terminal_the_cluster_stays_up_for_the_readme_until_ctrl_c(cluster: DevCluster, tmp_path: Path) -> None:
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
        check_the_story(output.read_text())
        check_the_proved_event(cluster.layout.directory / "tour" / "break-in.evidence")
        assert len(cluster.running()) == len(cluster.nodes)
        [(url, token_file)] = re.findall(r"Open the web UI: (\S+)/\n.* token: +cat (\S+)", output.read_text())
        assert Path(token_file).read_text().strip() == cluster.layout.token
        assert f"export REPLICAD_HTTP={url}\n" in cluster.layout.env_file.read_text()
        for _ in range(2):
            take_the_steps_of_the_readme(tmp_path)
        os.killpg(tour.pid, signal.SIGINT)
        assert tour.wait(timeout=PATIENCE_S) == 0
        assert "event=stopping" in (cluster.layout.directory / "gateway" / "log").read_text()
    finally:
        tour.kill()
        tour.wait()
        os.close(ours)
        os.close(theirs)

    assert cluster.running() == {}


@pytest.mark.slow
def test_a_failed_command_ends_the_tour_and_its_exit_code_is_reported(cluster: DevCluster, tmp_path: Path) -> None:
    env = programs_env(tmp_path / "bin")
    head = tmp_path / "bin" / "head"  # by which the tour shows the events
    head.write_text("#!/bin/sh\nexit 7\n")
    head.chmod(0o755)

    ran = run_without_a_terminal(tmp_path, env)

    assert ran.returncode == 1
    assert "exit code 7 from: head -n 1 replicad-dev/events.jsonl" in ran.stderr
    assert cluster.running() == {}
