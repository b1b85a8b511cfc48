"""Run this checkout's benchmarks on another copy of replicad: a checkout, or a package with its Python and SQLite."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

BENCHMARKS = Path(__file__).resolve().parent


@dataclass(frozen=True, slots=True)
class Runtime:
    python: str
    modules: Path  # links to the benchmarks, the tests and, unless the interpreter has its own, to replicad

    def run(self, arguments: Sequence[str], *, stdout: int | None = None) -> subprocess.CompletedProcess[str]:
        """Run `python -m benchmarks`. The nodes that it starts inherit the environment, and thus the same code."""
        env = os.environ | {"PYTHONPATH": str(self.modules), "PYTHONSAFEPATH": "1"}  # ignore the working directory
        command = [self.python, "-m", "benchmarks", *arguments]
        with subprocess.Popen(command, env=env, stdout=stdout, text=True) as process:
            try:
                output, _ = process.communicate()
            except KeyboardInterrupt:  # it has received Ctrl-C too, and needs time to stop its nodes
                output, _ = process.communicate()
        return subprocess.CompletedProcess(command, process.returncode, output)


@contextmanager
def runtime_of(source: Path) -> Iterator[Runtime]:
    """Prepare a checkout or a replicad-runtime package, without installing it. Exits if ``source`` is neither."""
    with tempfile.TemporaryDirectory(prefix="replicad-runtime-") as name:
        directory = Path(name)
        for package in ("benchmarks", "tests"):  # the benchmarks use tests.support
            (directory / package).symlink_to(BENCHMARKS.with_name(package))
        if (source / "replicad").is_dir():
            (directory / "replicad").symlink_to(source.resolve() / "replicad")
            yield Runtime(sys.executable, directory)
            return
        subprocess.run(["dpkg-deb", "--extract", source, directory], check=False)
        python = directory / "usr/lib/replicad/bin/python3"
        if not python.exists():
            raise SystemExit(f"{source} is not a replicad-runtime package; build one with `make deb`")
        yield Runtime(str(python), directory)
