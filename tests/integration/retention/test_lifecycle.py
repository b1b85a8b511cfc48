"""Randomized tests that combine archiving, verification, retention, restore and auditing. See lifecycle/life.py."""

from __future__ import annotations

import pkgutil
import subprocess
import sys

import pytest

from tests.integration.retention.lifecycle.bugs import BUGS
from tests.support.programs import ROOT

pytest.importorskip("duckdb", reason="only in the environment for development")

pytestmark = pytest.mark.timeout(1800)  # a test runs up to 20 seeds, which take about 30 s each on a busy machine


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


def test_planted_bugs_patch_existing_names() -> None:
    """Catch a rename in CI, which skips the slow tests below."""
    for bug in BUGS.values():
        for target in bug.patches:
            assert pkgutil.resolve_name(f"replicad.{target}") is not None


@pytest.mark.slow
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_caught(name: str) -> None:
    assert f"rule {BUGS[name].rule}: " in lives(f"--bug={name}", "--seed=1", "--seeds=10")
