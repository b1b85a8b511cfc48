"""Tests for resource limits on expensive queries and payloads. The limits must not change any results."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from replicad.config.tuning import Tuning
from replicad.limits.quota import Quota, Share
from replicad.query import text
from replicad.query.escapes import readings_of
from replicad.query.filters import Filter
from replicad.query.formats.json_objects import MAX_CONTAINERS
from replicad.search.engine.execution import SearchLimits
from replicad.search.request import parse_search
from replicad.server.services.search import pacing
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from tests.support.searching import SearchedLog, examined_offsets
from tests.support.waiting import PATIENCE_S

BLOCK = [(b'{"a": "word"}', {"host": "h"})] * 64


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    with closing(SearchedLog(tmp_path)) as log:
        yield log


async def count(log: SearchedLog, query: str, share: Share | None = None, *, scan: bool = False) -> pb.CountResponse:
    """Return the response of the first call."""
    response = pb.CountResponse()
    question = parse_search(ReadRequest(0, "committed", 0, 0, Filter(query=query), scan=scan))
    await log.answers.fill(response, question, range(len(log.records)), share or Quota(1 << 30).share("reader"))
    return response


async def let_tasks_run() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


@pytest.mark.parametrize(
    ("query", "payload", "headers"),
    [
        ("NOT a:10.0.0.0/8", json.dumps({"a": list(range(5000))}).encode(), {}),
        ("NOT a", b"a " * 50_000, {}),
        ("b", b"a " * 10_000, {}),
        ("a:b", b"", dict.fromkeys("vwxyz", "a" * 4000)),
    ],
    ids=["values", "words", "prefilter", "headers"],
)
async def test_work_on_large_record_is_canceled_with_its_request(
    log: SearchedLog, query: str, payload: bytes, headers: dict[str, str]
) -> None:
    log.add([(payload, headers), (b'{"a": 1}', {})])
    await count(log, query)  # the node then knows the field
    may_begin = threading.Event()
    jobs: list[Future[object]] = []

    async def compute(function: Callable[[], object], _: str) -> None:
        jobs.append(executor.submit(lambda: may_begin.wait(PATIENCE_S) and function()))
        raise asyncio.CancelledError

    with ThreadPoolExecutor(1) as executor, patch.object(log, "compute", compute):
        with pytest.raises(asyncio.CancelledError):
            await count(log, query, scan=True)
        may_begin.set()
        assert isinstance(jobs[0].exception(), CancelledError)


@pytest.mark.parametrize("sizes", [[70_000], [17_000] * 2], ids=["ends its block", "within a block"])
def test_search_skips_adjacent_large_records_of_other_authors(log: SearchedLog, sizes: list[int]) -> None:
    for _ in range(3):
        log.add([(b"rare", {})])
        log.add([(b"%41".ljust(size), {}) for size in sizes], author="hostile")
    log.add(BLOCK)
    log.build()
    expected = [record.offset for record in log.records if record.payload == b"rare"]
    with patch.object(text, "readings_of", wraps=readings_of) as decoded:
        assert log.search(Filter(query="rare")) == expected
        assert log.search(Filter(query="rare"), range(len(log.records))[::-1]) == expected[::-1]
    assert {call.args[0] for call in decoded.call_args_list} == {b"rare"}
    assert len(log.search(Filter(query="41"))) == 3 * len(sizes)


def test_json_with_too_many_arrays_is_unparsed_but_brackets_in_strings_do_not_count(log: SearchedLog) -> None:
    for value in ([()] * (MAX_CONTAINERS - 2), [()] * (MAX_CONTAINERS - 1), '"' + "[{" * MAX_CONTAINERS):
        log.add([(json.dumps({"path": "C:\\", "value": value}).encode(), {})])
    assert log.search(Filter(query="@unparsed:true")) == [1]


async def test_a_principal_has_a_few_searches_at_a_time(log: SearchedLog) -> None:
    log.add(BLOCK)
    log.build()
    log.limits = SearchLimits(principal_searches=2)
    quota = Quota(1 << 30)
    may_go_on = asyncio.Event()
    searching = []

    async def compute(function: Callable[[], object], principal: str) -> object:
        searching.append(principal)
        await may_go_on.wait()
        return function()

    with patch.object(log, "compute", compute):
        calls = [asyncio.create_task(count(log, "*", quota.share(name))) for name in ["flood"] * 5 + ["other"]]
        await let_tasks_run()
        assert searching == ["flood", "flood", "other"]
        for call in calls[:3]:
            call.cancel()
        may_go_on.set()
        assert [response.total for response in await asyncio.gather(*calls[3:])] == [64] * 3


async def test_a_count_from_the_index_waits_while_unsent_responses_exceed_the_quota(log: SearchedLog) -> None:
    log.add(BLOCK)
    log.build()
    quota = Quota(1)
    with closing(quota.share("reader")) as unsent:
        await count(log, "*", unsent)
        second = asyncio.create_task(count(log, "*", quota.share("reader")))
        await let_tasks_run()
        assert not second.done()
    assert (await second).total == 64


def test_query_beyond_the_plan_budget_is_scanned_and_not_treated_as_corruption(log: SearchedLog) -> None:
    log.add([(b"rare", {}), *BLOCK])
    log.build()
    query = " OR ".join([*(f"*x{number}*" for number in range(20)), "*rar*"])
    with examined_offsets() as offsets:
        assert log.search(Filter(query=query)) == [0]
    assert (len(set(offsets)), log.index.suspects) == (65, set())


async def test_a_field_beyond_the_work_of_one_call_does_not_stay_unknown(log: SearchedLog) -> None:
    log.add([(b'{"old": 1}', {}), *BLOCK, *BLOCK])
    log.limits = SearchLimits(call_work=1, pause_s=0)
    responses = [await count(log, "old:1 OR none:1") for _ in range(5)]
    unknown = [[field.name for field in response.explanation.unknown_fields] for response in responses]
    assert (unknown[0], unknown[-1]) == (["old", "none"], ["none"])


async def test_the_indexer_of_a_busy_node_does_not_rest_for_long_after_costly_work() -> None:
    thread = pacing.PacedThread(Mock(), Tuning(), [], busy_share=lambda: 1e-12)
    with patch.object(thread, "is_node_busy", return_value=True), patch.object(pacing, "MAX_REST_S", 0.01):
        await asyncio.wait_for(thread.run(lambda: sum(range(100_000))), PATIENCE_S)
    await thread.close(lambda: None)


def test_deep_field_names_do_not_inflate_the_index(log: SearchedLog) -> None:
    payload = json.dumps({f"k{number}" + ".a" * 100: 1 for number in range(500)}).encode()
    log.add([(payload, {})])
    log.build()
    assert sum(file.stat().st_size for file in log.data_dir.glob("search/*/*")) < 3 * len(payload)
    for depth in (0, 3, 4, 99, 100, 101):
        total, _ = log.count(Filter(query=f"k7{'.a' * depth}:*"))
        assert total == (depth <= 100)


def test_phrase_that_repeats_a_word_is_evaluated_on_the_records(log: SearchedLog) -> None:
    log.add([(b"x " * 32, {}), (b"x " * 31, {}), *BLOCK])
    log.build()
    with examined_offsets() as offsets:
        total, _ = log.count(Filter.of(text="x " * 32))
    assert (total, set(offsets)) == (1, {0, 1})
