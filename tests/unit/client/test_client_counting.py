"""Test that a count spanning multiple requests is either exact or fails."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

import pytest

from replicad.client import BadRequest, CountRow, Field, OffsetExpired, PeerError
from replicad.client.read.counting import MAX_ROWS, count_all, count_request, recent_fields, with_deleted_hint
from replicad.query.filters import Filter, timestamp_of
from replicad.text.json_text import time_text
from replicad.text.periods import Periods
from replicad.v1 import log_pb2 as pb

BY_USER = count_request(Filter(), by="user")


class Log:
    """Has one value in each record, whose time in ms is its offset. Each call counts ``step`` records."""

    def __init__(self, values: Sequence[str | None], *, step: int, begins: Sequence[int] = (0,)) -> None:
        self.values = list(values)
        self.step = step
        self.begins = begins  # at each call; the last one stays
        self.requests: list[pb.CountRequest] = []

    async def count(self, request: pb.CountRequest) -> pb.CountResponse:
        self.requests.append(request)
        begin = self.begins[: len(self.requests)][-1]
        start = request.from_offset if request.HasField("from_offset") else begin
        if start < begin:
            raise OffsetExpired("dropped", offset=begin)
        end = request.before_offset if request.HasField("before_offset") else len(self.values)
        stop = min(end, start + self.step)
        every = request.every_ms or end
        counts = Counter((offset - offset % every, self.values[offset]) for offset in range(start, stop))
        rows = [pb.CountRow(time_ms=time_ms, value=value, count=count) for (time_ms, value), count in counts.items()]
        return pb.CountResponse(
            explanation=pb.Explanation(query_version=3),
            rows=rows,
            total=stop - start,
            next_offset=stop,
            has_more=stop < end,
            size=len(self.values),
            begin=begin,
        )

    async def page(self, request: pb.ListRequest) -> pb.ListResponse:
        return pb.ListResponse(records=[pb.Record(time=timestamp_of(request.from_offset))])


@pytest.mark.parametrize("has_planted_bug", [False, True])
async def test_the_top_is_cut_last(has_planted_bug: bool) -> None:
    log = Log("aaxbbxccx", step=3)  # x leads in no call

    async def cut_in_each_call(request: pb.CountRequest) -> pb.CountResponse:
        response = await log.count(request)
        response.rows.sort(key=lambda row: -row.count)
        del response.rows[1:]
        return response

    counts = await count_all(BY_USER, cut_in_each_call if has_planted_bug else log.count, top=1)
    is_right = (counts.rows, counts.total, counts.distinct) == ((CountRow(None, ("x",), 3),), 9, 4)
    assert is_right is not has_planted_bug


@pytest.mark.parametrize("step", [1, 2, 9])
async def test_tie_order_is_deterministic_and_none_is_not_a_string(step: int) -> None:
    counts = await count_all(BY_USER, Log([None, "b", "z", "", "a", "z"], step=step).count)
    assert [row.values for row in counts.rows] == [("z",), ("",), ("a",), ("b",), (None,)]


async def test_top_values_are_ranked_across_all_buckets() -> None:
    request = count_request(Filter(), by=["user"], every=timedelta(milliseconds=3))
    counts = await count_all(request, Log("aaxbbxccx", step=2).count, top=2)
    rows = [(row.time_ms, *row.values, row.count) for row in counts.rows]
    assert rows == [(0, "x", 1), (0, "a", 2), (3, "x", 1), (6, "x", 1)]


@pytest.mark.parametrize(("rarest", "values"), [(1, "c"), (2, "ca"), (3, "cax"), (9, "cax")])
async def test_the_rarest_values_come_first(rarest: int, values: str) -> None:
    counts = await count_all(BY_USER, Log("aaxxxc", step=3).count, rarest=rarest)
    assert [row.values for row in counts.rows] == [(value,) for value in values]
    assert (counts.total, counts.distinct) == (6, 3)


async def test_rarest_values_are_ranked_across_all_buckets() -> None:
    request = count_request(Filter(), by=["user"], every=timedelta(milliseconds=3))
    counts = await count_all(request, Log("aaxxxc", step=2).count, rarest=2)
    assert counts.rows == (CountRow(0, ("a",), 2), CountRow(3, ("c",), 1))


async def test_the_first_response_fixes_the_end() -> None:
    log = Log("aaa", step=1)
    request = count_request(Filter(), level="linearizable")
    counts = await count_all(request, log.count, on_progress=lambda _: log.values.append("new"))
    assert (counts.total, counts.offsets) == (3, range(3))
    assert [request.level for request in log.requests] == [pb.LEVEL_LINEARIZABLE, *[pb.LEVEL_COMMITTED] * 2]


async def test_a_drop_midway_never_leaves_a_hole() -> None:
    behind = await count_all(BY_USER, Log("aabbcc", step=2, begins=[0, 2]).count)
    assert (behind.total, behind.offsets) == (6, range(6))
    overtaken = await count_all(BY_USER, Log("aabbcc", step=2, begins=[0, 4]).count)
    assert (overtaken.rows, overtaken.offsets) == ((CountRow(None, ("c",), 2),), range(4, 6))
    with pytest.raises(OffsetExpired):
        await count_all(count_request(Filter(), from_offset=0), Log("aabbcc", step=2, begins=[0, 4]).count)
    with pytest.raises(OffsetExpired):
        await count_all(BY_USER, Log("a" * 99, step=2, begins=range(0, 90, 3)).count)


@pytest.mark.parametrize(
    ("match", "from_offset", "has_note"),
    [
        (Filter(), None, True),
        (Filter(), 4, False),
        (Filter(since_ms=4), None, True),
        (Filter(since_ms=5), None, False),
        (Filter(since_ms=5, clock="event"), None, True),
    ],
)
async def test_deleted_records_that_might_match_produce_hint(
    match: Filter, from_offset: int | None, has_note: bool
) -> None:
    log = Log("aabbcc", step=9, begins=[4])
    counts = await count_all(BY_USER, log.count)
    counts = await with_deleted_hint(counts, count_request(match, from_offset=from_offset), log.page)
    assert any(hint.code == "records_deleted" for hint in counts.explanation.hints) is has_note


@pytest.mark.parametrize(("next_offset", "has_more"), [(0, True), (3, False), (7, False), (7, True)])
async def test_a_node_that_stalls_or_ends_elsewhere_fails_the_count(next_offset: int, has_more: bool) -> None:
    async def call(request: pb.CountRequest) -> pb.CountResponse:
        return pb.CountResponse(
            explanation=pb.Explanation(query_version=3), size=6, next_offset=next_offset, has_more=has_more
        )

    with pytest.raises(PeerError):
        await count_all(BY_USER, call)


@pytest.mark.parametrize(("count", "width", "limit"), [(MAX_ROWS + 1, 1, "100,000 rows"), (33, 10**6, "characters")])
@pytest.mark.extended
async def test_too_many_values_fail_also_with_a_top(count: int, width: int, limit: str) -> None:
    log = Log([str(number).zfill(width) for number in range(count)], step=count // 3)
    with pytest.raises(BadRequest, match=f"{limit}.*; narrow the query"):
        await count_all(BY_USER, log.count, top=1)


@pytest.mark.parametrize(
    ("options", "cut"),
    [
        *(({"every": every}, {}) for every in (60, "0.5y", "1.5w", "366w", "0s", timedelta(0), timedelta(hours=-1))),
        ({"by": [1]}, {}),
        ({"level": "local"}, {}),
        *(({"by": "user"}, {name: number}) for name in ("top", "rarest") for number in (0, -1)),
        ({"by": "user"}, {"top": 1, "rarest": 1}),
        ({}, {"top": 1}),
        ({}, {"rarest": 1}),
    ],
)
async def test_invalid_arguments_are_rejected(options: dict[str, Any], cut: dict[str, Any]) -> None:
    with pytest.raises(BadRequest):
        await count_all(count_request(Filter(), **options), Log("a", step=1).count, **cut)


async def test_fields_are_added_up_to_the_limit_with_the_newest_example() -> None:
    limits = []

    async def call(request: pb.FieldsRequest) -> pb.FieldsResponse:
        limits.append(request.limit)
        offset = (request.before_offset or 9) - 1
        fields = [pb.Field(name="n", count=1, example=str(offset))]
        return pb.FieldsResponse(
            explanation=pb.Explanation(query_version=3),
            fields=fields,
            total=1,
            next_offset=offset,
            has_more=True,
            size=9,
        )

    recent = await recent_fields(pb.FieldsRequest(limit=3), call)
    assert (recent.fields, recent.offsets, limits) == ((Field("n", 3, "8"),), range(6, 9), [3, 2, 1])


@pytest.mark.parametrize(
    ("every", "expected"),
    [
        ("1y", {"2025-01-01": 1, "2026-01-01": 2, "9999-01-01": 1}),
        ("10y", {"2020-01-01": 3, "9990-01-01": 1}),
        ("1w", {"2025-12-29": 2, "2026-01-05": 1, "9999-12-27": 1}),
    ],
)
async def test_years_and_weeks_follow_the_calendar(every: str, expected: dict[str, int]) -> None:
    times = ["2025-12-31T23:59Z", "2026-01-04T23:59Z", "2026-01-05T00:00Z", "9999-12-31T23:59Z"]

    async def count(request: pb.CountRequest) -> pb.CountResponse:
        times_ms = [1000 * int(datetime.fromisoformat(time).timestamp()) for time in times]
        return pb.CountResponse(
            explanation=pb.Explanation(query_version=3),
            rows=[pb.CountRow(time_ms=Periods(request.every_ms).start_at(ms), count=1) for ms in times_ms],
        )

    counts = await count_all(count_request(Filter(), every=every), count)
    assert {time_text(row.time_ms or 0).removesuffix("T00:00:00.000Z"): row.count for row in counts.rows} == expected
