"""Test that the cost of a search follows its range of arrival times, rather than the size of the log."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.errors import OffsetExpired
from replicad.log.base import RetentionRecord
from replicad.log.streams import Streams
from replicad.query.filters import Filter
from replicad.search.engine.execution import SearchLimits
from replicad.server.services.retention.expiry import base_for
from replicad.text.json_text import time_text
from replicad.v1 import log_pb2 as pb
from replicad.wire.pages import PAGE_BYTES
from replicad.wire.public import ReadRequest
from tests.support.searching import SearchedLog, examined_offsets

PERIOD = Filter(since_ms=20, until_ms=21)
MATCHES = list(range(1000, 1010))


def add(log: SearchedLog, count: int, *, time_ms: int) -> None:
    ids = [f"hosts:{len(log.records) + number}" for number in range(count)]
    log.add([(b"line", {})] * count, time_ms=time_ms, ids=ids)


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    with closing(SearchedLog(tmp_path, limits=SearchLimits(limited_offsets=64))) as log:
        for count, time_ms in [(1000, 10), (10, 20), (1000, 30)]:
            add(log, count, time_ms=time_ms)
        yield log


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize("streams", [[], ["hosts"]])
def test_a_short_period_takes_one_request_and_one_block(log: SearchedLog, step: int, streams: list[str]) -> None:
    log.principal = Principal("anna", frozenset({Role.READER}), streams=Streams.of(streams))
    with examined_offsets() as examined:
        [page] = log.responses(pb.ListResponse, ReadRequest(0, "committed", 100, 0, PERIOD), range(2010)[::step])
    assert [record.offset for record in page.records] == MATCHES[::step]
    assert set(examined) == set(range(960, 1024))


def test_a_scan_ignores_the_time_index(log: SearchedLog) -> None:
    with examined_offsets() as examined:
        assert log.search(PERIOD, scan=True) == MATCHES
    assert len(set(examined)) == len(log.records)


def test_periods_agree_with_a_scan_when_the_clock_was_set_back(log: SearchedLog) -> None:
    random = Random(1)
    for _ in range(40):
        add(log, random.randint(1, 60), time_ms=1000 * random.randrange(20))
    shapes = ["@time:>={} @time:<{}", "@time:<{} OR @time:>={}", "@time:>={} NOT @time:>={}"]
    for _ in range(60):
        times = [f'"{time_text(1000 * second)}"' for second in sorted(random.sample(range(1, 22), 2))]
        match = Filter.of(query=random.choice(shapes).format(*times), stream=random.choice([None, "hosts"]))
        offsets = range(*sorted(random.sample(range(1900, len(log.records)), 2)))[:: random.choice([1, -1])]
        assert log.search(match, offsets) == log.search(match, offsets, scan=True), (match, offsets)


def test_an_oversized_first_match_arrives_on_the_next_page(log: SearchedLog) -> None:
    add(log, 38, time_ms=30)
    log.add([(bytes(PAGE_BYTES), {})], time_ms=40)
    pages = log.pages(pb.ListResponse, ReadRequest(0, "committed", 100, 0, Filter(since_ms=40)), None)
    assert [(len(page.records), next_offset) for page, next_offset in pages] == [(0, 2048), (1, 2049)]


def test_corrupt_batch_times_do_not_hide_records(log: SearchedLog) -> None:
    with closing(sqlite3.connect(log.data_dir / "log.db")) as connection, connection:
        connection.execute("UPDATE batches SET time_ms = 5")
    assert log.search(PERIOD) == MATCHES


def test_an_expired_start_is_reported_even_outside_the_period(log: SearchedLog) -> None:
    log.store.drop(base_for(log.store, RetentionRecord(1000, 1, 0, b"")))
    with pytest.raises(OffsetExpired):
        log.search(Filter(since_ms=99))
