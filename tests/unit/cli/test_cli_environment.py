"""Test that an environment variable affects only the commands that use it."""

from __future__ import annotations

from pathlib import Path

import pytest

from replicad.cli.main import main
from replicad.dev import layout
from replicad.dev.process import node_env
from replicad.errors import ExitCode

VARIABLES = (
    "PORT",
    "AUTH_TOKEN",
    "FERNET_KEY",
    "REPLICAD_ADDRESS",
    "REPLICAD_CA",
    "REPLICAD_CERTIFICATE",
    "REPLICAD_FERNET_KEY_FILE",
    "REPLICAD_ERASED",
    "REPLICAD_KEEP",
    "REPLICAD_STREAM",
)


@pytest.mark.parametrize("value", ["", "not valid"])
def test_offline_commands_ignore_unused_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    layout.create(tmp_path / "cluster", ports=[1], token="", mark=False)
    config = f"--config={tmp_path}/cluster/node-1/replicad.yaml"
    for name in VARIABLES:
        monkeypatch.setenv(name, value)
    assert main(["init", config]) == ExitCode.OK
    assert main(["quarantine", "list", config]) == ExitCode.OK

    monkeypatch.setenv("MACHINE_ID", value)
    assert main(["verify", config]) == ExitCode.OK
    assert main(["init", config]) == ExitCode.CONFIG  # it writes the node's name


@pytest.mark.parametrize("keep", ["5m", "nonsense"])
def test_invalid_keep_variable_is_named(
    keep: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("REPLICAD_KEEP", keep)
    assert main(["checkpoint", "--policy=policy", "--state=state"]) == ExitCode.USAGE
    assert "REPLICAD_KEEP" in capsys.readouterr().err


def test_dev_cluster_inherits_no_settings_of_another_cluster() -> None:
    shell = {"REPLICAD_CERTIFICATE": "prod.crt", "REPLICAD_GATEWAY_TLS_CERT": "prod.crt", "LANG": "C"}
    assert node_env(shell, token="").keys() == {"LANG", "PYTHONPATH"}
