"""Tests for packaging/check-release.sh, using a small git repository."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.git import git

SCRIPT = Path(__file__).parents[3] / "packaging/check-release.sh"


def commit_release(repository: Path, *, python: str = "1.2.0", debian: str = "1.2.0-1", changelog: str = "") -> None:
    """Commit and tag v1.2.0, with these versions in the files."""
    files = {
        "replicad/__init__.py": f'"""Text."""\n\n__version__ = "{python}"\n',
        "packaging/debian/changelog": f"replicad ({debian}) unstable; urgency=medium\n\nreplicad (0.1.0) unstable;\n",
        "CHANGELOG.md": f"# Changelog\n\n{changelog or '## [1.2.0] - 2027-01-31'}\n\n## [0.1.0] - 2026-11-24\n",
    }
    for name, text in files.items():
        (repository / name).parent.mkdir(exist_ok=True, parents=True)
        (repository / name).write_text(text)
    git(repository, "add", "--all")
    git(repository, "commit", "--quiet", "--message", "Release")
    git(repository, "tag", "v1.2.0")


def check(repository: Path) -> subprocess.CompletedProcess[str]:
    script = repository / "packaging" / SCRIPT.name
    return subprocess.run([script], capture_output=True, text=True, timeout=30, check=False)


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    (tmp_path / "packaging").mkdir()
    shutil.copy(SCRIPT, tmp_path / "packaging")
    git(tmp_path, "init", "--quiet")
    return tmp_path


def test_a_tagged_commit_with_one_version_is_a_release(repository: Path) -> None:
    commit_release(repository)
    done = check(repository)
    assert (done.returncode, done.stdout, done.stderr) == (0, "1.2.0\n", "")


def test_all_errors_are_reported_together(repository: Path) -> None:
    commit_release(repository, python="1.2.1", changelog="## [1.2.0] - Unreleased")
    (repository / "new").touch()
    done = check(repository)
    assert done.returncode == 1
    version, heading, changes, tag = done.stderr.splitlines()
    assert "packaging/debian/changelog begins with version 1.2.0-1, but replicad/__init__.py has 1.2.1" in version
    assert 'CHANGELOG.md begins with "## [1.2.0] - Unreleased"' in heading
    assert "uncommitted changes" in changes
    assert "no tag v1.2.1" in tag


def test_a_later_commit_is_not_the_release(repository: Path) -> None:
    commit_release(repository)
    git(repository, "commit", "--quiet", "--allow-empty", "--message", "More")
    assert "the last commit has no tag v1.2.0" in check(repository).stderr


def test_a_later_package_revision_needs_its_own_tag(repository: Path) -> None:
    commit_release(repository, debian="1.2.0-2")
    assert "no tag v1.2.0-2" in check(repository).stderr
    git(repository, "tag", "v1.2.0-2")
    assert check(repository).stdout == "1.2.0-2\n"
