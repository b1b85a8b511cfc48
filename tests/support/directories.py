"""Directories in memory, for tests that do not need a real disk."""

from __future__ import annotations

import shutil

_MEMORY = "/dev/shm"  # noqa: S108 - each test makes a directory of its own in it
_ROOM_BYTES = 1 << 30


def memory() -> str | None:
    """Return a directory in memory for ``tempfile``; None, for the default one, if there is none with enough space.

    Each new store writes and syncs 32 MiB, which takes most of a test's time on a disk.
    """
    try:
        return _MEMORY if shutil.disk_usage(_MEMORY).free >= _ROOM_BYTES else None
    except OSError:
        return None
