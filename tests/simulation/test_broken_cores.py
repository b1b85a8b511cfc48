"""Test that the simulator detects each bug in broken.py within its stated number of seeds."""

from __future__ import annotations

import pytest

from tests.simulation.broken import BREAKAGES, Breakage
from tests.simulation.campaign import run_here
from tests.simulation.run import Scenario, simulate


@pytest.mark.parametrize("broken", BREAKAGES.values(), ids=lambda broken: broken.name)
def test_a_broken_core_is_caught(broken: Breakage) -> None:
    with broken.applied():
        tally = run_here(broken.scenarios())
    assert tally.failure is not None, f"{broken.name} was not noticed in {tally.seeds} seeds"
    print(tally.failure.report.splitlines()[-2])
    if tally.failure.scenario.seed != broken.seed:
        print(f"caught by seed {tally.failure.scenario.seed} after {tally.taken_s:.0f} s: write it in broken.py")


def test_the_core_is_restored_after_a_planted_bug() -> None:
    for broken in BREAKAGES.values():
        with broken.applied():
            pass
    assert simulate(Scenario(1)).ok
