"""``python -m benchmarks archive``: measure archiving, verification and searches of the archive.

Archive the search benchmark's events in 24 files, then time each command and the nearest query in DuckDB.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import duckdb

import replicad.client  # noqa: F401 - must be imported before gRPC
from benchmarks.mixed_events import event_batch, json_text, mixed_events
from replicad.client import Client, NewMessage, Posted
from replicad.dev import DevCluster, create, free_ports

FILES = 24
#: Runs the command and reports its own CPU time after the imports, the CPU time of all processes, and the peak memory
#: of the largest. The process's own ru_maxrss would include that of this benchmark.
MEASURED = """
import re, resource, sys, time
from replicad.archive import search
from replicad.cli.archive import command
imported_s = time.process_time()
assert command.main(sys.argv[1:]) == 0
own_s, workers = time.process_time(), resource.getrusage(resource.RUSAGE_CHILDREN)
peak_kib = max(workers.ru_maxrss, int(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1]))
print(own_s - imported_s, own_s + workers.ru_utime + workers.ru_stime, peak_kib >> 10, file=sys.stderr)
"""


class Cost(NamedTuple):
    elapsed_s: float
    driver_s: float
    cpu_s: float
    peak_mib: float


def measure(*arguments: str, env: Mapping[str, str] | None = None) -> Cost:
    started_at = time.perf_counter()
    command = [sys.executable, "-c", MEASURED, *arguments]
    environment = {**os.environ, **(env or {})}
    ran = subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False)
    assert ran.returncode == 0, ran.stderr.decode()
    return Cost(time.perf_counter() - started_at, *map(float, ran.stderr.splitlines()[-1].split()))


def write_archive(directory: Path, records: int) -> None:
    """Create ``archive`` and ``policy``. Half of the events are plain JSON in the stream ``cloud``."""
    events = (
        NewMessage(json_text(event), f"{'cloud' if 'eventName' in event else 'other'}:{number:010}")
        for number, event in enumerate(islice(mixed_events(), records))
    )
    costs = []
    with DevCluster(
        create(directory / "cluster", ports=free_ports(1), settings={"search": {"words": False, "fields": False}})
    ) as cluster:
        cluster.start()
        env = cluster.client_env()
        with Client(env["REPLICAD_ADDRESS"], token=env["AUTH_TOKEN"], ca="", timeout_s=120) as client:
            client.add_consumer("archive", "start")
            for _ in range(FILES):
                for results in client.post_many(islice(events, records // FILES + 1)):
                    assert all(isinstance(result, Posted) for result in results), results
                costs.append(measure("run", "--once", str(directory / "archive"), env=env))
            (directory / "policy").write_text(client.policy())
    size = sum(file.stat().st_size for file in directory.glob("archive/*/*/*.parquet"))
    cpu_s = sum(cost.driver_s for cost in costs)
    print(f"archiving: {cpu_s:.1f} CPU s, {max(cost.peak_mib for cost in costs):.0f} MiB, {size // records} bytes each")


def measure_searches(directory: Path) -> None:
    word = next(event_batch(0))["eventID"]
    field = "eventName:GetSecretValue"
    by_word = f"select count(*) from log where contains(lower(text), '{word}')"  # noqa: S608
    by_field = "select count(*) from log where try(text->>'eventName') = 'GetSecretValue'"
    in_stream = " and starts_with(id, 'cloud:')"
    rows = {
        "`verify`": (["verify"], ""),
        "Rare word": (["count", f'"{word}"'], by_word),
        "Field": (["count", field], by_field),
        "Rare word, one stream": (["count", f'"{word}"', "--stream=cloud"], by_word + in_stream),
        "Field, one stream": (["count", field, "--stream=cloud"], by_field + in_stream),
        "Everything by a field": (
            ["count", "--by=eventName"],
            "select try(text->>'eventName'), count(*) from log group by 1",
        ),
        "Evidence for one stream": (["list", "--stream=cloud", "--output=evidence"], ""),
    }
    duckdb.execute("SET enable_progress_bar = false")
    duckdb.read_parquet(f"{directory}/archive/log=*/*/*.parquet").create_view("log")
    print("| | Elapsed | CPU | Driver's share | Largest process | DuckDB, elapsed |\n|---|--:|--:|--:|--:|--:|")
    for title, ([name, *arguments], sql) in rows.items():
        cost = measure(name, str(directory / "archive"), f"--policy={directory}/policy", *arguments)
        in_duckdb = ""
        if sql:
            started_at = time.perf_counter()
            duckdb.execute(sql).fetchall()
            in_duckdb = f"{time.perf_counter() - started_at:.1f} s"
        times = f"{cost.elapsed_s:.0f} s | {cost.cpu_s:.0f} s | {cost.driver_s / cost.cpu_s:.1%}"
        print(f"| {title} | {times} | {cost.peak_mib:.0f} MiB | {in_duckdb} |", flush=True)


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks archive", description=__doc__.split("\n\n")[1])
    parser.add_argument(
        "--records", type=int, default=1_000_000, help="log size, at 1.3 KB each (default: %(default)s)"
    )
    parser.add_argument("--dir", type=Path, default=Path("/var/tmp"), help="data directory (default: %(default)s)")  # noqa: S108
    options = parser.parse_args(argv)
    with tempfile.TemporaryDirectory(dir=options.dir, prefix="replicad-archive-") as directory:
        write_archive(Path(directory), options.records)
        measure_searches(Path(directory))
    return 0
