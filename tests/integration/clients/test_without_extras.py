"""Test the programs with the extras' libraries hidden. tests/packaging/test_wheel.py uses a real installation."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from replicad.errors import ExitCode
from replicad.process.libraries import EXTRAS
from tests.support.client_only import check_client_only
from tests.support.commandline import CommandLine
from tests.support.nodes import PATIENT, running_cluster
from tests.support.programs import ROOT


def env_that_first_runs(code: str, directory: Path) -> dict[str, str]:
    (directory / "sitecustomize.py").write_text(code)
    return {"PYTHONPATH": f"{directory}:{ROOT}"}


@pytest.fixture
def env(tmp_path: Path) -> dict[str, str]:
    hidden = ["uvloop", "backports.zstd", *(module for modules in EXTRAS.values() for module in modules)]
    return env_that_first_runs(f"import sys; sys.modules.update(dict.fromkeys({hidden}))", tmp_path)


def test_clients_work_and_other_commands_name_the_extra(tmp_path: Path, env: dict[str, str]) -> None:
    with running_cluster(tmp_path / "cluster", nodes=1, settings=PATIENT) as cluster:
        check_client_only([sys.executable], cluster, env)
        cli = CommandLine(cluster.client_env() | env, cwd=tmp_path)
        # The first fails while it is imported, and the second while it runs.
        for arguments in (("verify", "backup"), ("erase", "/(from)/", "--dry-run")):
            assert "pip install '.[server]'" in cli.fails(ExitCode.CONFIG, *arguments)["remedy"]


@pytest.mark.parametrize(
    ("command", "extra"),
    [
        ("replicad", "server"),
        ("replicad dev", "server"),
        ("replicad.gateway --address 127.0.0.1:1", "gateway"),
        ("replicad.cli.archive run archive", "archive"),
    ],
)
def test_program_names_its_extra(tmp_path: Path, env: dict[str, str], command: str, extra: str) -> None:
    module, *arguments = command.split()
    result = CommandLine(env, module=module, cwd=tmp_path).run(*arguments)
    assert result.code == ExitCode.CONFIG, result
    assert f"pip install '.[{extra}]'" in result.err


def test_help_and_completion_work(env: dict[str, str]) -> None:
    assert "verify" in CommandLine(env).succeeds("--help").out
    for words, expected in (("replicad-cli veri", "plain,verify\n"), ("replicad-cli verify --conf", "")):
        completion = {
            "_REPLICAD_CLI_COMPLETE": "bash_complete",
            "COMP_WORDS": words,
            "COMP_CWORD": str(words.count(" ")),
        }
        assert expected in CommandLine(env | completion).succeeds().out


def test_daemon_refuses_an_untested_grpcio(tmp_path: Path) -> None:
    env = env_that_first_runs("import grpc; grpc.__version__ = '1.85.1'", tmp_path)
    result = CommandLine(env, module="replicad").run("--check-config")
    assert (result.code, "grpcio 1.85.1 has not been tested" in result.err) == (ExitCode.CONFIG, True)
