"""Measure W1 to W3 while the nodes delete dropped records: ``python -m benchmarks.sweep``. Needs faketime.

Three nodes keep one day. Each round posts a day's records and measures, moves the clocks until they are dropped, and
measures again.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import tempfile
from pathlib import Path

from benchmarks import workloads
from benchmarks.command import DEFAULT_DIR
from replicad.client import AsyncClient
from tests.support.clocks import Clocks, running_with_clocks
from tests.support.nodes import log_lines
from tests.support.waiting import eventually_true

PAYLOAD = bytes(100)


def client_of(clocks: Clocks) -> AsyncClient:
    addresses = [node.address for node in clocks.cluster.nodes]
    return AsyncClient(addresses, token=clocks.cluster.layout.token, timeout_s=workloads.PER_FRAME_S)


async def fill(clocks: Clocks, records: int) -> None:
    async with client_of(clocks) as client:
        await workloads.bulk(client, PAYLOAD, messages=records, warm_up=False)


async def rates(clocks: Clocks) -> list[float]:
    """Return the messages per second of W1, W2 and W3."""
    async with client_of(clocks) as client:
        post = workloads.library_post(client, PAYLOAD)
        return [
            (await workloads.one_at_a_time(post, seconds=2)).per_s,
            (await workloads.many_callers(post, seconds=2)).per_s,
            (await workloads.bulk(client, PAYLOAD, messages=100_000)).per_s,
        ]


async def ratios(clocks: Clocks, records: int) -> list[float]:
    """Return the rates during a sweep, as shares of those just before it."""
    await fill(clocks, records)
    before = await rates(clocks)
    begin = clocks.advance(0.1)
    clocks.advance(1.1)
    clocks.wait_for_begin(begin)

    def swept() -> list[bool]:
        return [f"below offset {begin} is free" in "".join(log_lines(node)) for node in clocks.cluster.nodes]

    during = await rates(clocks)
    if any(swept()):
        raise SystemExit("the sweep ended before the measurement; use more --records")
    eventually_true(lambda: all(swept()), what="the sweep")
    return [each / base for each, base in zip(during, before, strict=True)]


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition(":")[0])
    parser.add_argument("--records", type=int, default=500_000, help="dropped in each round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--dir", type=Path, default=DEFAULT_DIR, help="for the nodes' data (default: %(default)s)")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(dir=options.dir) as directory,
        running_with_clocks(Path(directory), {"retention": {"keep": "1d"}}) as clocks,
        asyncio.Runner() as runner,
    ):
        rounds = [runner.run(ratios(clocks, options.records)) for _ in range(options.rounds)]
    for name, each in zip(("W1", "W2", "W3"), zip(*rounds, strict=True), strict=True):
        print(f"{name}: {statistics.median(each):.2f} of the rate ({min(each):.2f} to {max(each):.2f})")


if __name__ == "__main__":
    main()
