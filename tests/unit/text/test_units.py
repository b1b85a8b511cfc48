"""Test that all options use the same duration syntax."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from replicad.cli.tokens import lifetime
from replicad.text.units import DAY_S, parse_duration, parse_filter_time, parse_period


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("2000ms", 2), ("30s", 30), ("1.5h", 5400), ("1 d", DAY_S), ("2w", 14 * DAY_S), ("1y", 366 * DAY_S)],
)
def test_a_duration_means_the_same_everywhere(text: str, seconds: int) -> None:
    now = datetime(2027, 1, 31, tzinfo=UTC)
    age_s = (now - parse_filter_time(text, now=now)).total_seconds()
    assert parse_duration(text) == parse_period(text) == lifetime(text) == age_s == seconds
