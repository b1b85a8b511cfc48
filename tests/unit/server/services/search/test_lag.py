"""Tests for when the indexer speeds up to reduce its lag, and when that lag is reported as a problem."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterable
from pathlib import Path
from unittest.mock import Mock

import pytest

from replicad.config.tuning import Tuning
from replicad.core.health import is_warning
from replicad.log.erasure import NO_ORDERS
from replicad.search.index.splits import IndexLimits
from replicad.server.services.search.indexer import BUSY_SHARE, Indexer, hurried_share
from replicad.server.services.search.pacing import IndexLag, PacedThread
from tests.support.waiting import eventually_true

HURRIED_SHARE = hurried_share(1)
MILLION = 1_000_000
INDEXED_PER_S = 70_000  # with a whole core


def shares_and_lags(posts_by_second: Iterable[int]) -> tuple[list[float], list[int]]:
    """Return the indexer's part of a core and its lag in each second."""
    lag = IndexLag(Tuning())
    records = 0
    shares = []
    lags = []
    for second, posts in enumerate(posts_by_second):
        lag.observe(records, now=second, is_in_sync=True)
        assert lag.problem(node="n1", lacks_space=False) is None
        busy_share = HURRIED_SHARE if lag.must_hurry else BUSY_SHARE
        share = busy_share if posts else 1.0
        records = max(0, records + posts - int(share * INDEXED_PER_S))
        shares.append(share)
        lags.append(records)
    return shares, lags


def minutes_with_problem(lags_by_minute: Iterable[int], *, is_in_sync: bool = True) -> list[int]:
    lag = IndexLag(Tuning())
    minutes = []
    for minute, records in enumerate(lags_by_minute):
        lag.observe(records, now=60 * minute, is_in_sync=is_in_sync)
        if lag.problem(node="n1", lacks_space=False):
            minutes.append(minute)
    return minutes


def test_under_a_steady_load_the_lag_returns_to_its_target_and_stays_there() -> None:
    _, lags = shares_and_lags([22_000] * 3600)
    assert all(80_000 < records < 125_000 for records in lags[90:])


def test_each_burst_keeps_the_cpu() -> None:
    burst_and_pause = [45_000] * 25 + [0] * 20
    shares, _ = shares_and_lags(burst_and_pause * 3)
    assert HURRIED_SHARE not in shares


@pytest.mark.parametrize("growth", [0, 1000])
def test_a_high_lag_is_a_problem_after_ten_minutes_and_until_it_is_low(growth: int) -> None:
    high = [MILLION + growth * minute for minute in range(13)]
    assert minutes_with_problem([*high, 100_000, MILLION]) == [10, 11, 12]


def test_the_problem_ends_when_the_lag_falls() -> None:
    assert minutes_with_problem([2 * MILLION] * 12 + [MILLION] * 6) == [10, 11, 12, 13, 14]


@pytest.mark.parametrize("before", [[], [0], [0, MILLION]], ids=["at the start", "later", "file by file"])
def test_index_rebuild_is_not_a_problem(before: list[int]) -> None:
    assert minutes_with_problem([*before, *range(100 * MILLION, 0, -MILLION)]) == []


@pytest.mark.parametrize(("records_per_s", "must_hurry"), [(10_000, False), (1, True)])
def test_the_indexer_hurries_for_few_records_if_they_are_costly(records_per_s: int, must_hurry: bool) -> None:
    lag = IndexLag(Tuning())
    lag.note_indexed(10_000, used_s=1)
    for second in range(45):
        lag.note_indexed(records_per_s, used_s=1)
        lag.observe(50, now=second, is_in_sync=True)
    assert lag.must_hurry == must_hurry


@pytest.mark.parametrize(("new_records", "authors"), [(500, "web-1,web-3"), (5, None)], ids=["flood", "rebuild"])
def test_the_authors_of_a_flood_are_named(new_records: int, authors: str | None) -> None:
    lag = IndexLag(Tuning())
    for second in range(32):
        lag.note_indexed(2, used_s=1)
        lag.note_authors({"web-1" if second % 2 else "web-3": MILLION, "web-2": 100}, used_s=1)
        lag.observe(500, now=second, is_in_sync=True, new_records=new_records)
    problem = lag.problem(node="n1", lacks_space=False)
    assert (problem and problem.value("authors")) == authors


def test_growing_lag_is_not_a_problem_while_the_node_copies_the_log() -> None:
    assert minutes_with_problem(range(0, 100 * MILLION, MILLION), is_in_sync=False) == []


def test_nearly_full_disk_is_not_an_index_problem_while_searches_are_fast() -> None:
    lag = IndexLag(Tuning())
    lag.observe(1000, now=0, is_in_sync=True)
    assert lag.problem(node="n1", lacks_space=True) is None


def test_indexer_yields_to_posts_and_catch_up_but_not_to_searches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    at_full_load = Mock(monotonic=itertools.count().__next__, process_time=itertools.count().__next__)
    monkeypatch.setattr("replicad.server.services.search.pacing.time", at_full_load)
    runtime = Mock(batches_read=0)
    runtime.machine.log.stored_size = 0
    thread = PacedThread(runtime, Tuning(), Mock(), lambda: BUSY_SHARE)
    runtime.machine.log.stored_size += 1
    assert thread.is_node_busy()
    runtime.batches_read += 1
    assert thread.is_node_busy()
    assert not thread.is_node_busy()


def test_only_the_start_of_a_burst_has_the_cpu_to_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Mock(now=0)
    monkeypatch.setattr(
        "replicad.server.services.search.pacing.time", Mock(monotonic=lambda: clock.now, process_time=lambda: clock.now)
    )
    runtime = Mock(batches_read=0)
    runtime.machine.log.stored_size = 0
    thread = PacedThread(runtime, Tuning(), Mock(), lambda: BUSY_SHARE)
    waits = []
    for posts in [0, *[1] * 30, 0, 1]:
        clock.now += 1
        runtime.machine.log.stored_size += posts
        waits.append(thread.has_burst_just_begun())
    assert waits == [False, *[True] * 10, *[False] * 21, True]


async def test_an_indexer_that_waits_for_space_reports_it_until_it_goes_on(tmp_path: Path) -> None:
    live = Mock(tuning=Tuning(index_idle_s=0.001))
    live.config = Mock(node="n1", data_dir=tmp_path, limits=Mock(disk_reserve=1 << 60, scrub_rate=0))
    runtime = Mock(commit_on_disk=MILLION, batches_read=0, store=Mock(begin=0))
    runtime.machine.log.stored_size = MILLION
    index = Mock(
        records=1000, paths=list, orders=NO_ORDERS, suspects=set(), draft=tmp_path / "draft", limits=IndexLimits()
    )
    index.unverified = []
    index.gaps = Mock(return_value=[])
    indexer = Indexer(live, runtime, index, lambda: Mock(cpu_s=0), log=Mock())
    running = asyncio.create_task(indexer.run())

    await asyncio.to_thread(eventually_true, lambda: indexer.problem() is not None, what="it reports the problem")
    problem = indexer.problem()
    assert problem is not None
    assert "is 999000 records behind and has stopped because the disk is nearly full" in problem.text
    assert is_warning(problem.reason)
    index.gaps.assert_not_called()

    live.config.limits.disk_reserve = 0
    await asyncio.to_thread(eventually_true, lambda: indexer.problem() is None, what="the problem ends")
    running.cancel()
    await asyncio.wait([running])
