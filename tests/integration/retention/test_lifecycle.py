"""Randomized tests that combine archiving, verification, retention, restore and auditing. See lifecycle/life.py."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.integration.retention.lifecycle.bugs import ERASURE_BUGS
from tests.support.programs import ROOT

pytest.importorskip("duckdb", reason="only in the environment for development")

pytestmark = pytest.mark.timeout(1800)  # a test runs up to 40 seeds, which take about 30 s each on a busy machine


def lives(*options: str) -> str:
    command = [sys.executable, "-m", "tests.integration.retention.lifecycle", *options]
    return subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False).stdout


@pytest.mark.slow
def test_invariants_hold_across_lifecycles() -> None:
    output = lives("--seeds=2")
    assert output.endswith("2 seeds passed\n"), output


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 200, 20))
def test_the_rules_hold_in_many_lives(first: int) -> None:
    output = lives(f"--seed={first}", "--seeds=20")
    assert output.endswith("20 seeds passed\n"), output


@pytest.mark.slow
@pytest.mark.parametrize("rule", "ABCDE")
def test_a_planted_bug_is_caught(rule: str) -> None:
    # With seed 0, bug A first loses one of replicad's own records, which rule B reports.
    assert f"rule {rule}: " in lives(f"--bug={rule}", "--seed=1", "--seeds=40")


@pytest.mark.slow
@pytest.mark.parametrize("name", ERASURE_BUGS)
def test_a_planted_erasure_bug_is_caught(name: str) -> None:
    bug = ERASURE_BUGS[name]
    assert f"rule {bug.rule}: " in lives(f"--bug={name}", f"--steps={bug.steps}", "--seed=1", "--seeds=5")
