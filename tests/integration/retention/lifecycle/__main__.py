"""Run randomized lifecycle tests of retention, archiving, erasure and restore.

A seed reproduces the sequence of steps, but keys, salts and node timing differ between runs.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from replicad.net import grpc_tuning

grpc_tuning.tune(os.environ)  # before gRPC is imported

from tests.integration.retention.lifecycle.auditor import HOUR_S  # noqa: E402
from tests.integration.retention.lifecycle.bugs import BUGS  # noqa: E402
from tests.integration.retention.lifecycle.life import STEPS, Life  # noqa: E402
from tests.integration.retention.lifecycle.model import Violation  # noqa: E402
from tests.integration.retention.lifecycle.nodes import Machine  # noqa: E402


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.integration.retention.lifecycle", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="number of seeds to run")
    parser.add_argument("--length", type=int, default=8, help="number of random steps per seed")
    parser.add_argument("--steps", type=str.split, help="space-separated steps to run instead of random ones")
    parser.add_argument("--bug", choices=BUGS, help="inject a bug from bugs.py, and run the steps that reveal it")
    options = parser.parse_args()
    if options.bug:
        options.steps = options.steps or BUGS[options.bug].steps.split()
        for name, value in BUGS[options.bug].patches.items():
            pytest.MonkeyPatch().setattr(f"replicad.{name}", value)
    machine = Machine()
    interleavings = Counter[tuple[str, str]]()
    for seed in range(options.seed, options.seed + options.seeds):
        machine.passed_s += HOUR_S + -time.time() % (24 * HOUR_S)  # start at 01:00, because files roll over at midnight
        with TemporaryDirectory() as directory:
            life = Life(machine, Path(directory), seed)
            steps = life.rng.choices(list(STEPS), list(STEPS.values()), k=options.length)
            steps.append("conclude")
            if seed % 4 == 0:
                steps.append("rewrite_log")
            try:
                life.run(options.steps or steps)
            except Violation as violation:
                print(f"rule {violation}")
                return 1
            finally:
                print(f"seed {seed}: {' '.join(life.steps)}", flush=True)
        interleavings += life.interleavings
    for (event, stage), count in sorted(interleavings.items()):
        print(f"{event}, with an order {stage}: {count}")
    print(f"{options.seeds} seeds passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
