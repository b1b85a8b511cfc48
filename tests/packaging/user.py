"""Run documented commands as a new user would: from the files in dist/ or a fresh clone, without a compiler."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
DIST = ROOT / "dist"


def readme_command(beginning: str, *, page: str) -> str:
    """Return the command on a documentation page that starts with ``beginning``."""
    (line,) = re.findall(rf"^({re.escape(beginning)}.*?)(?:  +#.*)?$", (ROOT / page).read_text(), re.MULTILINE)
    return str(line)


def readme_block(words: str, *, page: str) -> str:
    """Return the code block on a documentation page that contains ``words``."""
    blocks = re.findall(r"^```\w+\n(.*?)^```$", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE)
    (block,) = (block for block in blocks if words in block)
    return str(block)


def clone_in(directory: Path) -> Path:
    """Return a new clone of the last commit, without tags."""
    subprocess.run(["git", "clone", "--quiet", "--no-tags", ROOT, directory / "clone"], check=True)
    return directory / "clone"


def start(command: str, directory: Path) -> subprocess.Popen[str]:
    """Start a shell command with the checkout hidden, using ``directory`` as both working directory and "~"."""
    command = command.replace("~/", f"{directory}/")
    hide = 'mount -t tmpfs tmpfs "$1" && exec sh -ec "$2"'
    env = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "VIRTUAL_ENV")}
    return subprocess.Popen(
        ["unshare", "--mount", "sh", "-ec", hide, "sh", str(ROOT), command],
        cwd=directory,
        env=env | {"CC": "false", "CXX": "false", "PIP_COMPILE": "false"},  # byte-compiling Ansible takes minutes
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def run(command: str, directory: Path) -> str:
    """Run a shell command like :func:`start`, and return its output. Raises AssertionError if it fails."""
    started = start(command, directory)
    said, _ = started.communicate()
    assert started.returncode == 0, said
    return said


def native_debs(directory: Path = ROOT / "build/deb") -> list[Path]:
    """Return the packages for this machine's architecture."""
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    return [*directory.glob("*_all.deb"), *directory.glob(f"*_{architecture}.deb")]
