"""Run the deterministic cluster simulator on many seeds until an invariant fails, or replay a single seed."""

from __future__ import annotations

import argparse
import itertools
import random
import sys
from contextlib import nullcontext

from tests.simulation.broken import BREAKAGES
from tests.simulation.campaign import run_here, run_spread
from tests.simulation.profile import ANY_DRILL, FAULT_MIXES, MIXED
from tests.simulation.run import ALL_DRILLS, Scenario


def main() -> int:
    """Return 0 if all seeds pass. Otherwise print the transcript of the first failure and return 1."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--seed", type=int, help="replay a single seed")
    what.add_argument("--seeds", type=int, metavar="N", help="run N seeds, starting at --first")
    what.add_argument("--seconds", type=float, metavar="S", help="run for S seconds, starting at --first (default: 60)")
    parser.add_argument("--first", type=int, metavar="SEED", help="first seed to run (default: random)")
    parser.add_argument("--nodes", type=int, choices=range(1, 8), metavar="1..7", help="cluster size for all seeds")
    parser.add_argument(
        "--fault-mix",
        choices=[MIXED, *FAULT_MIXES, ANY_DRILL, *ALL_DRILLS],
        default=MIXED,
        help="set of faults or scripted drill to run (default: mixed)",
    )
    parser.add_argument("--retention", action="store_true", help="enable retention")
    parser.add_argument(
        "--no-rollbacks", dest="rollbacks", action="store_false", help="disable random disk rollbacks and seeding"
    )
    parser.add_argument("--jobs", type=int, help="number of processes (default: one per CPU)")
    parser.add_argument(
        "--broken",
        choices=sorted(BREAKAGES),
        metavar="NAME",
        help="inject a bug from broken.py; runs in a single process",
    )
    options = parser.parse_args()
    first = options.first if options.first is not None else random.SystemRandom().randrange(10**9)
    if options.seed is not None:
        first, count = options.seed, 1
    else:
        count = options.seeds
    numbers = itertools.count(first) if count is None else range(first, first + count)
    scenarios = (
        Scenario(number, options.nodes, options.fault_mix, options.retention, options.rollbacks) for number in numbers
    )
    stop_after_s = float("inf") if count is not None else options.seconds or 60.0
    print(f"seeds from {first} on", flush=True)
    here = options.seed is not None or options.broken
    with BREAKAGES[options.broken].applied() if options.broken else nullcontext():
        if here:
            tally = run_here(scenarios, stop_after_s=stop_after_s)
        else:
            tally = run_spread(scenarios, stop_after_s=stop_after_s, jobs=options.jobs)
    if tally.failure is not None:
        print(tally.failure.report)
    print(tally)
    return 1 if tally.failure is not None else 0


if __name__ == "__main__":
    sys.exit(main())
