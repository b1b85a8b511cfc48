"""Tests for counts in the Prometheus format."""

from __future__ import annotations

import asyncio
import math

import pytest
from aiohttp.test_utils import make_mocked_request
from prometheus_client.parser import text_string_to_metric_families

from replicad.errors import BadRequest, Unavailable
from replicad.gateway.count_metrics import count_metrics
from replicad.gateway.requests import count_options
from replicad.gateway.search_results import MAX_VALUE_CHARS
from replicad.search.engine.collectors import Grouping, Tally
from replicad.v1 import log_pb2 as pb
from tests.support.queries import event_with
from tests.support.scraping import samples_in

ZEROS = {"count_shortened_labels": 0, "count_undecided": 0}


async def scrape(query: str, groups: dict[str | None, int], *, stale: bool = False) -> str:
    async def call(request: pb.CountRequest) -> pb.CountResponse:
        rows = [pb.CountRow(value=value, count=count) for value, count in groups.items() if request.by]
        return pb.CountResponse(
            explanation=pb.Explanation(query_version=3), total=sum(groups.values()), rows=rows, stale=stale
        )

    options = count_options(make_mocked_request("GET", f"/v1/count?format=prometheus&{query}"))
    return (await count_metrics(call, options, deadline=math.inf)).decode()


@pytest.mark.parametrize("query", ["", "by=ip"])
async def test_no_matches_are_an_explicit_zero(query: str) -> None:
    samples = samples_in(await scrape(query, {}))
    assert samples == {"count_records": 0, "count_truncated": 0, **ZEROS}


@pytest.mark.parametrize(("top", "is_truncated"), [(1, True), (2, False)])
async def test_omitted_groups_are_reported(top: int, is_truncated: bool) -> None:
    samples = samples_in(await scrape(f"by=ip&top={top}", {"a": 1, "b": 5}))
    assert samples['count_group_records{second_value="",value="b"}'] == 5
    assert (samples["count_records"], samples["count_truncated"]) == (6, is_truncated)


async def test_an_oversized_result_keeps_its_total_unless_stale() -> None:
    groups: dict[str | None, int] = {"x" * (MAX_VALUE_CHARS + 1): 7}
    samples = samples_in(await scrape("by=ip", groups))
    assert samples == {"count_records": 7, "count_truncated": 1, **ZEROS}
    with pytest.raises(Unavailable, match="in sync"):
        await scrape("by=ip", groups, stale=True)


async def test_slow_grouping_falls_back_to_the_total() -> None:
    async def call(request: pb.CountRequest) -> pb.CountResponse:
        if request.by:
            await asyncio.Event().wait()
        return pb.CountResponse(explanation=pb.Explanation(query_version=3), total=7)

    options = count_options(make_mocked_request("GET", "/v1/count?format=prometheus&by=ip"))
    text = await count_metrics(call, options, deadline=math.inf, grouping_s=0)
    assert samples_in(text.decode()) == {"count_records": 7, "count_truncated": 1, **ZEROS}


async def test_hostile_values_cannot_inject_or_duplicate_series() -> None:
    injection = 'a,\\"} 1\nreplicad_count_records 0'
    text = await scrape("by=ip", {injection: 9, "x" * 500: 8, "x" * 501: 7, "": 2, None: 1})
    families = {family.name: family for family in text_string_to_metric_families(text)}
    groups, shortened = families["replicad_count_group_records"], families["replicad_count_shortened_labels"]
    counts = {sample.labels["value"]: sample.value for sample in groups.samples}
    assert len(counts) == len(groups.samples) == 4
    assert (counts[injection], counts[""], shortened.samples[0].value) == (9, 3, 2)
    assert max(map(len, counts)) < 150


@pytest.mark.parametrize("query", ["every=1h", "buckets=5", "rarest=1&by=ip", "top=1001&by=ip", "top=1"])
async def test_unsupported_options_are_rejected(query: str) -> None:
    with pytest.raises(BadRequest, match=query.partition("=")[0]):
        await scrape(query, {})


async def test_sums_rank_the_groups_and_survive_an_ungroupable_record() -> None:
    tallied = [{"a": {"ip": "x", "n": 1}}, {"a": {"ip": "x", "n": "many"}}, {"a": {"ip": "y", "n": 5}}]
    events = list(map(event_with, tallied))

    async def call(request: pb.CountRequest) -> pb.CountResponse:
        tally = Tally(Grouping(tuple(request.by), sum=request.sum))
        assert all(map(tally.add, events))
        response = pb.CountResponse(explanation=pb.Explanation(query_version=3))
        tally.write(response)
        return response

    options = count_options(make_mocked_request("GET", "/v1/count?format=prometheus&by=a.ip&sum=a.n&top=1"))
    samples = samples_in((await count_metrics(call, options, deadline=math.inf)).decode())
    assert (samples['count_group_value{second_value="",value="y"}'], samples["count_value"]) == (5, 6)

    events.append(event_with({"a": [{"n": 1}, {"n": 2}], "a.n": 3}))
    samples = samples_in((await count_metrics(call, options, deadline=math.inf)).decode())
    assert samples == {"count_records": 4, "count_value": 12, "count_truncated": 1, **ZEROS}
