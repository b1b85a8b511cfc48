"""Mount a small tmpfs as a node's data directory so that tests can fill it. Requires root."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from replicad.dev import DevNode
from replicad.storage.draft import INDEX_NAME

DISK_BYTES = 16 << 20
INODES = 200
LEFT_BYTES = 1 << 20  # with less free space than this, the disk is effectively full for large payloads


@contextmanager
def small_disk(directory: Path, size_bytes: int = DISK_BYTES) -> Iterator[None]:
    """Mount a tmpfs of ``size_bytes`` at ``directory``, or skip the test if mounting fails."""
    directory.mkdir(mode=0o700)
    mount = [
        "mount",
        "-t",
        "tmpfs",
        "-o",
        f"size={size_bytes},nr_inodes={INODES},mode=700",
        "replicad-test",
        str(directory),
    ]
    process = subprocess.run(mount, capture_output=True, text=True, check=False)
    if process.returncode:
        pytest.skip(f"cannot mount a tmpfs: {process.stderr.strip()}")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(directory)], check=True)


def ballast(node: DevNode) -> Path:
    return node.data_dir / "ballast"


def fill(node: DevNode, *, left: int = LEFT_BYTES) -> None:
    """Fill the node's disk until only ``left`` bytes are free."""
    with ballast(node).open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, free_bytes(node) - left)


def fill_with_index(data_dir: Path) -> None:
    """Fill the disk with a file in the search index's directory."""
    split = data_dir / INDEX_NAME / "draft-split"
    split.mkdir(parents=True)
    with (split / "ballast").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(data_dir).free - 4096)


def free_bytes(node: DevNode) -> int:
    stats = os.statvfs(node.data_dir)
    return stats.f_bavail * stats.f_frsize


def make_room(node: DevNode) -> None:
    ballast(node).unlink()


@contextmanager
def no_inodes(node: DevNode) -> Iterator[None]:
    """Exhaust the inodes on the node's disk for the duration of the context."""
    files = [node.data_dir / f"empty-{number}" for number in range(INODES)]
    with suppress(OSError):
        for file in files:
            file.touch()
    yield
    for file in files:
        file.unlink(missing_ok=True)
