"""Tests for finding the memory limit in cgroup v1 and v2."""

from pathlib import Path

import pytest

from replicad.process.memory import memory_limit_bytes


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
    contents = {"proc/self/cgroup": membership} | {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in contents.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert memory_limit_bytes(tmp_path) == 5000


def test_host_memory_applies_without_cgroups(tmp_path: Path) -> None:
    total_kib = int(Path("/proc/meminfo").read_text().split()[1])
    assert memory_limit_bytes(tmp_path) == 1024 * total_kib
