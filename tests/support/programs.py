"""Locate the repository root, and expose its programs as shell commands that use the current interpreter."""

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

_MODULES = {"replicad": "replicad", "replicad-cli": "replicad.cli", "replicad-archive": "replicad.cli.archive"}
#: Client settings are removed from the environment so that tests never connect to a developer's real cluster.
_NOT_INHERITED = (
    "REPLICAD_ADDRESS",
    "AUTH_TOKEN",
    "REPLICAD_CA",
    "REPLICAD_CERTIFICATE",
    "REPLICAD_KEY",
    "REPLICAD_STREAM",
)


def programs_env(directory: Path) -> dict[str, str]:
    """Write wrapper scripts to ``directory`` and return an environment with that directory first on PATH."""
    directory.mkdir(exist_ok=True)
    for name, module in _MODULES.items():
        script = directory / name
        script.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m {module} "$@"\n')
        script.chmod(0o755)
    env = {name: value for name, value in os.environ.items() if name not in _NOT_INHERITED}
    path = f"{directory}{os.pathsep}{env.get('PATH', os.defpath)}"
    return env | {"PATH": path, "PYTHONPATH": str(ROOT)}
