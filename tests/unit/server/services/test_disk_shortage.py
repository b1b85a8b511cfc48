"""Tests for the low disk warning."""

import os

import pytest

from replicad.config.limits import Limits
from replicad.server.services.disk import shortage_of

MIB = 1 << 20


@pytest.mark.parametrize(
    ("free_mib", "reusable_mib", "inodes", "free_inodes", "is_low"),
    [(164, 0, 100, 10, False), (163, 0, 100, 10, True), (1, 500, 0, 0, False), (900, 0, 100, 9, True)],
)
def test_shortage(free_mib: int, reusable_mib: int, inodes: int, free_inodes: int, is_low: bool) -> None:
    usage = os.statvfs_result((MIB, MIB, 1000, free_mib, free_mib, inodes, free_inodes, free_inodes, 0, 255))
    assert bool(shortage_of(usage, Limits(), reusable_bytes=reusable_mib * MIB)) == is_low
