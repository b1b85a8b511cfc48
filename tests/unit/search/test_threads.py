"""Searches that use several threads, and the caches that a search process keeps between them."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from replicad.query.caches import call_for
from replicad.query.filters import Filter
from replicad.query.regexes import compile_regex
from replicad.search.engine import execution
from replicad.search.engine.execution import SearchLimits
from replicad.search.index.splits import IndexLimits, Split, check_unmodified
from replicad.search.process.pool import ProcessPool
from tests.support.searching import SearchedLog
from tests.support.waiting import PATIENCE_S

EVEN = Filter(query="even")


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    limits = SearchLimits(slow_split_s=0, pause_s=60, second_work=0)
    with closing(SearchedLog(tmp_path, IndexLimits(split_records=10, min_records=1), limits)) as searched:
        searched.add([(b"odd" if number % 2 else b"even", {}) for number in range(80)])
        searched.build()
        searched.spare_cpus = 2
        yield searched


def threads_of_count(log: SearchedLog) -> set[int]:
    threads = set()

    def check(split: Split) -> None:
        threads.add(threading.get_ident())
        check_unmodified(split)

    running = set(threading.enumerate())
    with patch.object(execution, "check_unmodified", check):
        assert log.count(EVEN)[0] == 40
    assert running.issuperset(threading.enumerate())
    return threads


def test_threads_use_only_cpus_that_posts_and_other_searches_leave(log: SearchedLog) -> None:
    assert len(threads_of_count(log)) in (2, 3)  # including the one that waits for the others
    with patch.object(ProcessPool, "running_tasks", 1):
        assert len(threads_of_count(log)) == 1
    log.spare_cpus = 0
    assert len(threads_of_count(log)) == 1


def test_search_continues_at_the_thread_limit(log: SearchedLog) -> None:
    with patch.object(threading.Thread, "start", side_effect=RuntimeError):
        assert len(threads_of_count(log)) == 1


def test_split_that_fails_in_a_thread_is_scanned(log: SearchedLog) -> None:
    broken = log.index.splits[4]
    next(Path(broken.path).glob("*.term")).unlink()
    assert log.count(EVEN)[0] == 40
    assert log.search(EVEN, range(80)[::-1]) == list(range(0, 80, 2))[::-1]
    assert log.index.suspects == {broken}


def _compiled_regexes(pattern: str) -> int:
    compile_regex(pattern)
    return compile_regex.cache_info().misses


def test_search_process_keeps_the_cache_entries_of_principals_apart() -> None:
    with closing(ProcessPool(hang_s=PATIENCE_S, on_failure=print)) as pool:
        task = partial(pool.run, partial(_compiled_regexes, "salar(y|ies)"))
        assert [call_for(name, task) for name in ("anna", "anna", "li", "anna")] == [1, 1, 2, 2]
