"""``make faults``: inject faults into real nodes. See docs/understand/guarantees.md."""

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
        help="duration, at least one round; Ctrl-C ends the run early, with all checks (default: %(default)s)",
    )
    parser.add_argument("--seed", type=int, help="which faults, in which order; not how the machine runs them")
    parser.add_argument("--nodes", type=int, default=3, choices=(3, 5), help="default: %(default)s")
    parser.add_argument("--only", action="append", choices=FAULTS, metavar="FAULT", help="as named in the report")
    parser.add_argument("--retention", action="store_true", help="the nodes drop records after 30 s")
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
            number=os.getpid() % 250,  # the tests use the higher numbers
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
        except Exception as exc:  # the other rounds still have a result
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
