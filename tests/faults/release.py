"""Unpack the source of the previous release from the git history."""

from __future__ import annotations

import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]


def previous_release(directory: Path) -> str:
    """Unpack the previous release's package below ``directory``. Returns "" on success, else the reason."""
    found = subprocess.run(
        [ROOT / "packaging/previous-release.sh"], capture_output=True, text=True, timeout=120, check=False
    )
    if found.returncode != 0:
        return found.stderr.strip() or "this is no checkout of git's"
    directory.mkdir()
    packed = subprocess.run(
        ["git", "-C", ROOT, "archive", found.stdout.strip(), "replicad"], capture_output=True, timeout=60, check=True
    )
    subprocess.run(["tar", "-x", "-C", directory], input=packed.stdout, timeout=60, check=True)
    return ""
