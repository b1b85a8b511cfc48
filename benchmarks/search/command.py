"""``python -m benchmarks search``: workload W10.

Measure twelve queries and the cost of indexing on realistic events, optionally alongside another version of replicad,
OpenSearch and PostgreSQL. Each system runs as a single node, because a search is served by one node.
"""

from __future__ import annotations

import argparse
import fcntl
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import replicad.client  # noqa: F401 - must be imported before gRPC, whose fork handlers would crash psql
from benchmarks.command import DEFAULT_DIR
from benchmarks.compare import ROOT, CompareError, checkout
from benchmarks.others.replicad import Replicad
from benchmarks.others.system import BenchmarkError
from benchmarks.rig import signals_interrupt
from benchmarks.search import indexing_speed, large_log, post_latency, report, timing
from benchmarks.search.dataset import ALL_STREAMS, FIRST_STREAM, Dataset
from benchmarks.search.engine import Engine, prepare, progress
from benchmarks.search.node import Node, source_version
from benchmarks.search.opensearch import OpenSearch
from benchmarks.search.postgresql import JsonbTable
from benchmarks.search.queries import history_queries, queries
from replicad.errors import ReplicadError


def compare_with_others(
    parent: Path, events: int, *, opensearch: Path | None
) -> tuple[dict[str, timing.Timing], dict[str, float]]:
    """Return the query timings, and each system's events per second until searchable, for the summary table.

    Raises:
        BenchmarkError: An answer is wrong.
    """
    with _open_dataset(parent, keep=False, size=events, streams=1) as dataset:
        node = Node(Replicad.name, source=ROOT, directory=dataset.directory / "replicad")
        engines: list[Engine] = [node, JsonbTable(dataset.directory / "postgresql")]
        if opensearch:
            engines.append(OpenSearch(prefix=opensearch, directory=dataset.directory / "opensearch"))
        timings, resources = timing.measure(engines, dataset)
    print(report.resource_table(resources, events))
    for name, result in timings.items():
        if result.mismatches:
            raise BenchmarkError(f"wrong result for {name}: {result.mismatches}")
    return timings, {name: events / used.indexing.searchable_s for name, used in resources.items()}


@contextmanager
def _open_dataset(parent: Path, *, keep: bool, size: int, streams: int) -> Iterator[Dataset]:
    with ExitStack() as stack:
        if not keep:
            parent = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent, prefix="replicad-search-")))
            parent.chmod(0o755)  # the other systems may run as different users
        dataset = Dataset(parent, size=size, streams=streams)
        dataset.directory.mkdir(parents=True, exist_ok=True)
        lock = stack.enter_context((dataset.directory / "lock").open("w"))
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            progress(f"waiting for another run to release {dataset.directory}")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield dataset


def _run(options: argparse.Namespace) -> int:
    with ExitStack() as stack:
        parent = options.keep or options.dir
        dataset = stack.enter_context(
            _open_dataset(parent, keep=bool(options.keep), size=options.events, streams=options.streams)
        )
        nodes = [Node(Replicad.name, source=ROOT, directory=dataset.directory / "replicad", limited_to=options.limited)]
        if options.baseline:
            source = stack.enter_context(checkout(options.baseline))
            directory = dataset.directory / f"baseline-{source_version(source)}"
            nodes.append(Node("baseline", source=source, directory=directory, limited_to=options.limited))
        peers: list[Engine] = []
        if options.opensearch:
            peers.append(OpenSearch(prefix=options.opensearch, directory=dataset.directory / "opensearch"))
        if options.postgresql:
            peers.append(JsonbTable(dataset.directory / "postgresql"))

        if options.indexing_speed:
            indexing_speed.compare(nodes, dataset, runs=options.runs)
            return 0
        if options.memory:
            return max(_measure_cold(node, dataset, options) for node in nodes)
        prepare(nodes[0], dataset, reindex=options.reindex)
        print(f"Events: {dataset.size:,}. Streams: {dataset.streams:,}. Token: {options.limited or 'unrestricted'}.\n")
        if options.post_latency:
            results = post_latency.measure(nodes, dataset, seconds=options.seconds)
            print(report.latency_table(results, [node.name for node in nodes]))
            return 0
        return _compare_queries(nodes, peers, dataset, options)


