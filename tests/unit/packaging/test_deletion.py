"""Test that the Makefile and the scripts delete only what they created."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.packaging import labctl

ROOT = Path(__file__).parents[3]
VARIABLES = ("VENV", "ANSIBLE_VENV", "RELEASE_VENV", "DOCS_VENV")


def touch(directory: Path, *names: str) -> None:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).touch()


def run(directory: Path, *command: str, **variables: str) -> subprocess.CompletedProcess[str]:
    env = {"PATH": os.environ["PATH"], "PYTHON": sys.executable, "PIP_NO_INDEX": "1"} | variables
    return subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, check=False)


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """The Makefile and its scripts, in a project without requirements."""
    directory = tmp_path / "project"
    shutil.copytree(ROOT / "scripts", directory / "scripts")
    shutil.copy(ROOT / "Makefile", directory)
    touch(directory, "pyproject.toml", "replicad/__init__.py", "tests/a", "benchmarks/a")
    touch(directory / "requirements", "dev.txt", "ansible.txt", "release.txt", "docs.txt")
    return directory


@pytest.fixture
def foreign(tmp_path: Path) -> Path:
    """Another project's environment."""
    touch(tmp_path / "foreign", "pyvenv.cfg", ".ready", "thesis")
    return tmp_path / "foreign"


def test_exported_variables_are_ignored(project: Path, foreign: Path) -> None:
    result = run(project, "make", "--dry-run", "test", "clean", **dict.fromkeys(VARIABLES, str(foreign)))
    assert result.returncode == 0
    assert str(foreign) not in result.stdout


@pytest.mark.parametrize("variable", VARIABLES)
def test_foreign_environment_is_neither_replaced_nor_cleaned(project: Path, foreign: Path, variable: str) -> None:
    for target, exit_code in ((f"{foreign}/.ready", 2), ("clean", 0)):
        result = run(project, "make", "--always-make", f"{variable}={foreign}", target)
        assert result.returncode == exit_code
        assert "did not create it" in result.stderr
        assert {path.name for path in foreign.iterdir()} == {"pyvenv.cfg", ".ready", "thesis"}


@pytest.mark.timeout(180)
def test_environment_of_make_run_is_extended_in_place(project: Path) -> None:
    pytest.importorskip("ensurepip", reason="the bundled runtime has no pip, so it cannot create an environment")
    venv = project / ".venv"
    assert run(project, "scripts/make_venv.sh", ".venv", "pip").returncode == 0
    touch(venv, ".ready-to-run", "in-use")
    (venv / ".created-by-replicad").unlink()  # as in release 0.7
    assert run(project, "make", ".venv/.ready").returncode == 0
    assert (venv / "in-use").exists()
    assert run(project, "make", "clean").returncode == 0
    assert not venv.exists()


def test_apt_repository_does_not_replace_another_one(foreign: Path) -> None:
    touch(foreign, "pool/other.deb")
    result = run(ROOT, "packaging/build-apt-repository.sh", str(foreign), str(foreign / "pool"))
    assert "is not a replicad repository" in result.stderr
    assert (foreign / "pool/other.deb").exists()


def test_only_a_lab_is_destroyed(foreign: Path) -> None:
    with pytest.raises(SystemExit, match="is not a lab"):
        labctl.destroy(foreign)
    assert (foreign / "thesis").exists()
