"""``python -m benchmarks receipts``: measure the latency that a receipt adds to a post.

Start a local three-node cluster with TLS. Each caller repeatedly posts a message and fetches its receipt.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
from pathlib import Path
from time import perf_counter

from benchmarks.command import DEFAULT_DIR
from benchmarks.rig import Rig, own_rig

#: Load patterns by name: the number of callers, and the pause in seconds after each receipt.
PATTERNS = {"occasional": (1, 0.15), "continuous": (1, 0.0), "64 callers": (64, 0.0)}


async def measure(rig: Rig, *, callers: int, pause_s: float, seconds: float) -> tuple[list[float], list[float]]:
    """Return the post latencies and the additional time to fetch and verify each receipt, in seconds."""
    posts_s, receipts_s = list[float](), list[float]()
    async with rig.client() as client:
        policy, until = await client.policy(), perf_counter() + seconds

        async def call() -> None:
            while (started_at := perf_counter()) < until:
                posted = await client.post(bytes(100))
                posts_s.append((acknowledged := perf_counter()) - started_at)
                await client.receipt(posted.id, policy=policy)
                receipts_s.append(perf_counter() - acknowledged)
                await asyncio.sleep(pause_s)

        await asyncio.gather(*(call() for _ in range(callers)))
    return posts_s, receipts_s


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks receipts", description=__doc__.split("\n\n")[1])
    parser.add_argument("--seconds", type=float, default=5.0, help="duration per load pattern (default: %(default)s)")
    parser.add_argument("--dir", type=Path, default=DEFAULT_DIR, help="data directory (default: %(default)s)")
    options = parser.parse_args(argv)
    with own_rig(options.dir, tls=True) as rig:
        for name, (callers, pause_s) in PATTERNS.items():
            posts_s, receipts_s = asyncio.run(measure(rig, callers=callers, pause_s=pause_s, seconds=options.seconds))
            print(
                f"{name:14} {len(receipts_s) / options.seconds:4.0f} per second  "
                f"post {statistics.median(posts_s):.3f} s  "
                f"receipt: median {statistics.median(receipts_s):.3f} s, longest {max(receipts_s):.3f} s"
            )
