"""Test that a search does not trust a split whose files have changed since they were hashed."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from replicad.query.filters import Filter
from replicad.search.index.splits import IndexLimits, check_unmodified
from tests.support.searching import SearchedLog

RECORDS = 64


def truncate(path: Path) -> None:
    status = path.stat()
    content = path.read_bytes()
    os.truncate(path, content.index(b"\n", len(content) // 2) + 1)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def overwrite(path: Path) -> None:
    path.write_bytes(path.read_bytes().replace(b"zorro", b"zebra"))


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    with closing(SearchedLog(tmp_path, IndexLimits(min_records=1, split_records=RECORDS))) as log:
        log.add([(b"n%dzorro" % number, {}) for number in range(RECORDS)])
        log.build()
        yield log


def count(log: SearchedLog) -> int:
    return log.counts(Filter(query="*orro*")).total


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("damage", [truncate, overwrite, Path.unlink])
def test_a_damaged_split_is_scanned_and_then_rebuilt(
    log: SearchedLog, damage: Callable[[Path], None], restarts: bool
) -> None:
    [split] = log.index.splits
    assert count(log) == RECORDS
    damage(next(Path(split.path).glob("*.words")))
    if restarts:  # a node adopts its splits without hashing them
        log.index.splits = ()
        log.index.check(Path(split.path), commit_size=RECORDS, only_manifest=True)

    assert count(log) == RECORDS
    assert log.index.suspects == {split}
    assert log.index.check(Path(split.path), commit_size=RECORDS)
    assert not log.index.splits


def test_a_touched_split_is_hashed_and_used_again(log: SearchedLog) -> None:
    [split] = log.index.splits
    for file in Path(split.path).iterdir():
        file.touch()
    assert count(log) == RECORDS
    assert log.index.suspects == {split}

    assert not log.index.check(Path(split.path), commit_size=RECORDS)
    assert log.index.splits == (split,)
    check_unmodified(split)
