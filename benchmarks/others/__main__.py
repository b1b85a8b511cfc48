"""``python -m benchmarks.others [NAME...] [--workload W]... [--readme]``: compare replicad with other systems.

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

from replicad import __version__
from replicad.net import grpc_tuning

grpc_tuning.tune(os.environ)  # etcd's client gets the same gRPC settings as ours

from benchmarks import search, wrk  # noqa: E402
from benchmarks.others import chart, summary  # noqa: E402
from benchmarks.others.etcd import Etcd  # noqa: E402
from benchmarks.others.postgresql import PostgreSql  # noqa: E402
from benchmarks.others.redis import Redis  # noqa: E402
from benchmarks.others.replicad import Replicad  # noqa: E402
from benchmarks.others.system import BenchmarkError, Results, Size, System  # noqa: E402
from replicad.cli.output import columns_text  # noqa: E402
from replicad.errors import OperatorError  # noqa: E402

WORKLOADS = ("W1", "W2", "W8/1", "W8/64", "W9", "W9/indexed", "W10")
OTHERS: tuple[System, ...] = (Etcd(), PostgreSql(), Redis())
README = Path(__file__).resolve().parents[1] / "README.md"
CHART = README.with_name("comparison.svg")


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


def _compare(systems: Sequence[System], options: argparse.Namespace) -> None:
    """Measure, and print all results and then their summary. Raises BenchmarkError or OperatorError."""
    names = [system.name for system in systems]
    workloads = options.workload or WORKLOADS
    size = Size(options.seconds, options.events)
    results = measure(systems, workloads, size, rounds=options.rounds, directory=options.dir)
    print(table(results), flush=True)
    rows = [*summary.rate_rows(results), *summary.disk_rows(results, size.events)]
    if "W10" in workloads and PostgreSql.name in names:
        print(f"W10: loading {options.records} records", file=sys.stderr)
        timings, _ = search.measure(options.dir, options.records)
        rows += summary.search_rows(timings)
    markdown = summary.markdown(rows, names)
    print(markdown)
    if options.readme:
        text = f"{markdown}\n\n![{chart.TITLE}]({CHART.name})\n\n{_conditions_text(options)}"
        README.write_text(summary.with_written_part(README.read_text(), text))
        CHART.write_text(chart.svg(rows))


def _conditions_text(options: argparse.Namespace) -> str:
    return (
        f"All figures are from one run of replicad {__version__}, on {os.cpu_count()} processors that the nodes share "
        f"with the client. Rates are medians of\n{options.rounds} rounds: of {options.seconds:g} s with messages of "
        f"100 bytes, or of {options.events:,} events in W9. W10 searches {options.records:,} events on one node."
    )


def main(argv: Sequence[str] | None = None) -> int:
    """Return the exit code: 0, or 1 if a system could not be measured."""
    names = {system.name.split()[0].lower(): system for system in OTHERS}
    parser = argparse.ArgumentParser(prog="python -m benchmarks.others", description=__doc__.split("\n\n")[1])
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(names)}; default: all")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--seconds", type=float, default=5.0, help="of each workload; default: 5")
    parser.add_argument("--events", type=int, default=200_000, help="of W9; default: 200000")
    parser.add_argument("--records", type=int, default=1_000_000, help="of W10; default: 1000000")
    parser.add_argument("--readme", action="store_true", help="write the table and the chart of benchmarks/README.md")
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
    is_complete = len(systems) > len(OTHERS) and wrk.is_installed() and not options.workload
    if options.readme and not is_complete:
        parser.error("--readme needs all systems and all workloads, so that no loss is left out")
    try:
        _compare(systems, options)
    except (BenchmarkError, OperatorError) as exc:
        print(f"benchmarks.others: {exc}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
