"""``python -m benchmarks scale``: measure how the cost of routine operations grows with the log.

For each size, time posts, receipts, failover, a restart, retention and erasure on three local nodes, starting with a
warm and with a cold page cache. Requires faketime. Preparing 50 million small events takes over an hour, and measuring
them requires 30 GB of disk space.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from benchmarks.scale import dataset
from benchmarks.scale.operations import OPERATIONS, Operations
from replicad.net import event_loop

CACHES = ("warm", "cold")
SIZES = (500_000, 5_000_000, 50_000_000)


async def measure(
    parent: Path, *, events: str, sizes: Sequence[int], caches: Sequence[str], names: Sequence[str]
) -> None:
    print(f"{'RECORDS':>11}  CACHE  {'MEASUREMENT':46}{'VALUE':>10}")
    for size in sizes:
        print(f"preparing {size:,} {events} events in {parent}", file=sys.stderr)
        directory = dataset.prepare(parent, events, size=size)
        for cache in caches:
            with dataset.cloned(directory) as cluster:
                operations = Operations(cluster, events=events, size=size, cache=cache)
                for name in names:
                    async for measurement, value in OPERATIONS[name](operations):
                        print(f"{size:11,}  {cache:5}  {measurement:46}{value:10,.1f}", flush=True)
                    cluster.stop()


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks scale", description=__doc__.split("\n\n")[1])
    parser.add_argument("dir", type=Path, help="directory in which the prepared logs are kept for later runs")
    parser.add_argument("--records", type=int, nargs="+", default=SIZES, help="log sizes (default: %(default)s)")
    parser.add_argument(
        "--events",
        choices=dataset.EVENTS,
        default="small",
        help="small: 65 bytes, without word and field indexes; mixed: 1.3 KB, fully indexed; unbatched: like mixed, "
        "but stored as if posted one at a time (default: %(default)s)",
    )
    parser.add_argument("--cache", choices=CACHES, nargs="+", default=CACHES, help="page cache states (default: both)")
    parser.add_argument("--only", choices=OPERATIONS, nargs="+", default=OPERATIONS, help="operations (default: all)")
    options = parser.parse_args(argv)
    names = [name for name in OPERATIONS if name in options.only]
    event_loop.run(
        measure(options.dir, events=options.events, sizes=options.records, caches=options.cache, names=names)
    )
