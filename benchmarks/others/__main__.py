"""``python -m benchmarks.others [NAME...] [--workload W]... [--rounds N]``: compare replicad with other systems.

The systems alternate in each round, because results change over time. Systems that are not installed are skipped.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from statistics import median

from replicad.net import grpc_tuning

grpc_tuning.tune(os.environ)  # etcd's client gets the same gRPC settings as ours

from benchmarks import wrk  # noqa: E402
from benchmarks.others.etcd import Etcd  # noqa: E402
from benchmarks.others.postgresql import PostgreSql  # noqa: E402
from benchmarks.others.redis import Redis  # noqa: E402
from benchmarks.others.replicad import Replicad  # noqa: E402
from benchmarks.others.system import BenchmarkError, Result, Size, System  # noqa: E402
from replicad.cli.output import columns_text  # noqa: E402
from replicad.errors import OperatorError  # noqa: E402

WORKLOADS = ("W1", "W2", "W8/1", "W8/64", "W9")
OTHERS: tuple[System, ...] = (Etcd(), PostgreSql(), Redis())

#: By workload, system and client: one result for each round.
Results = dict[tuple[str, str, str], list[Result]]


def measure(
    systems: Sequence[System], workloads: Sequence[str], size: Size, *, rounds: int, directory: Path
) -> Results:
    """Measure the systems alternately. Raises BenchmarkError or OperatorError."""
    results: Results = {}
    for number in range(rounds):
        for system in systems:
            data = tempfile.TemporaryDirectory(dir=directory, prefix="replicad-others-")
            with data, system.running(Path(data.name)) as measures:
                for (workload, client), call in measures.items():
                    if workload in workloads:
                        print(f"round {number + 1} of {rounds}: {workload}, {system.name}, {client}", file=sys.stderr)
                        results.setdefault((workload, system.name, client), []).append(call(size))
    return results


def table(results: Results) -> str:
    """Return a row for each workload, system and client: medians over the rounds, and the rate to the first row's."""
    rows: list[tuple[str, ...]] = [("WORKLOAD", "SYSTEM", "CLIENT", "MSG/S", "P50 MS", "P99 MS", "TO THE FIRST")]
    first: dict[str, float] = {}
    for key in sorted(results, key=lambda key: WORKLOADS.index(key[0])):
        found = results[key]
        rate = median(each.msg_per_s for each in found)
        latencies = _median_text([each.p50_ms for each in found]), _median_text([each.p99_ms for each in found])
        rows.append((*key, f"{rate:.0f}", *latencies, f"{rate / first.setdefault(key[0], rate):.2f}"))
    return columns_text(rows)


def _median_text(values: Sequence[float | None]) -> str:
    known = [each for each in values if each is not None]
    return f"{median(known):.2f}" if known else "-"


def main(argv: Sequence[str] | None = None) -> int:
    """Return the exit code: 0, or 1 if a system could not be measured."""
    names = {system.name.split()[0].lower(): system for system in OTHERS}
    parser = argparse.ArgumentParser(prog="python -m benchmarks.others", description=__doc__.split("\n\n")[1])
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(names)}; default: all")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--seconds", type=float, default=5.0, help="of each workload; default: 5")
    parser.add_argument("--events", type=int, default=200_000, help="of W9; default: 200000")
    parser.add_argument("--workload", action="append", choices=WORKLOADS, help="may be repeated; default: all")
    parser.add_argument("--dir", type=Path, default=Path("/var/tmp"), help="on the disk to measure; default: /var/tmp")  # noqa: S108
    options = parser.parse_args(argv)
    if unknown := [name for name in options.names if name not in names]:
        parser.error(f"{unknown[0]!r} is not one of {', '.join(names)}")
    if not wrk.is_installed():
        print("W8 is skipped; run: apt install wrk", file=sys.stderr)
    systems: list[System] = [Replicad()]
    for system in (names[name] for name in options.names or names):
        if missing := system.missing():
            print(f"{system.name} is skipped; run: apt install {missing}", file=sys.stderr)
        else:
            systems.append(system)
    try:
        size = Size(options.seconds, options.events)
        results = measure(systems, options.workload or WORKLOADS, size, rounds=options.rounds, directory=options.dir)
    except (BenchmarkError, OperatorError) as exc:
        print(f"benchmarks.others: {exc}", file=sys.stderr)
        return 1
    print(table(results), end="")
    return 0


if __name__ == "__main__":
    sys.exit(main())
