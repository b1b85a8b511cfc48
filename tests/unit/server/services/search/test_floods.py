"""Test that one author's records cannot disable the alerts or searches for those of the others."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from random import Random
from unittest.mock import patch
from urllib.parse import urlencode

import pytest
import yaml
from aiohttp.test_utils import make_mocked_request

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.config.tuning import Tuning
from replicad.errors import BadRequest
from replicad.gateway import skip_costly
from replicad.gateway.count_metrics import count_metrics
from replicad.gateway.requests import count_options
from replicad.log.streams import Streams
from replicad.query.filters import Filter
from replicad.search.engine.execution import LARGE_BYTES, SearchLimits, SearchState
from replicad.search.index import splits
from replicad.server.services.search import backlog
from replicad.storage.sqlite import blocks
from replicad.v1 import log_pb2 as pb
from tests.support.prometheus import COUNT_SCRAPE
from tests.support.scraping import samples_in
from tests.support.searching import SearchedLog

[JOB] = yaml.safe_load(COUNT_SCRAPE.read_text())["scrape_configs"]
SUM = {"q": [f"{JOB['params']['q'][0]} NOT event.count:<0"], "sum": ["event.count"], "since": []}
GUESS = "Mar 14 09:30:00 web sshd[7]: Failed password for root from 192.0.2.66 port 1 ssh2"
GUESSES = 'count_group_value{second_value="ssh_login",value="192.0.2.66"}'


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    with closing(SearchedLog(tmp_path)) as log:
        log.principal = Principal("counts", frozenset({Role.READER}), streams=Streams.of(["hosts"]))
        yield log


def add(log: SearchedLog, author: str, lines: Sequence[str], stream: str = "hosts") -> None:
    ids = [f"{stream}:{len(log.records) + number}" for number in range(len(lines))]
    log.add([(line.encode(), {}) for line in lines], author=author, ids=ids)


def costly(objects: int) -> str:
    return 'Mar 14 09:30:00 web sshd[7]: {"a":[' + '{"":1,"":1,"":1},' * objects + "1]}"


def forged(fields: dict[str, object]) -> str:
    return json.dumps({"message": GUESS, **fields})


async def scrape(call: skip_costly.CountCall, *, within_s: float = 600) -> dict[str, float]:
    """Scrape the example job with a sum."""
    query = urlencode(JOB["params"] | SUM, doseq=True)
    options = count_options(make_mocked_request("GET", f"/v1/count?{query}"))
    text = await count_metrics(call, options, deadline=asyncio.get_running_loop().time() + within_s)
    return dict(samples_in(text.decode()))


def skipped(samples: dict[str, float]) -> list[str]:
    return [name.split('"')[1] for name in samples if name.startswith("count_skipped_author")]


async def test_alerts_and_searches_work_while_an_upgrade_rebuilds_the_index(log: SearchedLog) -> None:
    add(log, "web", [GUESS] * 2048)
    with patch.object(splits, "FORMAT", splits.FORMAT - 1):
        log.restart()
        log.build()
    assert log.index.paths()
    log.restart()
    assert not log.index.paths()
    is_rebuilding = True
    while is_rebuilding:
        samples = await scrape(log.serve_count)
        assert (samples[GUESSES], skipped(samples)) == (2048, [])
        is_rebuilding = bool(log.builder.extend(len(log.records)))
    assert log.index.paths()


def test_json_counts_cannot_skip_costly_authors() -> None:
    with pytest.raises(BadRequest, match="format=prometheus"):
        count_options(make_mocked_request("GET", "/v1/count?skip_costly=true"))


@pytest.mark.extended
@pytest.mark.parametrize(("objects", "records"), [(10_000, 2), (100, 60)], ids=["large", "small"])
async def test_a_late_scrape_skips_the_flooding_authors(log: SearchedLog, objects: int, records: int) -> None:
    log.limits = SearchLimits(limited_offsets=3 * records)
    for _ in range(5):
        for author in ("bad-1", "bad-2", "bad-3"):
            add(log, author, [costly(objects)] * records)
        add(log, "hidden", [costly(objects)] * records, stream="hr")
        add(log, "honest", [GUESS] * 6)

    async def stall_on_floods(request: pb.CountRequest) -> pb.CountResponse:
        if request.skip_costly.only_author.startswith("bad"):
            await asyncio.Event().wait()
        response = await log.serve_count(request)
        # The cost is measured, so one garbage collection in this process could outweigh a flood of this size.
        response.author_cpu_seconds.pop("honest", None)
        return response

    # Even the honest author is deferred.
    with patch.multiple(skip_costly, SLOW_SHARE=0, MIN_COST_S=0):
        in_time = await scrape(log.serve_count)
        with patch.object(skip_costly, "DEFERRED_SHARE", 0):
            late = await scrape(stall_on_floods)
    assert (in_time[GUESSES], in_time["count_incomplete"], skipped(in_time)) == (30, 0, [])
    assert (late[GUESSES], late["count_incomplete"], skipped(late)) == (30, 1, ["bad-1", "bad-2", "bad-3"])


@pytest.mark.parametrize("is_indexed", [False, True])
async def test_large_records_are_deferred_before_they_are_parsed(log: SearchedLog, is_indexed: bool) -> None:
    for author in ("bad-1", "bad-2"):
        add(log, "honest", [GUESS])
        add(log, author, [forged({"padding": " " * LARGE_BYTES})] * 2)
    if is_indexed:
        log.build()
    totals = Counter[str]()

    async def serve(request: pb.CountRequest) -> pb.CountResponse:
        response = await log.serve_count(request)
        totals[request.skip_costly.only_author] += response.total
        return response

    with patch.object(skip_costly, "SLOW_SHARE", 0):
        assert (await scrape(serve))[GUESSES] == 6
    assert is_indexed or totals["bad-1"] == totals["bad-2"] == 2
    assert (await scrape(log.serve_count))[GUESSES] == 6, "without deferring anyone"


@pytest.mark.parametrize("is_indexed", [False, True])
@pytest.mark.parametrize(
    ("lines", "is_skipped"),
    [
        ([forged({"source.ip": f"10.0.0.{number}", "event.count": 1e30}) for number in range(250)], False),
        ([forged({"event.count": count}) for count in (-99, [1, -99], "NaN", "1e999999")], False),
        ([forged({"source.ip": [f"{line}.{number}" for number in range(900)]}) for line in range(3)], True),
        ([forged({"source.ip": list(range(200)), "event.action": ["ssh_abort", *range(200)]})], True),
        ([forged({"event": [{"count": 1}, {"count": 2}], "event.count": 3})], True),
    ],
    ids=["large groups", "bad counts", "many groups", "many pairs", "ungroupable"],
)
@pytest.mark.extended
async def test_forged_matches_do_not_displace_another_authors_series(
    log: SearchedLog, lines: list[str], is_skipped: bool, is_indexed: bool
) -> None:
    add(log, "bad", lines)
    add(log, "honest", [GUESS] * 70)
    if is_indexed:
        log.build()
    with patch.object(skip_costly, "MAX_VALUE_CHARS", 50_000):
        samples = await scrape(log.serve_count)
    assert (samples[GUESSES], samples["count_incomplete"]) == (70, is_skipped)
    assert skipped(samples) == (["bad"] if is_skipped else [])


async def test_a_scrape_that_runs_out_of_time_says_so_without_an_author(log: SearchedLog) -> None:
    async def stall_after_one_page(request: pb.CountRequest) -> pb.CountResponse:
        if request.from_offset:
            await asyncio.Event().wait()
        return await log.serve_count(request)

    log.limits = SearchLimits(limited_offsets=64)
    add(log, "honest", [GUESS] * 30)
    add(log, "hidden", [GUESS] * 100, stream="hr")
    samples = await scrape(stall_after_one_page, within_s=0)
    assert (samples[GUESSES], samples["count_incomplete"], skipped(samples)) == (30, 1, [])


async def test_a_request_that_was_queued_past_its_deadline_still_makes_progress(log: SearchedLog) -> None:
    log.limits = SearchLimits(pause_s=60, limited_s=60)
    add(log, "honest", [GUESS] * 50)
    with patch.object(SearchState, "extend_deadline", lambda search, _: setattr(search, "_deadline", 0.0)):
        response = await log.serve_count(pb.CountRequest(by=["source.ip"]))
    assert response.total == 50


async def test_a_node_that_ignores_skip_costly_returns_the_same_count(log: SearchedLog) -> None:
    async def previous_release(request: pb.CountRequest) -> pb.CountResponse:
        request.ClearField("skip_costly")
        return await log.serve_count(request)

    add(log, "web-1", [GUESS] * 3)
    add(log, "web-2", [GUESS] * 4)
    assert await scrape(previous_release) == await scrape(log.serve_count)


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize(("query", "stream"), [("", "hr"), ("NOT @author:bad", "hosts")])
def test_an_excluded_flood_is_decompressed_only_once(log: SearchedLog, query: str, stream: str, step: int) -> None:
    log.limits = SearchLimits(pause_s=60, limited_s=60)  # after a pause, the last few records would be read directly
    for _ in range(4):
        add(log, "honest", [GUESS])
        add(log, "bad", [" " * 70_000] * 9, stream=stream)
    with patch.object(blocks, "decode_row", wraps=blocks.decode_row) as decoded:
        for _ in range(2):
            decoded.reset_mock()
            assert log.search(Filter(query=query), range(40)[::step]) == [0, 10, 20, 30][::step]
    assert {call.args[0] for call in decoded.call_args_list} == {0, 10, 20, 30}


@pytest.mark.extended
def test_passing_over_a_growing_backlog_agrees_with_a_scan(log: SearchedLog) -> None:
    random = Random(1)
    log.principal = Principal("auditor", frozenset({Role.READER}))
    log.tuning = Tuning(read_bytes=5000)
    with patch.multiple(backlog, SPAN_RECORDS=128, MAX_BITMAPS=256):
        for _ in range(40):
            lines = [" " * random.choice([1] * 30 + [70_000]) for _ in range(random.randint(1, 20))]
            add(log, random.choice("abc"), lines, stream=random.choice(["hosts", "hr", "hr.eu"]))
            log.limits = SearchLimits(pause_s=random.choice([0, 1, 1]), lookup_records=50)
            query = random.choice(["*", "@author:A", "NOT @author:(a OR b)", "@author:a OR @stream:hr"])
            match = Filter.of(query=query, stream=random.choice([None, "hosts", "hr.*"]))
            offsets = range(random.randrange(len(log.records)), len(log.records))[:: random.choice([1, -1])]
            assert log.search(match, offsets) == log.search(match, offsets, scan=True), (match, offsets)
