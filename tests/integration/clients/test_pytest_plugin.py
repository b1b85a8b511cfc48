"""Test the pytest plugin as an application uses it, and run the tests of the example application."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.programs import ROOT
from tests.support.waiting import PATIENCE_S, eventually_true

pytestmark = pytest.mark.real_startup

PLUGIN = 'pytest_plugins = ["replicad.testing"]\n'
ISOLATED = """
import os, pytest
from replicad.client import Client

@pytest.mark.parametrize("number", range(2))
def test_reuses_an_id(replicad_node, number):
    with Client() as client:
        client.post({"number": number}, id="same", stream="same")
    assert replicad_node.client.count().total == 1

def test_environment_is_restored():
    assert os.environ["REPLICAD_ADDRESS"] == "production.invalid:1"
    assert "GRPC_EXPERIMENTS" not in os.environ
"""
KILLED = """
import os

def test_is_killed(replicad_node):
    replicad_node.client.count("starts a search process")
    os.kill(os.getpid(), 9)
"""


def processes_in(directory: Path) -> list[Path]:
    processes = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "cwd").readlink().is_relative_to(directory):
                processes.append(process)
    return processes


def run_pytest(tmp_path: Path, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run pytest in an environment that points to another cluster, and check that no process remains."""
    env = {"PATH": os.environ["PATH"], "PYTHONPATH": os.pathsep.join([str(ROOT), *sys.path])}
    env |= {"REPLICAD_ADDRESS": "production.invalid:1", "REPLICAD_CA": "production.crt"}
    options = ["-p", "no:cacheprovider", "-p", "no:schemathesis", f"--basetemp={tmp_path / 'temp'}"]
    command = [sys.executable, "-m", "pytest", *options, *arguments]
    result = subprocess.run(
        command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=5 * PATIENCE_S, check=False
    )
    eventually_true(lambda: not processes_in(tmp_path), what="the nodes have exited")
    return result


def test_example_application_with_xdist(tmp_path: Path) -> None:
    result = run_pytest(tmp_path, "-n", "2", ROOT / "examples/history")
    assert result.returncode == 0, result.stdout


def test_tests_are_isolated(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(PLUGIN + ISOLATED)
    result = run_pytest(tmp_path)
    assert result.returncode == 0, result.stdout


def test_node_exits_if_pytest_is_killed(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(PLUGIN + KILLED)
    assert run_pytest(tmp_path).returncode == -signal.SIGKILL


@pytest.mark.parametrize(
    ("setup", "error"),
    [
        ("", "fixture 'replicad_node' not found"),
        (PLUGIN + "import sys; sys.modules['zstandard'] = None\n", "pip install '.[server]'"),
    ],
    ids=["plugin", "extra"],
)
def test_fixture_requires_the_plugin_and_the_server_extra(tmp_path: Path, setup: str, error: str) -> None:
    (tmp_path / "test_it.py").write_text(setup + "def test_it(replicad_node): pass")
    assert error in run_pytest(tmp_path).stdout
