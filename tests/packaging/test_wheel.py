"""Tests for installing with pip and no compiler, from the wheel, the sdist and a clone."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from replicad import __version__
from tests.packaging.user import DIST, clone_in, readme_block, readme_command, run, start
from tests.support.client_only import check_client_only
from tests.support.nodes import PATIENT, running_cluster
from tests.support.ports import free_base_port
from tests.support.programs import ROOT
from tests.support.waiting import eventually_true

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(600)]

WHEEL = f"replicad-{__version__}-py3-none-any.whl"
SDIST = f"replicad-{__version__}.tar.gz"
PAGE = "docs/operate/packages.md"
[OLDEST_GRPCIO] = re.findall(r'"grpcio>=([0-9.]+),<2"', (ROOT / "pyproject.toml").read_text())
PYTHONS = ("3.11", "3.12", "3.13", "3.14", "3.15")
CURL = 'curl --fail -H "Authorization: Bearer $AUTH_TOKEN" --data-binary hello "$REPLICAD_HTTP/v1/messages"'
ARCHIVE = "replicad-cli consumers add archive --from start && replicad-archive run --once replicad-dev/archive"
ALERT = """\
echo 'rules: {unknown-user: {query: "event.action:ssh_invalid_user", show: [user.name]}}' >rules.yaml
mkdir logs
echo "$(date -Iseconds) web-1 sshd[7]: Invalid user mira from 192.0.2.7 port 4022" >logs/auth.log
replicad-cli rules run rules.yaml && replicad-cli import logs --state import-state --modified-since 1d &&
    replicad-cli rules run rules.yaml && replicad-cli alerts
"""
WRONG = """\
from replicad.client import Client
with Client() as client:
    client.post("text", write_concern=2.5)
"""


def interpreter(version: str, directory: Path) -> Path:
    """Return a Python of this version. One that the machine does not have comes from conda-forge."""
    for path in map(Path, os.environ["PATH"].split(os.pathsep)):
        python = path / f"python{version}"
        if python.exists() and subprocess.run([python, "-mensurepip", "--version"], check=False).returncode == 0:
            return python
    if not (conda := shutil.which("micromamba") or shutil.which("conda")):
        pytest.skip(f"python{version} and micromamba are not installed")
    prefix = directory / "python"
    create = [conda, "create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix", str(prefix)]
    subprocess.run([*create, f"python={version}"], check=True, capture_output=True)
    return prefix / "bin/python3"


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A directory with nothing but the two files."""
    for name in (WHEEL, SDIST):
        assert (DIST / name).exists(), f"dist/{name} is missing: run make dist"
        shutil.copy(DIST / name, tmp_path)
    return tmp_path


def try_cluster(dev: str, directory: Path) -> None:
    """Post, archive, import and raise an alert with the cluster that the command starts, and stop it with Ctrl-C."""
    first = free_base_port(10)
    cluster = start(f"exec {dev} --base-port {first}", directory)
    try:
        env = directory / "replicad-dev/env"
        eventually_true(lambda: env.exists() or cluster.poll() is not None, what="start of the cluster")
        assert cluster.poll() is None, cluster.communicate()[0]
        said = run(f". replicad-dev/env && {CURL} && {ARCHIVE} && replicad-cli list", directory)
        assert "hello" in said.splitlines()[-1]
        assert "mira" in run(f". replicad-dev/env; {ALERT}", directory).splitlines()[-1]
    finally:
        cluster.send_signal(signal.SIGINT)
    assert cluster.wait() == 0


@pytest.mark.parametrize("version", PYTHONS)
def test_the_wheel_and_the_sdist_install_on_each_python_version(
    version: str, directory: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    python = interpreter(version, tmp_path_factory.mktemp("python"))
    _, *install = readme_block(WHEEL, page=PAGE).splitlines()
    run("; ".join(install).replace("python3", str(python)), directory)
    for program in ("replicad", "replicad-cli", "replicad-gateway"):
        assert run(f"replicad-venv/bin/{program} --version", directory) == f"{program} {__version__}\n"
    assert (
        directory / f"replicad-venv/lib/python{version}/site-packages/replicad/proto/replicad/v1/log.proto"
    ).exists()
    run(readme_command("~/replicad-venv/bin/pip install", page="docs/operate/gateway.md"), directory)
    try_cluster("replicad-venv/bin/replicad dev", directory)
    run(f"replicad-venv/bin/pip install --force-reinstall --no-deps ./{SDIST}", directory)
    assert run("replicad-venv/bin/replicad-cli --version", directory) == f"replicad-cli {__version__}\n"


def test_pipx_runs_it_without_an_installation(directory: Path) -> None:
    run("python3.11 -m venv tools && tools/bin/pip install pipx", directory)
    pipx, *_ = readme_block(WHEEL, page=PAGE).splitlines()
    try_cluster(f"env PIPX_HOME={directory}/pipx tools/bin/{pipx}", directory)


def test_pipx_and_pip_install_a_clone(tmp_path: Path) -> None:
    clone = clone_in(tmp_path)
    run("python3.11 -m venv tools && tools/bin/pip install pipx", tmp_path)
    pipx, *install = readme_block("--spec '.[", page=PAGE).splitlines()
    try_cluster(f"env PIPX_HOME={tmp_path}/pipx {tmp_path}/tools/bin/{pipx}", clone)
    run(f"cd clone; {'; '.join(install)}", tmp_path)
    assert run("replicad-venv/bin/replicad --version", tmp_path) == f"replicad {__version__}\n"


def test_pip_installs_from_a_git_url(tmp_path: Path) -> None:
    requirement = f"replicad[gateway,archive,rules] @ git+file://localhost{clone_in(tmp_path)}"
    run(f"python3.11 -m venv replicad-venv && replicad-venv/bin/pip install '{requirement}'", tmp_path)
    try_cluster("replicad-venv/bin/replicad dev", tmp_path)


@pytest.mark.parametrize("grpcio", [f"grpcio=={OLDEST_GRPCIO}", "grpcio"], ids=["oldest", "newest"])
def test_clients_work_without_any_extra(grpcio: str, directory: Path) -> None:
    run(f"python3.11 -m venv client && client/bin/pip install ./{WHEEL} {grpcio}", directory)
    with running_cluster(directory / "cluster", tls=True, settings=PATIENT) as cluster:
        check_client_only([str(directory / "client/bin/python"), "-I"], cluster)


def test_the_publishing_action_knows_the_metadata_version() -> None:
    with zipfile.ZipFile(DIST / WHEEL) as wheel, tarfile.open(DIST / SDIST) as sdist:
        sdist_metadata = sdist.extractfile(f"replicad-{__version__}/PKG-INFO")
        assert sdist_metadata
        for metadata in wheel.open(f"replicad-{__version__}.dist-info/METADATA"), sdist_metadata:
            assert metadata.readline() == b"Metadata-Version: 2.4\n"


def test_the_sdist_installs_with_types(directory: Path) -> None:
    run(f"python3.11 -m venv replicad-venv && replicad-venv/bin/pip install ./{SDIST}", directory)
    (directory / "wrong.py").write_text(WRONG)
    check = [sys.executable, "-m", "mypy", "--strict", "--python-executable", "replicad-venv/bin/python", "wrong.py"]
    said = subprocess.run(check, cwd=directory, capture_output=True, text=True, check=False).stdout
    assert 'wrong.py:3: error: Argument "write_concern"' in said
