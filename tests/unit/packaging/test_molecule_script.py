"""Tests for the failure summary that scripts/test_molecule.sh prints, using a fake Molecule."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

SCRIPT = Path(__file__).parents[3] / "scripts" / "test_molecule.sh"

LOG = """PLAY [Deploy] ****

TASK [a task that went through] ****
ok: [log-1]

TASK [the task that failed] ****
fatal: [log-2]: FAILED! =>
    msg: no space left

PLAY RECAP ****
log-2                      : ok=1 failed=1
"""
DESTROY = "TASK [Kill and remove the hosts, however many there are] ****\nchanged: [localhost]\n" + "a line\n" * 300


def test_the_output_ends_with_the_cause_of_a_failed_scenario(tmp_path: Path) -> None:
    for name in ("scripts", "bin"):
        (tmp_path / name).mkdir()
    (tmp_path / "scripts" / SCRIPT.name).write_bytes(SCRIPT.read_bytes())
    (tmp_path / "README.md").symlink_to(SCRIPT.parents[1] / "README.md")
    (tmp_path / "log").write_text(LOG + DESTROY)
    (tmp_path / "bin" / "molecule").write_text(f"#!/bin/sh\ncat {tmp_path}/log\nexit 1\n")
    (tmp_path / "bin" / "molecule").chmod(0o755)
    ran = subprocess.run(
        ["bash", str(tmp_path / "scripts" / SCRIPT.name), "default"],
        env={**os.environ, "PATH": f"{tmp_path}/bin:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ran.returncode == 1
    failed, _, task, fatal, message, _, summary = ran.stdout.splitlines()
    assert failed.startswith("molecule default: FAILED after"), failed
    assert [task, fatal, message] == LOG.splitlines()[5:8]
    assert summary.startswith("molecule: 1 scenarios, not all passed"), summary
