"""Tests for the log checks in tests/packaging/loader.py."""

from __future__ import annotations

from tests.packaging.loader import Acknowledged, faults, longest_pause_s

ANSWERS = [Acknowledged("a", 3, 10.0), Acknowledged("b", 5, 10.5), Acknowledged("c", 6, 13.0)]
LOG = {2: "another", 3: "a", 4: "unanswered", 5: "b", 6: "c"}


def test_a_log_with_each_acknowledged_message_at_its_offset_passes() -> None:
    assert list(faults(ANSWERS, LOG)) == []


def test_a_missing_message_is_reported() -> None:
    assert list(faults(ANSWERS, LOG | {5: "x"})) == ["b, acknowledged at 5, stands at no offset"]


def test_a_duplicate_message_is_reported() -> None:
    assert list(faults(ANSWERS, LOG | {7: "b"})) == ["b, acknowledged at 5, stands at [5, 7]"]


def test_a_message_at_the_wrong_offset_is_reported() -> None:
    assert list(faults(ANSWERS, {3: "a", 5: "c", 6: "b"})) == [
        "b, acknowledged at 5, stands at [6]",
        "c, acknowledged at 6, stands at [5]",
    ]


def test_longest_pause_is_measured_between_responses_sorted_by_time() -> None:
    assert longest_pause_s(ANSWERS) == 2.5
    assert longest_pause_s(ANSWERS[:1]) == 0.0
