"""Tests for tracking record ages, from which the master computes a worker's lag."""

import pytest

from replicad.core import size_history


def test_the_age_of_a_record_counts_from_when_the_log_first_had_it() -> None:
    log = size_history.SizeHistory()
    for size, now in ((10, 1.0), (10, 2.0), (15, 50.0)):
        log.record(size, now)
    assert [log.age_s(offset, 60.0) for offset in (0, 9, 10, 14, 15)] == [59.0, 59.0, 10.0, 10.0, 0.0]


def test_old_ages_stay_nearly_exact_in_bounded_memory() -> None:
    log, end = size_history.SizeHistory(), 5 * size_history.MARKS
    for second in range(end):
        log.record(second + 1, second)
    assert len(log._marks) <= size_history.MARKS
    for offset in range(0, end, 97):
        assert log.age_s(offset, end) == pytest.approx(end - offset, rel=3 * size_history.PRECISION)
