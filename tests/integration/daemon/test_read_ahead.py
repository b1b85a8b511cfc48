"""The command in replicad-read-ahead.service, on a loop device. The unit itself does not run in containers."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

UNIT = Path(__file__).parents[3] / "packaging/systemd/replicad-read-ahead.service"


def output_of(*command: str | Path) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[str]:
    """A device that is mounted at ``tmp_path / "mounted"``."""
    image = tmp_path / "image"
    mounted = tmp_path / "mounted"
    mounted.mkdir()
    try:
        output_of("mkfs.ext4", image, "8M")
        output_of("mount", "-o", "loop", image, mounted)
    except (OSError, subprocess.CalledProcessError) as exc:
        pytest.skip(f"cannot mount a loop device: {exc}")
    device = output_of("findmnt", "-no", "SOURCE", mounted)
    sectors = output_of("blockdev", "--getra", device)
    yield device
    output_of("blockdev", "--setra", sectors, device)
    output_of("umount", mounted)


@pytest.mark.parametrize("name", ["replicad@a", "not yet created"])
@pytest.mark.parametrize(("before_kib", "after_kib"), [(4096, 128), (16, 16)])
def test_read_ahead_is_only_ever_lowered(disk: str, tmp_path: Path, name: str, before_kib: int, after_kib: int) -> None:
    unit = UNIT.read_text().replace("\\\n", " ").replace("$$", "$")
    [script] = re.findall(r"^ExecStart=/bin/sh -ec '(.*)'$", unit, re.MULTILINE)
    [max_kib] = re.findall(r"MAX_KIB=(\d+)", unit)
    (tmp_path / "mounted" / name).mkdir()
    output_of("blockdev", "--setra", str(2 * before_kib), disk)
    env = os.environ | {"MAX_KIB": max_kib, "DATA_DIRS": f"{tmp_path}/mounted/replicad*"}
    subprocess.run(["sh", "-ec", script], env=env, check=True)
    assert output_of("blockdev", "--getra", disk) == str(2 * after_kib)
