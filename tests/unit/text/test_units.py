"""Test that all options use the same duration syntax."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from replicad.cli.tokens import lifetime
from replicad.text.units import DAY_S, parse_duration, parse_filter_time, parse_period
from replicad.text.zones import parse_zone


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("2000ms", 2), ("30s", 30), ("1.5h", 5400), ("1 d", DAY_S), ("2w", 14 * DAY_S), ("1y", 366 * DAY_S)],
)
def test_a_duration_means_the_same_everywhere(text: str, seconds: int) -> None:
    now = datetime(2027, 1, 31, tzinfo=UTC)
    age_s = (now - parse_filter_time(text, now=now)).total_seconds()
    assert parse_duration(text) == parse_period(text) == lifetime(text) == age_s == seconds


@pytest.mark.parametrize(
    ("text", "zone", "expected"),
    [
        ("today", "UTC", "2025-03-30T00:00Z"),
        ("today", "Europe/Berlin", "2025-03-31T00:00+02:00"),
        ("yesterday", "Europe/Berlin", "2025-03-30T00:00+01:00"),  # a day of 23 hours
        ("1mo", "UTC", "2025-02-28T22:30Z"),
        ("1mo ago", "Europe/Berlin", "2025-02-28T00:30+01:00"),
        ("-15mo", "UTC", "2023-12-30T22:30Z"),
    ],
)
def test_days_and_months_follow_the_calendar_of_the_zone(text: str, zone: str, expected: str) -> None:
    now = datetime(2025, 3, 30, 22, 30, tzinfo=UTC)
    assert parse_filter_time(text, now=now, zone=parse_zone(zone)) == datetime.fromisoformat(expected)
