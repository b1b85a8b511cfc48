"""``python -m benchmarks archive``: measure the archiver's run time, memory use and output size.

Post W9 events to a three-node cluster, then run ``replicad-archive run --once`` and ``verify``.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path

import replicad.client  # noqa: F401 - must be imported before gRPC
from benchmarks.events import new_events
from replicad.client import Client, NewMessage, Posted
from replicad.dev import DevCluster, create, free_ports

STEP = 100_000  # events generated at a time
#: A child process inherits its parent's peak memory figure, so commands are launched from this small wrapper.
MEASURED = (
    "import resource, subprocess, sys; subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL);"
    "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss >> 10)"
)


def post(client: Client, count: int, *, large: bool) -> float:
    """Post ``count`` messages and return the elapsed seconds, excluding message generation."""
    seconds, step = 0.0, 100 if large else STEP
    for first in range(0, count, step):
        size = min(step, count - first)
        messages = [NewMessage(os.urandom(1 << 19).hex()) for _ in range(size)] if large else new_events(size)
        started_at = time.perf_counter()
        for results in client.post_many(messages):
            assert all(isinstance(each, Posted) for each in results), results
        seconds += time.perf_counter() - started_at
    return seconds


def measure(env: Mapping[str, str], *arguments: str) -> tuple[float, int]:
    """Run replicad-archive and return the elapsed seconds and its peak memory in MiB."""
    command, started_at = [sys.executable, "-m", "replicad.archive", *arguments], time.perf_counter()
    peak_mib = int(subprocess.check_output([sys.executable, "-c", MEASURED, *command], env=os.environ | dict(env)))
    return time.perf_counter() - started_at, peak_mib


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks archive", description=__doc__.split("\n\n")[1])
    parser.add_argument(
        "--records", type=int, default=1_000_000, help="log size, at 0.5 KB each (default: %(default)s)"
    )
    parser.add_argument("--large", action="store_true", help="post 1 MiB payloads instead; use with fewer --records")
    parser.add_argument("--dir", type=Path, default=Path("/var/tmp"), help="data directory (default: %(default)s)")  # noqa: S108
    options = parser.parse_args(argv)
    with (
        tempfile.TemporaryDirectory(dir=options.dir, prefix="replicad-archive-") as directory,
        DevCluster(create(Path(directory, "cluster"), ports=free_ports(3))) as cluster,
    ):
        cluster.start()
        target, env = Path(directory, "archive"), cluster.client_env()
        with Client(env["REPLICAD_ADDRESS"], token=env["AUTH_TOKEN"], ca="", timeout_s=120) as client:
            client.add_consumer("archive", "start")
            posting_s = post(client, options.records, large=options.large)
        print(f"posting: {posting_s:.1f} s")
        seconds, peak_mib = measure(env, "run", "--once", str(target))
        print(f"run --once: {seconds:.1f} s ({seconds / posting_s:.2f} x posting time); {peak_mib} MiB of memory")
        cluster.stop()
        print("verify: {:.1f} s; {} MiB of memory".format(*measure(env, "verify", str(target))))
        size = sum(file.stat().st_size for file in target.glob("*/*/*.parquet"))
        log_size = (cluster.master.data_dir / "log.db").stat().st_size
        print(f"log.db: {log_size >> 20} MiB; archive: {size >> 20} MiB; ratio: {size / log_size:.3f}")
    return 0
