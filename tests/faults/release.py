"""Unpack the source of the previous release from the git history."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from replicad.dev import DevCluster

ROOT = Path(__file__).parents[2]
# The package, plus that release's test helpers for shortening time intervals.
UNPACKED = ("replicad", "tests/support")


def previous_release(directory: Path) -> str:
    """Unpack the previous release into ``directory``. Return an error message, or "" on success."""
    found = subprocess.run(
        [ROOT / "packaging/previous-release.sh"], capture_output=True, text=True, timeout=120, check=False
    )
    if found.returncode != 0:
        return found.stderr.strip() or "this is no checkout of git's"
    directory.mkdir()
    packed = subprocess.run(
        ["git", "-C", ROOT, "archive", found.stdout.strip(), *UNPACKED], capture_output=True, timeout=60, check=True
    )
    subprocess.run(["tar", "-x", "-C", directory], input=packed.stdout, timeout=60, check=True)
    return ""


def on_previous_release(cluster: DevCluster, directory: Path) -> DevCluster:
    """Return the cluster set up to run the release in ``directory``, after reinitializing node-1 with it."""
    python = ["env", f"PYTHONPATH={directory}", sys.executable, "-P", "-m"]
    shutil.rmtree(cluster.master.data_dir)
    init = [*python, "replicad.cli", "init", "--config", str(cluster.master.config_file)]
    subprocess.run(init, capture_output=True, timeout=60, check=True)
    return DevCluster(cluster.layout, command=[*python, "replicad"])
