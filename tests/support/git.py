"""Run git in a repository that a test has created."""

from __future__ import annotations

import subprocess
from pathlib import Path

_IDENTITY = ("-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "init.defaultBranch=main")


def git(repository: Path, *arguments: str) -> str:
    """Return the output of a git command."""
    process = subprocess.run(
        ["git", *_IDENTITY, "-C", str(repository), *arguments], check=True, capture_output=True, text=True, timeout=30
    )
    return process.stdout.strip()
