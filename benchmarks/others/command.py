"""``python -m benchmarks others``: compare replicad with other systems.

Run the same workloads on replicad and on each other system that is installed. The systems alternate within each round,
because results drift over time.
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

grpc_tuning.tune(os.environ)  # use the same gRPC settings for the etcd client as for ours

from benchmarks import wrk  # noqa: E402
from benchmarks.others import chart, summary  # noqa: E402
from benchmarks.others.etcd import Etcd  # noqa: E402
from benchmarks.others.postgresql import PostgreSql  # noqa: E402
from benchmarks.others.redis import Redis  # noqa: E402
from benchmarks.others.replicad import Replicad  # noqa: E402
from benchmarks.others.system import BenchmarkError, Results, Size, System  # noqa: E402
from benchmarks.search.command import compare_with_others  # noqa: E402
from replicad.cli.tables import columns_text  # noqa: E402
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
    """Format the medians by workload, system and client, with each rate relative to the workload's first row."""
    rows: list[tuple[str, ...]] = [("WORKLOAD", "SYSTEM", "CLIENT", "MSG/S", "P50 MS", "P99 MS", "RELATIVE")]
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
    """Run the comparison and print the full results and a summary. Raises BenchmarkError or OperatorError."""
    names = [system.name for system in systems]
    workloads = options.workload or WORKLOADS
    size = Size(options.seconds, options.events)
    results = measure(systems, workloads, size, rounds=options.rounds, directory=options.dir)
    print(table(results), flush=True)
    rows = [*summary.rate_rows(results), *summary.disk_rows(results, size.events)]
    if "W10" in workloads and PostgreSql.name in names:
        print(f"W10: loading {options.records} records", file=sys.stderr)
        timings, rates = compare_with_others(options.dir, options.records, opensearch=options.opensearch)
        names += [name for name in rates if name not in names]
        rows.append(summary.Row("W10: realistic events until searchable", summary.RATE, rates))
        rows += summary.search_rows(timings)
    markdown = summary.markdown(rows, names)
    print(markdown)
    if options.readme:
        text = f"{markdown}\n\n![{chart.TITLE}]({CHART.name})\n\n{_conditions_text(options)}"
        README.write_text(summary.with_generated_section(README.read_text(), text))
        CHART.write_text(chart.svg(rows))


def _conditions_text(options: argparse.Namespace) -> str:
    return (
        f"These results are from one run of replicad {__version__}, with the nodes and the client sharing "
        f"{os.cpu_count()} CPUs. Rates are medians of\n{options.rounds} rounds. Each round posts 100-byte messages for "
        f"{options.seconds:g} s, or {options.events:,} events in W9. W10 searches {options.records:,} events\n"
        "on one node."
    )


def main(argv: list[str]) -> int:
    """Return the exit code: 0, or 1 if a system could not be measured."""
    names = {system.name.split()[0].lower(): system for system in OTHERS}
    parser = argparse.ArgumentParser(prog="python -m benchmarks others", description=__doc__.split("\n\n")[1])
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help=f"systems to compare: {', '.join(names)} (default: all)")
    add("--rounds", type=int, default=3, help="number of rounds (default: %(default)s)")
    add("--seconds", type=float, default=10.0, help="duration of each timed workload (default: %(default)s)")
    add("--events", type=int, default=200_000, help="events to post in W9 (default: %(default)s)")
    add("--records", type=int, default=1_000_000, help="records to search in W10 (default: %(default)s)")
    add("--opensearch", type=Path, metavar="PREFIX", help="add OpenSearch from this conda environment to W10")
    add("--readme", action="store_true", help="update the table and chart in benchmarks/README.md")
    add("--workload", action="append", choices=WORKLOADS, help="run only this workload; can be repeated")
    add("--dir", type=Path, default=Path("/var/tmp"), help="data directory (default: %(default)s)")  # noqa: S108
    options = parser.parse_args(argv)
    if unknown := [name for name in options.names if name not in names]:
        parser.error(f"{unknown[0]!r} is not one of {', '.join(names)}")
    if not wrk.is_installed():
        print("skipping W8; run: apt install wrk", file=sys.stderr)
    systems: list[System] = [Replicad()]
    for system in (names[name] for name in options.names or names):
        if missing := system.missing():
            print(f"skipping {system.name}; run: apt install {missing}", file=sys.stderr)
        else:
            systems.append(system)
    is_complete = len(systems) > len(OTHERS) and wrk.is_installed() and options.opensearch and not options.workload
    if options.readme and not is_complete:
        parser.error("--readme requires all systems and workloads, so that unfavorable results are not omitted")
    try:
        _compare(systems, options)
    except (BenchmarkError, OperatorError) as exc:
        print(f"others: {exc}", file=sys.stderr)
        return 1
    return 0
