"""Test that one time zone applies to a whole request, and that equal numbers match however they are written."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from replicad.client.read.counting import counts_json
from replicad.client.streams import filter_of
from replicad.query.filters import Filter
from replicad.search.index.splits import IndexLimits
from replicad.text.periods import Periods
from tests.support.searching import SearchedLog

NEW_YORK = "America/New_York"
LogOf = Callable[..., SearchedLog]


@pytest.fixture(params=["scanned", "indexed"])
def log_of(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[LogOf]:
    with closing(SearchedLog(tmp_path, IndexLimits(min_records=1))) as log:

        def fill(field: str, *values: str) -> SearchedLog:
            log.add([(json.dumps({field: value}).encode(), {}) for value in values])
            if request.param == "indexed":
                log.build()
            return log

        yield fill


@pytest.mark.parametrize("field", ["@event_time", "time"])
def test_times_in_a_query_use_the_zone(log_of: LogOf, field: str) -> None:
    # The first two are the ends of a day of 25 hours.
    log = log_of("time", "2025-11-02T00:00:00-04:00", "2025-11-02T23:59:59-05:00", "2025-11-03T00:00:00-05:00")
    for condition, expected in (
        ("2025-11-02", 2),
        (">2025-11-02", 1),
        ("<2025-11-02T23:00", 1),
        ("<2025-11-03T05:00Z", 2),
    ):
        assert log.counts(Filter.of(query=f"{field}:{condition}", timezone=NEW_YORK)).total == expected
    assert log.counts(Filter.of(query=f"{field}:2025-11-02")).total == 1


def test_a_value_without_a_zone_equals_the_same_date_in_a_query(log_of: LogOf) -> None:
    log = log_of("due", "2025-03-14", "2025-03-14 23:00:00", "2025-03-15")
    assert log.counts(Filter.of(query="due:2025-03-14", timezone=NEW_YORK)).total == 2
    assert log.counts(Filter.of(query="due:<9999-12-31 due:<=9999-12-31", timezone=NEW_YORK)).total == 3


@pytest.mark.parametrize(
    ("timezone", "every", "rows"),
    [
        (
            NEW_YORK,
            "1h",
            {"00:00:00.000-04:00": 1, "01:00:00.000-04:00": 1, "01:00:00.000-05:00": 1, "06:00:00.000-05:00": 1},
        ),
        (NEW_YORK, "6h", {"00:00:00.000-04:00": 3, "06:00:00.000-05:00": 1}),
        ("Asia/Kolkata", "1h", {"09:00:00.000+05:30": 1, "11:00:00.000+05:30": 2, "16:00:00.000+05:30": 1}),
        ("Asia/Kathmandu", "10m", {f"{time}:00.000+05:45": 1 for time in ("09:50", "11:20", "11:50", "16:50")}),
    ],
)
def test_short_periods_follow_the_clocks_of_the_zone(
    log_of: LogOf, timezone: str, every: str, rows: dict[str, int]
) -> None:
    log = log_of("time", *(f"2025-11-02T{time}:00Z" for time in ("04:10", "05:40", "06:10", "11:10")))
    counts: Any = counts_json(log.counts(Filter(clock="event"), every=every, timezone=timezone))
    assert {row["time"].removeprefix("2025-11-02T"): row["count"] for row in counts["rows"]} == rows


@pytest.mark.parametrize(
    ("numbers", "equal"),
    [
        ((100, 100.0, Decimal("100.00"), Decimal("1E+2")), ["100", "100.0", "1e2", "0.1E3", "+0100.00", "1000e-1"]),
        ((-0.25, Decimal("-0.250")), ["-0.25", "-.250", "-2.5e-1"]),
        ((0, 0.0), ["0", "-0.0", "0e5"]),
        ((10**20 + 1,), ["100000000000000000001"]),
    ],
)
def test_where_matches_equal_numbers(log_of: LogOf, numbers: tuple[object, ...], equal: list[str]) -> None:
    log = log_of("v", *equal, "1", "1000", "1e3", "-100", "100.01", "100.", "0.25", "100 ", "100000000000000000000")
    for number in numbers:
        assert log.counts(filter_of({"where": {"v": number}}, default_stream="")).total == len(equal)


def test_hours_start_on_the_local_hour_after_a_shift_of_thirty_minutes() -> None:
    hours = Periods(3_600_000, timezone="Australia/Lord_Howe")
    shift_ms = 1_775_314_800_000  # 2026-04-04T15:00Z
    for hour in (*range(-14, -1), *range(2, 14)):
        assert ":00:00" in hours.start_text(hours.start_at(shift_ms + hour * 3_600_000 + 60_000))
