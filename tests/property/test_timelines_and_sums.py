"""Compare event order, distinct counts and sums with plain Python, through the client's and the node's code."""

from __future__ import annotations

import asyncio
import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal
from fractions import Fraction
from itertools import product
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from replicad.client.cursor import Range
from replicad.client.read import timeline
from replicad.client.read.counting import count_all, count_request, counts_json
from replicad.client.read.timeline import Timeline
from replicad.errors import BadRequest
from replicad.log.streams import Streams
from replicad.query.filters import Filter
from replicad.query.formats.common import COMMON_FIELDS
from replicad.search.engine import collectors, lookup
from replicad.search.engine.execution import SearchLimits
from replicad.search.index.splits import IndexLimits
from replicad.security.roles import ANONYMOUS
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from tests.support.known_sources import IP, SAMPLES
from tests.support.searching import SearchedLog, examined_offsets

START_S = 1_700_000_000
ARRIVAL_S = START_S + 3
NUMBERS = ["0", "5", "5", "5.0", "-2", "0.1", "1e3", "9" * 35]
NOT_NUMBERS = ["-", "NaN", "1e999", "1e-999"]
SEEDS = settings(max_examples=settings().max_examples // 3, phases=[Phase.generate])

Events = dict[int, dict[str, Any]]  # by offset


def add(log: SearchedLog, *events: dict[str, Any], stream: str = "own") -> None:
    ids = [f"{stream}:{len(log.records) + index}" for index in range(len(events))]
    log.add([(json.dumps(event).encode(), {}) for event in events], time_ms=1000 * ARRIVAL_S, ids=ids)


@contextmanager
def random_log(random: Random) -> Iterator[tuple[SearchedLog, Filter, Events]]:
    """Yield a partly indexed log with many equal times, a filter, and the events that match it."""
    index_limits = IndexLimits(split_records=random.randint(10, 60), min_records=1, value_chars=random.choice([4, 99]))
    limits = SearchLimits(
        call_work=random.choice([1, 1 << 30]),
        lookup_records=random.choice([3, 1000]),
        limited_offsets=random.choice([40, 1000]),
    )
    with TemporaryDirectory() as directory, closing(SearchedLog(Path(directory), index_limits, limits)) as log:
        is_limited = random.random() < 0.4
        if is_limited:
            log.principal = replace(ANONYMOUS, streams=Streams.of(["own"]))
        query = random.choice(["", "kind:wanted"])  # with short indexed values, the index cannot decide this
        matches = {}
        build_at = random.sample(range(70), 3)
        for offset in range(60):
            event = {
                "kind": random.choice(["wanted", "wanted", "unwanted"]),
                "time": random.choice([None, *range(START_S, START_S + 6)]),
                "ip": random.choices("abc", k=random.choice([0, 1, 1, 2])),
                "host": random.choices("xy"),
                "size": random.choices(NUMBERS + NOT_NUMBERS, k=random.choice([0, 1, 1, 4])),
            }
            stream = random.choice(["own", "own", "other"])
            add(log, event, stream=stream)
            if (stream == "own" or not is_limited) and (event["kind"] == "wanted" or not query):
                matches[offset] = event
            if offset in build_at:
                log.build()
        page_bytes = random.choice([400, 1 << 17])
        with (
            patch.multiple(collectors, ENOUGH_BYTES=page_bytes, LARGE_TALLY_BYTES=2 * page_bytes),
            patch.object(lookup, "JOIN_RECORD_S", random.choice([-1, 1])),  # always join, or never
        ):
            yield log, Filter(query=query, clock="event"), matches
        assert not log.index.suspects  # a failing lookup falls back to a scan, which would hide a bug


@SEEDS
@given(seed=st.integers(min_value=0))
def test_event_order_is_exact_across_passes_and_pages(seed: int) -> None:
    random = Random(seed)
    with (
        random_log(random) as (log, match, events),
        patch.multiple(timeline, MAX_KEYS=random.choice([7, 1000]), GROUP_BYTES=random.choice([500, 1 << 20])),
    ):
        newest_first = random.random() < 0.5
        expected = sorted(events, key=lambda at: (events[at]["time"] or ARRIVAL_S, at), reverse=newest_first)
        everything = Range(0, filter=match, newest_first=newest_first)
        assert log.timeline(Timeline(everything)) == expected
        assert log.timeline(Timeline(replace(everything, scan=True))) == expected

        cursor = Timeline(replace(everything, limit=random.randint(3, 12)))
        listed = log.timeline(cursor)
        add(log, {"kind": "wanted", "time": START_S}, {"kind": "wanted", "time": START_S + 5})  # late events
        log.build()
        while not cursor.is_exhausted:
            cursor = Timeline(cursor.range, after=cursor.last_key)
            listed += log.timeline(cursor)
        assert listed == expected


@SEEDS
@given(seed=st.integers(min_value=0))
def test_distinct_counts_and_sums_are_exact(seed: int) -> None:
    random = Random(seed)
    with random_log(random) as (log, match, events):
        by = ["ip", "host"][: random.randint(0, 2)]
        every = random.choice([None, "2s"])
        sizes = defaultdict[Any, list[str]](list)
        records = defaultdict[Any, int](int)
        for event in events.values():
            time_ms = (event["time"] or ARRIVAL_S) // 2 * 2000 if every else None
            for values in product(*(set(event[field]) or [None] for field in by)):
                sizes[time_ms, values] += event["size"]
                records[time_ms, values] += 1
        for scan in (False, True):
            rows = log.counts(match, by=by, every=every, scan=scan, distinct="size").rows
            assert {(row.time_ms, row.values): (row.count, row.distinct) for row in rows} == {
                key: (records[key], len(set(values))) for key, values in sizes.items()
            }
            counts = log.counts(match, by=by, every=every, scan=scan, sum="size")
            assert {(row.time_ms, row.values): row.sum for row in counts.rows} == {
                key: sum(Fraction(value) for value in values if value in NUMBERS) for key, values in sizes.items()
            }
            assert counts.not_numbers == sum(value in NOT_NUMBERS for values in sizes.values() for value in values)
            if not every:
                for ranked in ([row.distinct or 0 for row in rows], [row.sum or 0 for row in counts.rows]):
                    assert ranked == sorted(ranked, reverse=True)


@SEEDS
@given(seed=st.integers(min_value=0))
def test_first_and_last_times_are_exact(seed: int) -> None:
    random = Random(seed)
    with random_log(random) as (log, match, events):
        by = ["ip", "host", "kind"][: random.randint(0, 3)]
        every = random.choice([None, "2s"])
        times = defaultdict[Any, list[int]](list)
        for event in events.values():
            time_s = event["time"] or ARRIVAL_S
            columns = (set(event[field] if field != "kind" else [event[field]]) or [None] for field in by)
            for values in product(*columns):
                times[time_s // 2 * 2000 if every else None, values].append(1000 * time_s)
        expected = {key: (len(times_ms), min(times_ms), max(times_ms)) for key, times_ms in times.items()}
        old = {values for (_, values), times_ms in times.items() if min(times_ms) < 1000 * (START_S + 1)}
        for scan in (False, True):
            request = count_request(match, by=by, every=every, scan=scan, seen=True)
            rows = asyncio.run(count_all(request, log.serve_count)).rows
            assert {(r.time_ms, r.values): (r.count, r.first_seen_ms, r.last_seen_ms) for r in rows} == expected
            if by:
                new = asyncio.run(
                    count_all(request, log.serve_count, new_since=datetime.fromtimestamp(START_S + 1, UTC))
                )
                assert new.rows == tuple(row for row in rows if row.values not in old and any(row.values))


def test_index_and_scan_agree_on_derived_fields(log: SearchedLog) -> None:
    payloads = [payload if isinstance(payload, str) else json.dumps(payload) for payload, _ in SAMPLES]
    log.add([(payload.encode(), {}) for payload in payloads], time_ms=1000 * ARRIVAL_S)
    log.build()
    for scan, (column, field) in product((False, True), enumerate(COMMON_FIELDS)):
        texts = (text.replace("Sign-in activity", "Sign-in_activity").split()[column] for _, text in SAMPLES)
        expected = Counter(text.replace("in_activity", "in activity") for text in texts if text != "-")
        for value, count in expected.items():
            assert log.counts(Filter(query=f'{field}:="{value}"'), scan=scan).total == count, value
        assert log.counts(Filter(query=f"{field}:*"), scan=scan).total == expected.total()
    assert log.counts(Filter(query="source:*"), scan=True).total == log.counts(Filter(query="source.ip:*")).total
    [hint] = log.counts(Filter(query=f"source.ip:{IP}")).explanation.hints
    assert log.counts(Filter(query=hint.values["query"])).total == 1  # the event of an unknown source


@SEEDS
@given(seed=st.integers(min_value=0))
def test_limited_pages_end_at_the_same_records_as_a_scan(seed: int) -> None:
    """Otherwise, they would reveal the boundaries of splits, which depend on other streams."""
    random = Random(seed)
    with random_log(random) as (log, match, _):
        log.principal = replace(ANONYMOUS, streams=Streams.of(["own"]))
        measure: dict[str, Any] = random.choice([{}, {"sum": "size"}, {"distinct": "size"}])
        request = ReadRequest(0, "committed", 0, 0, match, by=("ip", "time"), **measure)
        indexed, scanned = (
            [(list(page.rows), end) for page, end in log.pages(pb.CountResponse, replace(request, scan=scan), None)]
            for scan in (False, True)
        )
        assert indexed == scanned


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    with closing(SearchedLog(tmp_path, IndexLimits(min_records=1))) as searched:
        yield searched


def test_array_elements_count_only_toward_their_own_group(log: SearchedLog) -> None:
    items = [{"sku": "a", "n": 1}, {"sku": "a", "n": 1}, {"sku": "b", "n": 7}, {"n": 4}]
    add(log, {"shop": "s", "items": items}, {"shop": "s", "items": [{"sku": "a", "n": 1}]})
    log.build()
    rows = log.counts(Filter(), by=["shop", "items.sku"], sum="items.n").rows
    assert [(*row.values, str(row.sum)) for row in rows] == [("s", "b", "7"), ("s", None, "4"), ("s", "a", "3")]
    counts = log.counts(Filter(query="items.sku:b"), sum="items.n")
    assert (counts.rows[0].sum, [hint.code for hint in counts.explanation.hints]) == (Decimal(13), ["array_elements"])
    for by, hints in ((["items.n"], ["array_elements"]), (["items.n", "items.sku"], [])):
        assert [hint.code for hint in log.counts(Filter(query="items.sku:b"), by=by).explanation.hints] == hints
    add(log, {"items": items, "items.n": 9})
    with pytest.raises(BadRequest, match='NOT @id:"own:2"'):
        log.counts(Filter(), by="items.sku", sum="items.n")


def test_late_record_with_the_exact_id_does_not_end_a_timeline(log: SearchedLog) -> None:
    log.add([(b"{}", {})] * 2, ids=[f"event~{number:024}" for number in range(2)])
    first = Timeline(Range(0, filter=Filter(id="event"), limit=1))
    assert log.timeline(first) == [0]
    log.add([(b"{}", {})], ids=["event"])
    assert log.timeline(Timeline(first.range, after=first.last_key)) == [1]


def test_index_answers_without_reading_records_or_sending_each_value(log: SearchedLog) -> None:
    add(log, *({"size": number, "time": START_S + number % 400} for number in range(1000)))
    log.build()
    with examined_offsets() as examined, patch.object(collectors, "MAX_TALLY_BYTES", 1000):
        assert log.counts(Filter(), sum="size").rows[0].sum == Decimal(499_500)
        assert log.timeline(Timeline(Range(0, limit=3, newest_first=True))) == [799, 399, 798]
    assert [offset for offset in examined if offset < 960] == [399, 798, 799]  # hints examine the last block


@pytest.mark.extended
@pytest.mark.parametrize("stream", [None, "own"])
def test_thousands_of_groups_are_counted_without_reading_records(log: SearchedLog, stream: str | None) -> None:
    events = [
        {"ip": f"10.0.{number % 3000}", "path": f"/{number % 997}", "size": number % 1009} for number in range(4000)
    ]
    add(log, *events)
    log.build()
    match = Filter.of(stream=stream)
    for options in ({"by": "ip", "sum": "size"}, {"by": "ip", "distinct": "path"}, {"by": ["ip", "path"]}):
        with examined_offsets() as examined:
            rows = log.counts(match, **options).rows
        assert len(examined) < 500  # hints examine the first and last blocks
        assert rows == log.counts(match, **options, scan=True).rows


def test_total_distinct_counts_values_and_groups_counts_rows(log: SearchedLog) -> None:
    add(log, {"ip": "a", "user": ["anna", "li"]}, {"ip": "b", "user": ["li", "mira"]})
    for by, groups in ((None, 1), ("ip", 2)):
        document = counts_json(log.counts(Filter(), by=by, distinct="user"))
        assert (document["total_distinct"], document["groups"], document["distinct"]) == (3, groups, groups)


@pytest.mark.parametrize(
    ("every", "timezone", "starts"),
    [
        ("1mo", None, ["2025-03-01T00:00:00.000Z", "2025-04-01T00:00:00.000Z"]),
        ("3mo", "Asia/Shanghai", ["2024-10-01T00:00:00.000+08:00", "2025-01-01T00:00:00.000+08:00"]),
        ("1d", "Asia/Kathmandu", ["2025-03-14T00:00:00.000+05:45", "2025-03-15T00:00:00.000+05:45"]),
        ("1d", "+05:20", ["2025-03-14T00:00:00.000+05:20", "2025-03-15T00:00:00.000+05:20"]),
        # Days of 23 and 25 hours, a day without a midnight, and one with two
        ("1d", "America/New_York", ["2025-03-09T00:00:00.000-05:00", "2025-03-10T00:00:00.000-04:00"]),
        ("1d", "America/New_York", ["2025-11-02T00:00:00.000-04:00", "2025-11-03T00:00:00.000-05:00"]),
        ("1d", "America/Havana", ["2025-03-08T00:00:00.000-05:00", "2025-03-09T01:00:00.000-04:00"]),
        ("1d", "America/Havana", ["2025-11-01T00:00:00.000-04:00", "2025-11-02T00:00:00.000-04:00"]),
        ("1w", "Pacific/Auckland", ["2025-03-31T00:00:00.000+13:00", "2025-04-07T00:00:00.000+12:00"]),
        ("1y", "-03:30", ["2024-01-01T00:00:00.000-03:30", "2025-01-01T00:00:00.000-03:30"]),
    ],
)
def test_periods_follow_the_local_calendar(
    log: SearchedLog, every: str, timezone: str | None, starts: list[str]
) -> None:
    first_ms, second_ms = (1000 * int(datetime.fromisoformat(start).timestamp()) for start in starts)
    add(log, *({"time": time_ms, "ip": "a"} for time_ms in (first_ms, second_ms - 1, second_ms)))
    log.build()
    for scan, by in product((False, True), (None, "ip")):
        counts = log.counts(Filter(clock="event"), every=every, timezone=timezone, by=by, scan=scan)
        rows: Any = counts_json(counts)["rows"]
        assert [(row["time"], row["count"]) for row in rows] == list(zip(starts, [2, 1], strict=True))
    assert not log.index.suspects


def test_timezone_applies_to_the_dates_of_a_range() -> None:
    match = Filter.of(since="2025-03-14", until="2025-03-15T00:00Z", timezone="Asia/Shanghai")
    assert match == Filter.of(since="2025-03-13T16:00Z", until="2025-03-15T00:00Z", timezone="Asia/Shanghai")
