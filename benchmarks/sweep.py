"""``python -m benchmarks sweep``: measure W1 to W3 while retention deletes records.

Run three nodes with a one-day retention period. Each round posts a day's records, measures throughput, advances the
clocks until the records expire, and measures again while they are deleted. Requires faketime.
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
    """Return the throughput of W1, W2 and W3 in messages per second."""
    async with client_of(clocks) as client:
        post = workloads.library_post(client, PAYLOAD)
        return [
            (await workloads.one_at_a_time(post, seconds=2)).per_s,
            (await workloads.many_callers(post, seconds=2)).per_s,
            (await workloads.bulk(client, PAYLOAD, messages=100_000)).per_s,
        ]


async def ratios(clocks: Clocks, records: int) -> list[float]:
    """Return each workload's throughput during a sweep, relative to its throughput just before."""
    await fill(clocks, records)
    before = await rates(clocks)
    begin = clocks.advance(0.1)
    clocks.advance(1.1)
    clocks.wait_for_start_offset(begin)

    def swept() -> list[bool]:
        return [f"below offset {begin} is free" in "".join(log_lines(node)) for node in clocks.cluster.nodes]

    during = await rates(clocks)
    if any(swept()):
        raise SystemExit("the sweep finished before the measurement did; increase --records")
    eventually_true(lambda: all(swept()), what="the sweep")
    return [each / base for each, base in zip(during, before, strict=True)]


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks sweep", description=__doc__.split("\n\n")[1])
    parser.add_argument("--records", type=int, default=500_000, help="records per round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds (default: %(default)s)")
    parser.add_argument("--dir", type=Path, default=DEFAULT_DIR, help="data directory (default: %(default)s)")
    options = parser.parse_args(argv)
    with (
        tempfile.TemporaryDirectory(dir=options.dir) as directory,
        running_with_clocks(Path(directory), {"retention": {"keep": "1d"}}) as clocks,
        asyncio.Runner() as runner,
    ):
        rounds = [runner.run(ratios(clocks, options.records)) for _ in range(options.rounds)]
    for name, each in zip(("W1", "W2", "W3"), zip(*rounds, strict=True), strict=True):
        print(f"{name}: {statistics.median(each):.2f} x baseline ({min(each):.2f} to {max(each):.2f})")
