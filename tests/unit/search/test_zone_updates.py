"""Test which splits survive an update of tzdata."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from replicad.search.index import splits
from replicad.text import zones
from tests.support.searching import SearchedLog

pytestmark = pytest.mark.extended


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    with closing(SearchedLog(tmp_path, splits.IndexLimits(split_records=128))) as log:
        yield log
    forget_zones()


def forget_zones() -> None:
    for function in (zones.parse_zone, zones._rules, zones._zone_names):
        function.cache_clear()


def index_half_splits(log: SearchedLog, *names: str, is_in_line: bool) -> None:
    for name in names:
        in_line = (f"Mar 14 09:30:00 {name} web-1 cron: tick".encode(), dict[str, str]())
        in_header = (b"Mar 14 09:30:00 web-1 cron: tick", {"event_timezone": name})
        log.add([in_line if is_in_line else in_header] * 64)
        log.build()


def surviving_splits(log: SearchedLog) -> list[int]:
    forget_zones()
    assert log.restart() == []
    return [split.offsets.start // 128 for split in log.index.splits]


@pytest.mark.parametrize("is_in_line", [False, True])
def test_only_a_change_to_its_zones_discards_a_split(
    log: SearchedLog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_in_line: bool
) -> None:
    names = ("-05:00", "UTC", "America/New_York", "Asia/Tokyo", "Asia/Tokyo", "UTC", "Asia/New", "UTC")
    index_half_splits(log, *names, is_in_line=is_in_line)
    update = shutil.copytree(zones._ZONE_DATA, tmp_path / "tzdata")
    monkeypatch.setattr(zones, "_ZONE_DATA", update)
    shutil.copy(update / "zoneinfo/UTC", update / "zoneinfo/Europe/Paris")
    assert surviving_splits(log) == [0, 1, 2, 3]

    shutil.copy(update / "zoneinfo/UTC", update / "zoneinfo/America/New_York")
    assert surviving_splits(log) == [0, 2, 3]

    (update / "zones").write_text((update / "zones").read_text() + "\nAsia/New\n")
    assert surviving_splits(log) == [0, 2]
