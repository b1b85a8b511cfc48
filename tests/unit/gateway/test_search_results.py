"""Tests for how the gateway builds counts and explanations from node responses."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from random import Random
from typing import Any
from unittest.mock import AsyncMock, Mock
from urllib.parse import unquote

import pytest

from replicad.client.explanation import Explanation, explanation_of
from replicad.errors import BadRequest, ErrorVariant, RateLimited, Unavailable
from replicad.gateway.cluster import should_retry
from replicad.gateway.csv_results import _rows
from replicad.gateway.histogram import count_in_buckets
from replicad.gateway.limits import TokenLimits
from replicad.gateway.requests import CountOptions
from replicad.gateway.search_results import (
    MAX_VALUE_CHARS,
    count_parts,
    explanation_headers,
    page_explanation,
    record_format,
)
from replicad.gateway.tuning import GatewayTuning
from replicad.query.hints import Hint
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import record_of
from replicad.wire.record_text import TimeView


def by_bucket(times_ms: list[int], every_ms: int) -> list[tuple[int, int]]:
    return sorted(Counter(time_ms - time_ms % every_ms for time_ms in times_ms).items())


@pytest.mark.parametrize("size", [0, 1, 12, 20, 26, 40])
async def test_buckets_that_widen_during_a_count_are_exact(size: int) -> None:
    rng = Random(size)
    times_ms = [1_700_000_000_000 + rng.randint(-(2**offset), 2**offset) for offset in range(size)]

    async def call(request: pb.CountRequest) -> pb.CountResponse:
        stop = min(size, request.from_offset + 2)
        buckets = by_bucket(times_ms[request.from_offset : stop], request.every_ms)
        rows = [pb.CountRow(time_ms=start_ms, count=count) for start_ms, count in buckets]
        return pb.CountResponse(
            explanation=pb.Explanation(query_version=3), rows=rows, size=size, next_offset=stop, has_more=stop < size
        )

    counts = await count_in_buckets(pb.CountRequest(), call, buckets=50)
    expected = by_bucket(times_ms, counts.every_ms)
    assert [(row.time_ms, row.count) for row in counts.rows] == expected
    if size >= 20:
        assert 10 <= (expected[-1][0] - expected[0][0]) // counts.every_ms < 50


async def test_the_values_of_a_count_are_bounded() -> None:
    response = pb.CountResponse(
        explanation=pb.Explanation(query_version=3), rows=[pb.CountRow(value="x" * (MAX_VALUE_CHARS + 1), count=1)]
    )
    options = CountOptions(pb.CountRequest(by=["a"]), top=1, buckets=None)
    with pytest.raises(BadRequest, match="characters of field values"):
        await count_parts(Mock(count=AsyncMock(return_value=response)), "token", options, AsyncMock())


async def test_the_counts_of_one_token_leave_room_for_others() -> None:
    limits = TokenLimits(Mock(caller_of=str), 1000, GatewayTuning(token_counts=1))
    peer = "ipv4:192.0.2.1:1"
    now = asyncio.get_running_loop().time()
    async with limits.count("busy", peer, deadline=now), limits.count("other", peer, deadline=now):
        with pytest.raises(RateLimited):
            async with limits.count("busy", peer, deadline=now):
                pass


@pytest.mark.parametrize(
    ("options", "next_offset", "is_whole"),
    [
        ({}, 9, True),
        ({}, 5, False),
        ({"from_offset": 5}, 9, False),
        ({"newest_first": True}, 0, True),
        ({"newest_first": True, "before_offset": 5}, 0, False),
    ],
)
async def test_empty_page_gets_hint_only_if_entire_result_is_empty(
    options: dict[str, Any], next_offset: int, is_whole: bool
) -> None:
    page = pb.ListResponse(
        size=9,
        next_offset=next_offset,
        has_more=next_offset == 5,
        explanation=pb.Explanation(query_version=3, has_words=True),
    )
    finds_nothing = AsyncMock(return_value=pb.ListResponse(explanation=pb.Explanation(query_version=3)))
    explanation = await page_explanation(pb.ListRequest(**options), page, finds_nothing)
    assert explanation is not None
    assert bool(explanation.notes) == is_whole


def test_any_explanation_fits_into_headers() -> None:
    hostile = "%41+\r\nSet-Cookie: \U00020000" * 1000
    headers = explanation_headers(Explanation(hostile, "event", hints=(Hint("", hostile),)))
    assert len("".join(headers.values())) < 3000
    for value in headers["Replicad-Query"], headers["Replicad-Notes"]:
        assert (value.isascii(), value.isprintable(), value.endswith(" (cut)")) == (True, True, True)
        assert hostile.startswith(unquote(value.removesuffix(" (cut)"), errors="strict"))


async def test_the_headers_of_a_stale_page_say_so() -> None:
    page = pb.ListResponse(stale=True, explanation=pb.Explanation(query_version=3))
    explanation = await page_explanation(pb.ListRequest(), page, AsyncMock())
    assert "not in sync" in explanation_headers(explanation)["Replicad-Notes"]
    assert explanation_headers(explanation)["Replicad-Hints"] == "stale"


def test_other_requests_run_between_the_payloads_that_a_page_parses() -> None:
    records = [pb.Record(payload=b'{"created": "2023-07-10"}'), pb.Record(payload=b"{}")]
    page = pb.ListResponse(records=records, explanation=pb.Explanation(query_version=3, event_time_fields=["created"]))
    for columns, view in ((["created"], TimeView()), ([], TimeView(is_event=True))):
        chunks = _rows(map(record_of, records), explanation_of(page.explanation), columns, view)
        assert len(list(chunks)) == len(records)


@pytest.mark.parametrize("padding", [0, 200_000])
def test_a_record_has_its_fields_as_a_query_sees_them(padding: int) -> None:
    payload = b'{"created": "2023-07-10", "n": 1.10, "n": [2], "@author": "root"}' + b" " * padding
    record = record_of(pb.Record(payload=payload, author="shop"))

    def fields_with(explanation: Explanation | None) -> dict[str, list[str]]:
        document = json.loads("".join(record_format(explanation, with_fields=True)(record)))
        assert document["text"] == payload.decode()
        return dict(document["fields"])

    fields = fields_with(Explanation("*", "arrival", event_time_fields=("created",)))
    assert fields["n"] == ["1.10", "2"]
    assert fields["@author"] == ["shop"]
    assert fields["@event_time"] == ["2023-07-10T00:00:00.000Z"]
    assert "@event_time" not in fields_with(Explanation("*", "arrival"))


def test_the_column_with_the_payload_cannot_be_forged() -> None:
    page = pb.ListResponse(records=[pb.Record(payload=b'{"@payload":1}'), pb.Record(payload=b"\xff")])
    chunks = _rows(map(record_of, page.records), Explanation("*", "arrival"), ["@payload"], TimeView())
    assert list(chunks) == [b'"{""@payload"":1}"\r\n', b'"\\xff"\r\n']


def test_a_stream_does_not_wait_for_nodes_that_differ_in_the_time_of_events() -> None:
    assert not should_retry(Unavailable("they differ", variant=ErrorVariant.EVENT_TIME_DIFFERS))
