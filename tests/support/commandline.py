"""Run replicad-cli as a process of its own, in a given environment."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, NamedTuple

from replicad.dev import DevCluster
from tests.support.waiting import PATIENCE_S

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = [sys.executable, "-m", "replicad.cli"]


class Ran(NamedTuple):
    """The result of a run."""

    code: int
    out: str
    err: str

    @property
    def objects(self) -> list[dict[str, Any]]:
        """Parse standard output as one JSON object per line."""
        return [json.loads(line) for line in self.out.splitlines()]

    @property
    def error(self) -> dict[str, Any]:
        """Parse standard error as a single JSON object."""
        [line] = self.err.splitlines()
        found: dict[str, Any] = json.loads(line)
        return found


class CommandLine:
    """Runs replicad-cli with a given environment. It inherits only the variables that Python needs."""

    def __init__(self, env: Mapping[str, str], *, cwd: Path | None = None, module: str = "replicad.cli") -> None:
        kept = {name: os.environ[name] for name in ("PATH", "HOME", "LANG") if name in os.environ}
        self.env = {**kept, "PYTHONPATH": str(ROOT), **env}
        self.cwd = cwd
        self._program = [sys.executable, "-m", module]

    @classmethod
    def of(cls, cluster: DevCluster) -> CommandLine:
        """Use the variables of `. DIR/env`."""
        return cls(cluster.client_env())

    def but(self, **env: str) -> CommandLine:
        """Return a copy with other variables. An empty value removes a variable."""
        merged = {**self.env, **env}
        return CommandLine({name: value for name, value in merged.items() if value}, cwd=self.cwd)

    def run(self, *arguments: str, stdin: bytes | None = None) -> Ran:
        """Run to the end."""
        done = subprocess.run(
            [*self._program, *arguments],
            input=stdin,
            stdin=subprocess.DEVNULL if stdin is None else None,
            capture_output=True,
            env=self.env,
            cwd=self.cwd,
            timeout=PATIENCE_S,
            check=False,
        )
        return Ran(done.returncode, done.stdout.decode(), done.stderr.decode())

    def good(self, *arguments: str, stdin: bytes | None = None) -> Ran:
        """Run to the end. The exit status must be 0, and standard error empty."""
        ran = self.run(*arguments, stdin=stdin)
        assert (ran.code, ran.err) == (0, ""), ran
        return ran

    def objects(self, *arguments: str, stdin: bytes | None = None) -> list[dict[str, Any]]:
        """Run with --output json and return the printed objects. The run must succeed."""
        return self.good(*arguments, "--output", "json", stdin=stdin).objects

    def fails(self, code: int, *arguments: str, stdin: bytes | None = None) -> dict[str, Any]:
        """Return the error of a run with --output json. It must have this exit code and print nothing else."""
        ran = self.run(*arguments, "--output", "json", stdin=stdin)
        assert (ran.code, ran.out) == (code, ""), ran
        assert ran.error["exit_code"] == code
        return ran.error

    @contextmanager
    def started(self, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
        """Start a process with pipes, and kill it at the end if it still runs."""
        process = subprocess.Popen(
            [*self._program, *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=self.env,
            cwd=self.cwd,
        )
        with process:
            try:
                yield process
            finally:
                process.kill()


def lines_from(stream: IO[bytes] | None, count: int) -> list[str]:
    """The next lines of a running process. There is no timeout but that of the test."""
    assert stream is not None
    lines = [stream.readline().decode() for _ in range(count)]
    assert all(lines), f"the output ended after {lines}"
    return [line.rstrip("\n") for line in lines]
