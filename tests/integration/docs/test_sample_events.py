"""Test that the sample events match the README's walkthrough, regardless of the weekday on which `make run` starts."""

from __future__ import annotations

from collections import Counter
from datetime import date

import pytest

from scripts.sample_events import FIRST_IP, SECOND_ACCOUNT, SECOND_IP, sample_events


@pytest.mark.parametrize("day", range(1, 8))
def test_the_month_has_one_break_in_that_no_label_reveals(day: int) -> None:
    events = sample_events(date(2025, 5, day))

    assert len(events) == 20_000
    assert all(f"2025-04-0{day}" < event["time"] < f"2025-05-0{day}" for event in events)
    failures = Counter(event["ip"] for event in events if event["outcome"] == "failure")
    assert failures.most_common(1) == [(FIRST_IP, 412)]
    assert {event["user"] for event in events if event["ip"] == SECOND_IP} == {SECOND_ACCOUNT}

    def kinds(*, of_intruder: bool) -> set[tuple[str, ...]]:
        """Return the action, the outcome and the field names of the intruder's events, or of all others."""
        chosen = [event for event in events if (event["ip"] in (FIRST_IP, SECOND_IP)) == of_intruder]
        return {(event["action"], event["outcome"], *event) for event in chosen}

    assert kinds(of_intruder=True) < kinds(of_intruder=False)


def test_the_same_day_gives_the_same_events() -> None:
    assert sample_events(date(2025, 5, 1)) == sample_events(date(2025, 5, 1))
