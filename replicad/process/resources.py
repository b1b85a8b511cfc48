"""Determine how much memory and CPU time this process may use. See cgroups(7)."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path


def memory_limit_bytes(root: Path = Path("/")) -> int:
    """Return the host's memory or the lowest limit of this process's cgroup and its ancestors, whichever is less."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for group in _cgroups("memory", root):
        for name in ("memory.max", "memory.high", "memory.limit_in_bytes"):
            with suppress(OSError, ValueError):  # without a limit, the file is missing or contains "max"
                limits.append(int((group / name).read_bytes()))
    return min(limits)


def rss_bytes() -> int:
    """Return this process's resident set size in bytes.

    Return 0 if /proc/self/statm cannot be read, for example because the process has run out of file descriptors.
    """
    try:
        with open("/proc/self/statm", "rb", buffering=0) as file:  # noqa: PTH123 - a Path is slow, and this is frequent
            resident_pages = file.read().split()[1]
    except OSError:
        return 0
    return int(resident_pages) * os.sysconf("SC_PAGE_SIZE")


def cpu_limit(root: Path = Path("/")) -> float:
    """Return the number of CPUs that this process may run on, or the lowest quota of its cgroups if that is less."""
    limits: list[float] = [len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1]
    for group in _cgroups("cpu", root):
        for names in (["cpu.max"], ["cpu.cfs_quota_us", "cpu.cfs_period_us"]):
            with suppress(OSError, ValueError):  # without a limit, the quota is "max" in v2 and -1 in v1
                quota_us, period_us = (int(word) for name in names for word in (group / name).read_bytes().split())
                if quota_us > 0:
                    limits.append(quota_us / period_us)
    return min(limits)


def _cgroups(controller: str, root: Path) -> list[Path]:
    """Return the directories of this process's cgroup and its ancestors, in both v1 and v2."""
    try:
        lines = (root / "proc/self/cgroup").read_bytes().splitlines()
    except OSError:
        return []
    directories = []
    for line in lines:
        _, controllers, path = os.fsdecode(line).split(":", 2)
        if not controllers or controller in controllers.split(","):  # the field is empty in v2
            mount_point = root / "sys/fs/cgroup" / (controller if controllers else "")
            group = Path(path.lstrip("/"))
            # A container may see its own cgroup at the mount point, which is included as the last ancestor.
            directories += [mount_point / ancestor for ancestor in (group, *group.parents)]
    return directories
