"""File system helpers: RAM-backed temporary directories, and files owned by another group."""

from __future__ import annotations

import os
import shutil
import stat
from pathlib import Path

import pytest

_MEMORY = "/dev/shm"  # noqa: S108 - each test creates a private subdirectory
_MIN_FREE_BYTES = 1 << 30
_OTHER_GROUP = 61001


def memory() -> str | None:
    """Return a RAM-backed directory for ``tempfile``, or None (the default location) if there is not enough space.

    Each new store writes and syncs 32 MiB, which would dominate a test's run time on a real disk.
    """
    try:
        return _MEMORY if shutil.disk_usage(_MEMORY).free >= _MIN_FREE_BYTES else None
    except OSError:
        return None


def share_with_group(path: Path, mode: int) -> None:
    """Set the file's mode and assign it to a group that this process does not belong to.

    Only root can change the group. For other users, the test is skipped unless ``mode`` grants world access.
    """
    if os.geteuid() == 0:
        os.chown(path, -1, _OTHER_GROUP)
    elif not mode & stat.S_IRWXO:
        pytest.skip("changing a file's group requires root")
    path.chmod(mode)
