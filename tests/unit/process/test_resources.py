"""Tests for finding the memory and CPU limits in cgroup v1 and v2."""

import os
from pathlib import Path

import pytest

from replicad.process.resources import cpu_limit, memory_limit_bytes


def write_cgroups(root: Path, membership: str, files: dict[str, str]) -> None:
    contents = {"proc/self/cgroup": membership} | {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in contents.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")


@pytest.mark.parametrize(
    ("membership", "files", "quota"),
    [
        ("0::/a/b", {"a/b/cpu.max": "max 100000", "a/cpu.max": "50000 100000"}, 0.5),
        ("5:cpu,cpuacct:/docker/abc", {"cpu/cpu.cfs_quota_us": "250", "cpu/cpu.cfs_period_us": "1000"}, 0.25),
        ("5:cpu:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "1000"}, None),
        ("0::/", {"cpu.max": "9000000 1000"}, None),
    ],
)
def test_cpu_limit(tmp_path: Path, membership: str, files: dict[str, str], quota: float | None) -> None:
    write_cgroups(tmp_path, membership, files)
    assert cpu_limit(tmp_path) == (quota or len(os.sched_getaffinity(0)))


@pytest.mark.parametrize(
    ("membership", "files"),
    [
        ("0::/system.slice/a.service", {"system.slice/a.service/memory.max": "5000", "system.slice/memory.max": "max"}),
        ("0::/pods/a:b", {"pods/a:b/memory.max": "9000", "pods/memory.high": "5000"}),
        ("0::/", {"memory.max": "5000"}),
        ("5:cpu:/\n4:memory:/docker/abc\n0::/", {"memory/memory.limit_in_bytes": "5000"}),
    ],
)
def test_lowest_limit_applies(tmp_path: Path, membership: str, files: dict[str, str]) -> None:
    write_cgroups(tmp_path, membership, files)
    assert memory_limit_bytes(tmp_path) == 5000


def test_host_memory_applies_without_cgroups(tmp_path: Path) -> None:
    total_kib = int(Path("/proc/meminfo").read_text().split()[1])
    assert memory_limit_bytes(tmp_path) == 1024 * total_kib
