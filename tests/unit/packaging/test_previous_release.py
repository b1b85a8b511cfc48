"""Tests for packaging/previous-release.sh, using small git repositories."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.support.git import git

ROOT = Path(__file__).parents[3]
SCRIPT = "packaging/previous-release.sh"
LOG = "packaging/debian/changelog"


def previous(repository: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["bash", repository / SCRIPT], capture_output=True, text=True, timeout=30, check=False)


def start_release(repository: Path, previous_commit: str) -> None:
    script = re.sub("(?m)^commit=.*", f"commit={previous_commit}", (ROOT / SCRIPT).read_text())
    (repository / SCRIPT).write_text(script)
    git(repository, "add", "--all")
    git(repository, "commit", "--quiet", "--message", "Start a release")


def releases_in(changelog: str) -> list[str]:
    """Return the versions in a Debian changelog, newest first. Package revisions are not releases."""
    return list(dict.fromkeys(re.findall(r"(?m)^replicad \(([^-)]+)", changelog)))


@pytest.fixture
def history(tmp_path: Path) -> Path:
    repository = tmp_path / "history"
    (repository / "packaging").mkdir(parents=True)
    git(tmp_path, "init", "--quiet", str(repository))
    git(repository, "commit", "--quiet", "--allow-empty", "--message", "The previous release")
    start_release(repository, git(repository, "rev-parse", "HEAD"))
    return repository


def test_the_commit_is_the_release_before_this_one() -> None:
    [commit] = re.findall("(?m)^commit=(.*)", (ROOT / SCRIPT).read_text())
    shown = subprocess.run(["git", "-C", ROOT, "show", f"{commit}:{LOG}"], capture_output=True, text=True, check=False)
    if shown.returncode:
        pytest.skip("the previous release is not in the git history")
    assert releases_in(shown.stdout)[0] == releases_in((ROOT / LOG).read_text())[1], f"update {SCRIPT}"


def test_shallow_clone_fetches_missing_commits(history: Path, tmp_path: Path) -> None:
    for depth in "1", "2":
        clone = tmp_path / f"clone-{depth}"
        git(tmp_path, "clone", "--quiet", "--depth", depth, f"file://{history}", str(clone))
        assert previous(clone).stdout == f"{git(history, 'rev-parse', 'HEAD^')}\n"


def test_a_shallow_clone_without_a_remote_asks_for_the_history(history: Path, tmp_path: Path) -> None:
    clone = tmp_path / "clone"
    git(tmp_path, "clone", "--quiet", "--depth", "1", f"file://{history}", str(clone))
    git(clone, "remote", "set-url", "origin", f"file://{tmp_path}/gone")
    refused = previous(clone)
    assert refused.returncode != 0
    assert "git fetch --unshallow" in refused.stderr
    git(clone, "remote", "remove", "origin")
    assert "git fetch --unshallow" in previous(clone).stderr


def test_a_history_without_the_commit_has_no_previous_release(history: Path) -> None:
    start_release(history, "1" * 40)
    refused = previous(history)
    assert (refused.returncode, refused.stdout) == (1, "")
    assert "is not in this history" in refused.stderr


@pytest.mark.parametrize("target", ["test-release", "gate-speed", "gate-faults", "gate-packages", "gate-molecule"])
def test_the_release_gate_requires_the_previous_release(history: Path, target: str) -> None:
    start_release(history, "1" * 40)
    (history / SCRIPT).chmod(0o755)
    command = ["make", "--file", str(ROOT / "Makefile"), "--directory", str(history), target]
    refused = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    assert refused.returncode != 0
    assert "is not in this history" in refused.stderr