def _measure_cold(node: Node, dataset: Dataset, options: argparse.Namespace) -> int:
    timings = large_log.measure(node, dataset, memory_mib=options.memory, names=options.query, runs=options.runs)
    print(
        node.name,
        report.query_table(timings, ["cold", "warm", large_log.READ_COLUMN], ratios=False),
        sep="\n\n",
        end="\n\n",
    )
    return 1 if any(result.mismatches for result in timings.values()) else 0


def _compare_queries(
    nodes: Sequence[Node], peers: Sequence[Engine], dataset: Dataset, options: argparse.Namespace
) -> int:
    engines = [*nodes, *peers]
    streams = options.limited or ALL_STREAMS
    timings, resources = timing.measure(engines, dataset, names=options.query, runs=options.runs, streams=streams)
    print(report.query_table(timings, list(resources)), report.resource_table(resources, dataset.size), sep="\n\n")
    for engine in engines:
        if resources[engine.name].indexing.version != engine.version:
            print(f"\nThe indexing CPU time and memory for {engine.name} were measured before its code last changed.")
    is_wrong = any(node.name in result.mismatches for node in nodes for result in timings.values())
    return 1 if is_wrong else 0


def _parse(argv: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks search", description=__doc__.split("\n\n")[1])
    add = parser.add_argument
    add("--events", type=int, default=1_000_000, metavar="N", help="number of events (default: %(default)s)")
    add("--streams", type=int, default=1, metavar="N", help="number of streams (default: %(default)s)")
    add(
        "--limited",
        nargs="?",
        const=FIRST_STREAM,
        choices=(FIRST_STREAM, ALL_STREAMS),
        help="query with a token that is limited to these streams (without a value: %(const)s)",
    )
    add("--runs", type=int, default=timing.RUNS, metavar="N", help="timed runs per query (default: %(default)s)")
    add(
        "--query",
        action="append",
        default=[],
        choices=[*queries(rare_id=""), *history_queries(rare_id="")],
        metavar="NAME",
        help="run only this query; can be repeated (%(choices)s)",
    )
    add("--dir", type=Path, default=DEFAULT_DIR, help="directory for temporary data (default: %(default)s)")
    add("--keep", type=Path, metavar="DIR", help="store the data in this directory and reuse it in later runs")
    add("--reindex", action="store_true", help="with --keep, rebuild this checkout's index and measure the cost again")
    add("--baseline", metavar="SRC", help="compare with another checkout or git revision")
    add("--opensearch", type=Path, metavar="PREFIX", help="compare with OpenSearch from this conda environment")
    add("--postgresql", action="store_true", help="compare with PostgreSQL")
    add("--post-latency", action="store_true", help="instead of queries, measure posts during scans and index rebuilds")
    add("--indexing-speed", action="store_true", help="instead of queries, measure rebuilds and sustained indexing")
    add("--memory", type=int, metavar="MIB", help="limit the node's memory, and measure cold and warm; requires root")
    add("--seconds", type=float, default=12.0, help="duration of a --post-latency sample (default: %(default)s)")
    options = parser.parse_args(argv)
    if min(options.events, options.streams, options.runs, options.seconds) <= 0:
        parser.error("--events, --streams, --runs and --seconds must be positive")
    if (options.opensearch or options.postgresql) and (options.limited or options.post_latency):
        parser.error("--limited and --post-latency apply only to replicad; omit --opensearch and --postgresql")
    if options.memory and (options.opensearch or options.postgresql or options.limited):
        parser.error("--memory measures only replicad, with an unrestricted token")
    return options


def main(argv: list[str]) -> int:
    """Return the exit code, which is 1 if a system failed or replicad returned a wrong result."""
    try:
        with signals_interrupt():
            return _run(_parse(argv))
    except (BenchmarkError, CompareError, ReplicadError) as exc:
        print(f"search: {exc}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
