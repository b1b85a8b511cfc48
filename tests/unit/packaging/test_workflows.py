"""Checks on the GitHub workflows that actionlint does not cover."""

import re
import subprocess
import tomllib
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[3]
WORKFLOWS = {file.stem: yaml.safe_load(file.read_text()) for file in ROOT.glob(".github/workflows/*.yml")}
JOBS = [job for workflow in WORKFLOWS.values() for job in workflow["jobs"].values()]
STEPS = [step for job in JOBS for step in job.get("steps", [])]
MAKEFILE = (ROOT / "Makefile").read_text()


def test_the_checks_use_the_oldest_and_the_newest_supported_python() -> None:
    oldest, newest = WORKFLOWS["check"]["jobs"]["check"]["strategy"]["matrix"]["python"]
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["requires-python"] == f">={oldest}"
    assert f"\nTEST_PYTHON ?= {newest}\n" in MAKEFILE
    assert f"Python {oldest} to {newest}" in (ROOT / "README.md").read_text()


def test_the_make_targets_exist() -> None:
    targets = {step["run"].split()[-1] for step in STEPS if step.get("run", "").startswith("make ")}
    assert {"check", "release"} <= targets <= set(re.findall(r"^([a-z-]+):", MAKEFILE, re.MULTILINE))


def test_actions_are_pinned_to_a_commit() -> None:
    actions = [step["uses"] for step in STEPS if "uses" in step]
    assert [action for action in actions if not re.search(r"@[0-9a-f]{40}$", action)] == []


def test_only_a_job_without_a_checkout_may_write() -> None:
    assert all(workflow["permissions"] == {"contents": "read"} for workflow in WORKFLOWS.values())
    steps = [step for job in JOBS if "permissions" in job for step in job["steps"]]
    assert steps
    assert not any("checkout" in step.get("uses", "") for step in steps)


def test_publishing_is_off_by_default_and_nothing_depends_on_it() -> None:
    jobs = WORKFLOWS["release"]["jobs"]
    publishers = {name for name, job in jobs.items() if "environment" in job}
    assert publishers == {"pypi", "images", "site"}
    for name in publishers:
        [variable] = re.findall(r"^vars\.(\w+) == 'true'", jobs[name]["if"])
        assert f"`{variable}`" in (ROOT / "docs/internals/releasing.md").read_text()
        assert not any(name in job.get("needs", ()) for job in jobs.values())


def test_the_weekly_workflow_runs_every_suite() -> None:
    suites = WORKFLOWS["weekly"]["jobs"]["suite"]["strategy"]["matrix"]["suite"]
    assert f"\nALL_SUITES := {' '.join(suites)}\n" in MAKEFILE


def test_suites_continue_after_a_failure_and_end_with_one_table() -> None:
    command = [str(ROOT / "scripts/run_suites.sh"), "no-such-suite", "help"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert re.findall(r"(?m)^ +\d+:\d\d  (\w+) +make (\S+)", result.stdout) == [
        ("FAILED", "no-such-suite"),
        ("ok", "help"),
    ]
    assert result.stdout.endswith(" FAILED\n")
