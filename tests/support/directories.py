"""Directories in memory, for tests that do not need a real disk; files of another group."""

from __future__ import annotations

import os
import shutil
import stat
from pathlib import Path

import pytest

_MEMORY = "/dev/shm"  # noqa: S108 - each test makes a directory of its own in it
_ROOM_BYTES = 1 << 30
_OTHER_GROUP = 61001


def memory() -> str | None:
    """Return a directory in memory for ``tempfile``; None, for the default one, if there is none with enough space.

    Each new store writes and syncs 32 MiB, which takes most of a test's time on a disk.
    """
    try:
        return _MEMORY if shutil.disk_usage(_MEMORY).free >= _ROOM_BYTES else None
    except OSError:
        return None


def share_with_group(path: Path, mode: int) -> None:
    """Set the mode, and a group that this process is not in. Skip the test if the mode needs that and we may not."""
    if os.geteuid() == 0:
        os.chown(path, -1, _OTHER_GROUP)
    elif not mode & stat.S_IRWXO:
        pytest.skip("only root can give a file to another group")
    path.chmod(mode)
