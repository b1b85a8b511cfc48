"""Check rules C, D and F of rules.py from an auditor's point of view."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

from replicad.errors import ExitCode
from tests.integration.retention.lifecycle.model import require
from tests.integration.retention.lifecycle.nodes import cli
from tests.support.commandline import CommandResult

HOUR_S = 3600


class Auditor:
    """Runs ``replicad-cli checkpoint`` as an auditor would, and compares the result with the expected one."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._runs = list[tuple[float, int]]()  # time and log size of each run
        self._accepted_erasures = 0

    def begin(self, policy: Path) -> None:
        shutil.rmtree(self._directory, ignore_errors=True)
        self._directory.mkdir()
        shutil.copy(policy, self._directory / "policy")
        self._runs = []
        self._accepted_erasures = 0

    def check(self, policy: Path, *, begin: int, erasures: int, is_rewritten: bool) -> None:
        is_early = any(size < begin and time.time() - seen_s < 23 * HOUR_S for seen_s, size in self._runs)
        ran = self._run()
        if is_rewritten or is_early:
            require(ran.code == ExitCode.VERIFY_FAILED, "C", f"no alarm: {ran}")
            self.begin(policy)
            ran = self._run()
        elif ran.code == ExitCode.POLICY_OUTDATED:
            shutil.copy(policy, self._directory / "policy")
            ran = self._run()
        if erasures > self._accepted_erasures:
            require(ran.code == ExitCode.ERASED, "F", f"no alarm: {ran}")
            self._accepted_erasures = erasures
            ran = self._run()
        require(ran.code == 0, "D", f"false alarm: {ran}")
        self._runs.append((time.time(), ran.objects[0]["size"]))

    def _run(self) -> CommandResult:
        return cli(
            "checkpoint",
            "--policy",
            self._directory / "policy",
            "--state",
            self._directory / "state",
            "--keep=1d",
            f"--erased={self._accepted_erasures}",
        )
