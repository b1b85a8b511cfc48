"""``python -m benchmarks files``: time the import of large and of many small local files against the previous release.

Each release uses its own command, gateway and three nodes, and the two alternate. Every count is checked.
"""

from __future__ import annotations

import argparse
import csv
import gzip
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path

from benchmarks.bucket import EVENTS_PER_OBJECT, ROOT, trail
from benchmarks.compare import checkout
from benchmarks.mixed_events import json_text, mixed_events

START = datetime(2025, 3, 1, tzinfo=UTC)
SMALL_FILES = 5000


def _moments(count: int) -> Iterator[tuple[int, datetime]]:
    return ((number, START + timedelta(seconds=number / 5)) for number in range(count))


def _syslog(directory: Path) -> int:
    count = 300_000
    with (directory / "auth.log-20250310").open("w") as file:
        for number, moment in _moments(count):
            client = f"user{number % 997} from 192.0.2.{number % 251} port {number % 60_000}"
            file.write(f"{moment:%b %e %T} web-1 sshd[{number}]: Failed password for {client} ssh2\n")
    return count


def _table(directory: Path) -> int:
    count = 200_000
    with (directory / "audit.csv").open("w") as file:
        rows = (
            (f"{moment:%FT%TZ}", f"user{number % 997}", "update", f"order/{number}", "" if number % 9 else "denied")
            for number, moment in _moments(count)
        )
        csv.writer(file).writerows([("time", "user", "action", "target", "error"), *rows])
    return count


def _json_lines(directory: Path) -> int:
    count = 60_000
    with gzip.open(directory / "events.jsonl.gz", "wt") as file:
        file.writelines(f"{json_text(event)}\n" for event in islice(mixed_events(), count))
    return count


def _small_files(directory: Path) -> int:
    for key, content in trail(SMALL_FILES):
        (directory / key).parent.mkdir(parents=True, exist_ok=True)
        (directory / key).write_bytes(content)
    return SMALL_FILES * EVENTS_PER_OBJECT


WORKLOADS: dict[str, Callable[[Path], int]] = {
    "syslog": _syslog,
    "csv": _table,
    "json": _json_lines,
    "small": _small_files,
}


@contextmanager
def _cluster(tree: Path, directory: Path) -> Iterator[Callable[[Path, str], tuple[float, int]]]:
    """Run a release, and yield a function that imports into a stream. That returns the seconds and new records."""
    python = [sys.executable, "-m"]
    env = os.environ | {"PYTHONPATH": str(tree)}

    def load(files: Path, stream: str) -> tuple[float, int]:
        command = [*python, "replicad.cli", "import", "--output=json", f"--stream={stream}", str(files)]
        started_at = time.monotonic()
        output = subprocess.check_output([*shell, *command], cwd=tree, env=env)
        elapsed_s = time.monotonic() - started_at
        return elapsed_s, sum(file["records"] - file["duplicates"] for file in map(json.loads, output.splitlines()))

    shell = ["sh", "-c", f'. {directory}/env && exec "$@"', "sh"]
    start = [*python, "replicad", "dev", f"--dir={directory}"]
    with subprocess.Popen(start, cwd=tree, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as dev:
        try:
            check = [*shell, *python, "replicad.cli", "import", "--check", __file__]
            while subprocess.run(check, cwd=tree, env=env, capture_output=True, check=False).returncode:
                assert dev.poll() is None, "the cluster did not start"
                time.sleep(1)
            yield load
        finally:
            dev.terminate()


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks files", description=__doc__.split("\n\n")[1])
    parser.add_argument("workloads", nargs="*", default=list(WORKLOADS), help=f"any of {', '.join(WORKLOADS)}")
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default: %(default)s)")
    options = parser.parse_args(argv)
    commit = subprocess.check_output([ROOT / "packaging/previous-release.sh"], text=True).strip()
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        trees = {"previous release": stack.enter_context(checkout(commit)), "this one": ROOT}
        for name in options.workloads:
            files = work / name
            files.mkdir()
            count = WORKLOADS[name](files)
            seconds: dict[str, list[float]] = {release: [] for release in trees}
            for number in range(options.rounds):
                for release, tree in trees.items():
                    # A cluster that is still indexing the last round would slow down the next.
                    with tempfile.TemporaryDirectory(dir=work) as home, _cluster(tree, Path(home, "dev")) as load:
                        elapsed_s, records = load(files, name)
                    assert records == count, f"{release} stored {records} of {count} records"
                    seconds[release].append(elapsed_s)
                    print(f"{name}, round {number + 1}, {release}: {count / elapsed_s:,.0f} per second")
            ratios = [before / after for before, after in zip(*seconds.values(), strict=True)]
            print(f"{name}: {statistics.median(ratios):.2f} x the previous release's speed", flush=True)
