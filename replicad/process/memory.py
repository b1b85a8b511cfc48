"""Determine how much memory this process may use. See cgroups(7)."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

# The mount point and limit files, by controller. The controller field is empty in cgroup v2.
_HIERARCHIES = {
    "": ("sys/fs/cgroup", ("memory.max", "memory.high")),
    "memory": ("sys/fs/cgroup/memory", ("memory.limit_in_bytes",)),
}


def memory_limit_bytes(root: Path = Path("/")) -> int:
    """Return the host's memory or the lowest limit of this process's cgroup and its ancestors, whichever is less."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for file in _limit_files(root):
        with suppress(OSError, ValueError):  # without a limit, the file is missing or contains "max"
            limits.append(int(file.read_bytes()))
    return min(limits)


def _limit_files(root: Path) -> list[Path]:
    try:
        lines = (root / "proc/self/cgroup").read_bytes().splitlines()
    except OSError:
        return []
    files = []
    for line in lines:
        _, controller, path = os.fsdecode(line).split(":", 2)
        if controller in _HIERARCHIES:
            mount_point, names = _HIERARCHIES[controller]
            group = Path(path.lstrip("/"))
            # A container may see its own cgroup at the mount point, which is included as the last ancestor.
            for ancestor in (group, *group.parents):
                files += [root / mount_point / ancestor / name for name in names]
    return files
