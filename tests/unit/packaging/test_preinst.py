"""Test that every Debian package rejects upgrades from releases before 0.6, and of a running node before 0.9."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

DEBIAN = Path(__file__).parents[3] / "packaging/debian"
PACKAGES = re.findall(r"^Package: (.+)", (DEBIAN / "control").read_text(), re.MULTILINE)
STATUS = "Package: {}\nStatus: install ok {}\nArchitecture: all\nVersion: {}\n"


@pytest.mark.skipif(not shutil.which("dpkg"), reason="needs dpkg")
@pytest.mark.parametrize(
    ("arguments", "other_package", "is_rejected"),
    [
        ("install", "", False),
        ("upgrade 0.6.0-1 0.7.0-1", "replicad installed 0.6.0-1", False),
        ("upgrade 0.10.0 0.7.0-1", "replicad installed 0.10.0", False),
        ("abort-upgrade 0.5.0", "replicad installed 0.7.0-1", False),
        # An upgrade from 0.5 to 0.6 may have left these behind.
        ("upgrade 0.6.0-1 0.7.0-1", "python3-replicad installed 0.5.0", False),
        ("upgrade 0.6.0-1 0.7.0-1", "replicad-gateway config-files 0.5.0", False),
        ("upgrade 0.5.0 0.7.0-1", "replicad installed 0.5.0", True),
        ("install 0.5.0 0.7.0-1", "", True),  # removed, but not purged
        ("install", "replicad-cli installed 0.5.0", True),
    ],
)
def test_preinst(tmp_path: Path, arguments: str, other_package: str, is_rejected: bool) -> None:
    (tmp_path / "status").write_text(STATUS.format(*other_package.split()) if other_package else "")
    env = os.environ | {"DPKG_ADMINDIR": str(tmp_path)}
    for package in PACKAGES:
        command = ["sh", str(DEBIAN / f"{package}.preinst"), *arguments.split()]
        result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        assert result.returncode == int(is_rejected), package
        assert ("start every node with 0.6" in result.stderr) == is_rejected


@pytest.mark.skipif(not shutil.which("dpkg"), reason="needs dpkg")
@pytest.mark.parametrize(
    ("version", "running_unit", "is_rejected"),
    [("0.8.0-1", "replicad.service", True), ("0.6.0-1", "", False), ("0.9.0-1", "replicad.service", False)],
)
def test_only_a_stopped_node_can_skip_a_release(
    tmp_path: Path, version: str, running_unit: str, is_rejected: bool
) -> None:
    (tmp_path / "status").write_text(STATUS.format("replicad", "installed", version))
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\necho {running_unit}\n")
    (tmp_path / "systemctl").chmod(0o755)
    env = {"DPKG_ADMINDIR": str(tmp_path), "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    command = ["sh", str(DEBIAN / "replicad-runtime.preinst"), "upgrade", version]
    result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert result.returncode == int(is_rejected)
    assert ("stop all nodes" in result.stderr) == is_rejected


@pytest.mark.skipif(not shutil.which("dpkg"), reason="needs dpkg")
@pytest.mark.parametrize(
    ("setting", "variables", "is_rejected"),
    [
        ("#tokens_file: tokens.yaml\nrevoked_tls_keys: []", None, True),
        ("allow_anonymous: false", "#AUTH_TOKEN=a-shared-token", True),
        ("allow_anonymous: true", None, False),
        ("tokens_file: tokens.yaml", None, False),
        ('{"tls": {}}', None, False),
        ("", "AUTH_TOKEN=a-shared-token", False),
    ],
)
def test_node_that_would_not_start_again_is_left_running(
    tmp_path: Path, setting: str, variables: str | None, is_rejected: bool
) -> None:
    (tmp_path / "status").write_text(STATUS.format("replicad", "installed", "0.9.0-1"))
    (tmp_path / "a.yaml").write_text(f"cluster: example\n{setting}\n")
    if variables is not None:
        (tmp_path / "a.env").write_text(variables)
    (tmp_path / "list-units").write_text("replicad@a.service loaded active running replicad\n")
    (tmp_path / "show").write_text(
        f"ExecStart={{ path=/usr/bin/replicad ; argv[]=/usr/bin/replicad --config {tmp_path}/a.yaml ; pid=7 }}\n"
        f"Environment=\nEnvironmentFiles={tmp_path}/a.env (ignore_errors=yes)\n"
    )
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\ncat {tmp_path}/$1\n")
    (tmp_path / "systemctl").chmod(0o755)
    env = {"DPKG_ADMINDIR": str(tmp_path), "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    command = ["sh", str(DEBIAN / "replicad-runtime.preinst"), "upgrade", "0.9.0-1"]
    result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert result.returncode == int(is_rejected)
    assert ("allow_anonymous: true" in result.stderr) == is_rejected
