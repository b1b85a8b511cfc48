"""Measure how much longer a post takes with its receipt: ``python -m benchmarks.receipts``.

Starts three nodes with TLS on this machine. Each caller posts one message at a time, and then gets its receipt.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
from pathlib import Path
from time import perf_counter

from benchmarks.command import DEFAULT_DIR
from benchmarks.rig import Rig, own_rig

#: By name: the number of callers, and the pause after each receipt.
PATTERNS = {"now and then": (1, 0.15), "without pause": (1, 0.0), "64 callers": (64, 0.0)}


async def measure(rig: Rig, *, callers: int, pause_s: float, seconds: float) -> tuple[list[float], list[float]]:
    """Return the seconds that each post has taken, and those of each verified receipt after it."""
    posts_s, receipts_s = list[float](), list[float]()
    async with rig.client() as client:
        policy, until = await client.policy(), perf_counter() + seconds

        async def call() -> None:
            while (began := perf_counter()) < until:
                posted = await client.post(bytes(100))
                posts_s.append((acknowledged := perf_counter()) - began)
                await client.receipt(posted.id, policy=policy)
                receipts_s.append(perf_counter() - acknowledged)
                await asyncio.sleep(pause_s)

        await asyncio.gather(*(call() for _ in range(callers)))
    return posts_s, receipts_s


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition(":")[0])
    parser.add_argument("--seconds", type=float, default=5.0, help="for each pattern (default: %(default)s)")
    parser.add_argument("--dir", type=Path, default=DEFAULT_DIR, help="for the nodes' data (default: %(default)s)")
    options = parser.parse_args()
    with own_rig(options.dir, tls=True) as rig:
        for name, (callers, pause_s) in PATTERNS.items():
            posts_s, receipts_s = asyncio.run(measure(rig, callers=callers, pause_s=pause_s, seconds=options.seconds))
            print(
                f"{name:14} {len(receipts_s) / options.seconds:4.0f} a second  "
                f"post {statistics.median(posts_s):.3f} s  "
                f"receipt: median {statistics.median(receipts_s):.3f} s, longest {max(receipts_s):.3f} s"
            )


if __name__ == "__main__":
    main()
