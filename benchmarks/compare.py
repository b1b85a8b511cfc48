"""``python -m benchmarks compare OLD [NEW]``: compare the performance of two checkouts or packages.

This checkout's benchmark runs on each one alternately, because results drift with the machine's load. For each metric,
the report shows both medians, and the median, lowest and highest new-to-old ratio.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from benchmarks.runtime import Runtime, runtime_of

ROOT = Path(__file__).resolve().parent.parent
DEFAULT_ROUNDS = 5  # by chance, all five rounds agree in 1 of 16 comparisons

#: The JSON output fields to compare, mapped to whether a higher value is better.
METRICS = {"msg_per_s": True, "p50_ms": False, "p99_ms": False, "rss_mib": False}

#: Identifies a result: workload, size in bytes, metric.
Key = tuple[str, int, str]
Figures = Mapping[Key, float]


class CompareError(Exception):
    """The checkouts cannot be compared."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """One metric for both checkouts, with the median, lowest and highest new-to-old ratio across rounds."""

    key: Key
    old: float
    new: float
    ratio: float
    lowest: float
    highest: float

    @property
    def verdict(self) -> str:
        """``better`` or ``worse`` if all rounds agree, else ``-``."""
        if self.lowest <= 1 <= self.highest:
            return "-"
        return "better" if (self.lowest > 1) == METRICS[self.key[2]] else "worse"


def figures(lines: str) -> dict[Key, float]:
    """Parse the benchmark's JSON output. The memory figure is the highest among the nodes."""
    found: dict[Key, float] = {}
    for line in lines.splitlines():
        row = json.loads(line)
        for metric in METRICS:
            value = max(row[metric].values(), default=None) if metric == "rss_mib" else row[metric]
            if value:
                found[row["workload"], row["size"], metric] = float(value)
    return found


def compare(rounds: Sequence[tuple[Figures, Figures]]) -> list[Comparison]:
    """Compare the metrics that are present in every round. Each round is an (old, new) pair."""
    common = [key for key in rounds[0][0] if all(key in side for pair in rounds for side in pair)]
    made = []
    for key in common:
        ratios = [new[key] / old[key] for old, new in rounds]
        made.append(
            Comparison(
                key,
                median(old[key] for old, _ in rounds),
                median(new[key] for _, new in rounds),
                median(ratios),
                min(ratios),
                max(ratios),
            )
        )
    return made


@contextmanager
def checkout(what: str) -> Iterator[Path]:
    """Yield ``what`` if it is a checkout directory, or otherwise a temporary git worktree at that revision."""
    directory = Path(what)
    if (directory / "replicad").is_dir():
        yield directory.resolve()
        return
    with tempfile.TemporaryDirectory(prefix="replicad-compare-") as parent:
        tree = Path(parent) / "tree"
        git = ["git", "-C", str(ROOT), "worktree"]
        try:
            added = subprocess.run([*git, "add", "--quiet", "--detach", str(tree), what], check=False).returncode == 0
        except FileNotFoundError:  # git is not installed
            added = False
        if not added:
            raise CompareError(f"{what} is neither a checkout directory nor a git revision")
        try:
            yield tree
        finally:
            subprocess.run([*git, "remove", "--force", str(tree)], check=False)


def bench(runtime: Runtime, options: Sequence[str]) -> dict[Key, float]:
    """Run the default benchmark. Raises CompareError."""
    ran = runtime.run(["--output", "json", *options], stdout=subprocess.PIPE)
    if ran.returncode:
        raise CompareError(f"the benchmark failed with exit code {ran.returncode}")
    return figures(ran.stdout)


def report(comparisons: Sequence[Comparison]) -> str:
    lines = [f"{'WORKLOAD':12} {'SIZE':>6}  {'FIGURE':9} {'OLD':>12} {'NEW':>12}  {'RATIO':>6}  LOWEST-HIGHEST"]
    for each in comparisons:
        workload, size, metric = each.key
        lines.append(
            f"{workload:12} {size:>6}  {metric:9} {each.old:>12,.2f} {each.new:>12,.2f}  {each.ratio:>6.3f}  "
            f"{each.lowest:.3f}-{each.highest:.3f}  {each.verdict}"
        )
    return "\n".join(lines)


def run(runtimes: Sequence[Runtime], *, rounds: int, options: Sequence[str]) -> list[Comparison]:
    """Benchmark the two checkouts alternately, ``rounds`` times each. Raises CompareError."""
    pairs = []
    for number in range(rounds):
        print(f"round {number + 1} of {rounds} ...", file=sys.stderr, flush=True)
        if number % 2 == 0:
            old, new = bench(runtimes[0], options), bench(runtimes[1], options)
        else:
            new, old = bench(runtimes[1], options), bench(runtimes[0], options)
        pairs.append((old, new))
    return compare(pairs)


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks compare",
        description="Compare the speed and memory use of two checkouts.",
        epilog="Options after -- are passed to `python -m benchmarks`, for example: -- --workload W3 --size 100",
    )
    parser.add_argument(
        "old", metavar="OLD", help="baseline git revision, checkout directory or replicad-runtime package"
    )
    parser.add_argument("new", metavar="NEW", nargs="?", default=str(ROOT), help="likewise (default: this checkout)")
    parser.add_argument("--rounds", type=int, default=DEFAULT_ROUNDS, help="number of rounds (default: %(default)s)")
    cut = argv.index("--") if "--" in argv else len(argv)
    options = parser.parse_args(argv[:cut])
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    try:
        with ExitStack() as stack:
            runtimes = []
            for what in (options.old, options.new):
                source = Path(what) if what.endswith(".deb") else stack.enter_context(checkout(what))
                runtimes.append(stack.enter_context(runtime_of(source)))
            print(report(run(runtimes, rounds=options.rounds, options=argv[cut + 1 :])))
    except CompareError as error:
        print(f"compare: {error}", file=sys.stderr)
        return 1
    return 0
