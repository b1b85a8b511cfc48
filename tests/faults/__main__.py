"""Inject faults into a cluster of real nodes and check its guarantees (``make faults``).

Each round (campaign.py) starts a cluster (cluster.py), runs clients against it (workload.py) and injects faults
(nemesis.py, rollbacks.py, lasting.py, degraded.py). It then checks the nodes' logs against the responses that the
clients received (history.py). Requires root. See docs/internals/guarantees.md.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from functools import partial
from pathlib import Path

from tests.faults.campaign import FAULTS, Campaign, Result
from tests.faults.history import Violation
from tests.faults.lasting import impossible
from tests.faults.release import previous_release
from tests.faults.report import lines

say = partial(print, flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.faults", description=__doc__.splitlines()[0])
    parser.add_argument(
        "--seconds",
        type=float,
        default=300,
        help="run time (at least one round); Ctrl-C stops early but still runs all checks (default: %(default)s)",
    )
    parser.add_argument("--seed", type=int, help="random seed; determines the faults and their order, but not timing")
    parser.add_argument("--nodes", type=int, default=3, choices=(3, 5), help="cluster size (default: %(default)s)")
    parser.add_argument(
        "--only",
        action="append",
        choices=FAULTS,
        metavar="FAULT",
        help="inject only this fault, as named in the report (repeatable)",
    )
    parser.add_argument("--retention", action="store_true", help="enable retention, with a period of 30 s")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("network namespaces and disks need root")
    seed = random.SystemRandom().randrange(1 << 31) if options.seed is None else options.seed
    left_out = sorted(impossible())
    say(f"seed {seed}" + (f"; this machine can't do: {', '.join(left_out)}" if left_out else ""))
    directory = Path(tempfile.mkdtemp(prefix="replicad-faults-"))
    if why := previous_release(directory / "previous"):
        say(f"without a rolling upgrade: {why}")
    interrupted, began = threading.Event(), time.monotonic()
    signal.signal(signal.SIGINT, lambda *_: interrupted.set())
    results: list[Result] = []
    failures = []
    while not interrupted.is_set() and (not results or time.monotonic() - began < options.seconds):
        cluster = directory / f"seed-{seed}"
        say(f"round {len(results) + 1}: {cluster}")
        campaign = Campaign(
            cluster,
            seed=seed,
            nodes=options.nodes,
            number=os.getpid() % 250,  # higher network numbers are reserved for the tests
            say=say,
            interrupted=lambda: (
                interrupted.is_set() or (len(results) > 1 and time.monotonic() > began + options.seconds)
            ),
            kinds=options.only or FAULTS,
            previous=None if why or seed % 2 else directory / "previous",
            retention=options.retention,
        )
        results.append(campaign.result)
        try:
            campaign.run()
        except Exception as exc:  # keep going, so that the other rounds are still reported
            reason = str(exc) if isinstance(exc, Violation) else traceback.format_exc()
            failures.append(f"BROKEN with seed {seed}: {reason}\nlogs: {cluster}/*/log")
            say(failures[-1])
        else:
            say(f"round {len(results)} passed: {len(campaign.result.history.safe)} acknowledged, none lost")
            shutil.rmtree(cluster)
        seed += 1
    say(f"\n{options.nodes} nodes, {len(results)} rounds, {time.monotonic() - began:.0f} s\n")
    say(*lines(results), "", *(failures or ["All checks passed."]), sep="\n")
    if not failures:
        shutil.rmtree(directory)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
