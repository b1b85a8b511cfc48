"""Tests for the environment variables that replicad sets for gRPC's C core."""

import os
import subprocess
import sys

import pytest

from replicad.net.grpc_tuning import FORK_SUPPORT, WITHOUT_EVENT_ENGINE, tune

COMMANDS = ["replicad.__main__", "replicad.cli.main", "replicad.gateway.command"]


def test_existing_environment_values_are_kept() -> None:
    env = {"GRPC_EXPERIMENTS": "theirs", "GRPC_VERBOSITY": "DEBUG", FORK_SUPPORT: "1"}
    tune(env)
    assert env == {"GRPC_EXPERIMENTS": "theirs", "GRPC_VERBOSITY": "DEBUG", FORK_SUPPORT: "1"}


@pytest.mark.parametrize("module", COMMANDS)
def test_tuning_can_be_set_before_grpc_is_imported(module: str) -> None:
    """gRPC reads the environment at import and silently ignores later changes."""
    program = f"import sys, {module}; sys.exit('grpc' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


@pytest.mark.parametrize("module", COMMANDS)
@pytest.mark.extended
def test_a_command_runs_with_the_tuning(module: str) -> None:
    program = (
        f"import os, sys; sys.argv[1:] = ['--help']\n"
        f"import {module} as command\n"
        f"try:\n    command.main()\nexcept SystemExit:\n    pass\n"
        f"assert os.environ['GRPC_EXPERIMENTS'] == '{WITHOUT_EVENT_ENGINE}'\n"
        f"assert os.environ['GRPC_ENABLE_FORK_SUPPORT'] == '0'"
    )
    env = {name: value for name, value in os.environ.items() if not name.startswith("GRPC_")}
    run = subprocess.run([sys.executable, "-c", program], env=env, capture_output=True, check=False)
    assert run.returncode == 0, run.stderr
