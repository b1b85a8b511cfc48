"""Test which records may use which part of the disk reserve."""

from __future__ import annotations

import shutil
from contextlib import nullcontext
from pathlib import Path

import pytest

from replicad.errors import DiskFullError
from replicad.storage.reserve import Reserve

ESSENTIAL = ["replicad:timestamp:1", "replicad:erasure:1", "replicad:retain:1"]


@pytest.mark.parametrize(
    ("left", "ids", "fits"),
    [
        (0.85, ["post"], True),
        (0.5, ESSENTIAL, True),
        (0.5, [*ESSENTIAL, "post"], False),
        (0.5, ["replicad:read:1"], False),
        (0.5, ["replicad:consumer:a"], False),
        (0.15, ESSENTIAL, False),
    ],
)
def test_records_use_a_bounded_part_of_the_reserve(tmp_path: Path, left: float, ids: list[str], fits: bool) -> None:
    reserve = Reserve(tmp_path, int(shutil.disk_usage(tmp_path).free / left), growth_bytes=lambda: 0)
    with nullcontext() if fits else pytest.raises(DiskFullError):
        reserve.check(ids)
    assert reserve.no_space
