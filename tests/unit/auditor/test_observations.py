"""Tests for detecting early deletion from the auditor's observations."""

from __future__ import annotations

import pytest

from replicad.auditor.observations import Drop, Observation, Observations, observations_of

HOUR_S = 3600


@pytest.mark.parametrize(("hours", "is_early"), [(1, True), (22, True), (23, False), (24, False)])
def test_a_drop_is_early_two_hours_before_its_time_at_the_latest(hours: int, is_early: bool) -> None:
    """A run every five minutes, and a record every second: a size is also a time."""
    sightings = Observations()
    for now_s in range(0, 48 * HOUR_S, 300):
        sightings = sightings.after(Observation(now_s, now_s), Drop(now_s, 0))
    assert len(sightings.sizes) < 60
    now_s = 48 * HOUR_S
    sightings = sightings.after(Observation(now_s, now_s), Drop(now_s, now_s - hours * HOUR_S))
    assert (sightings.early_drop(24 * HOUR_S) is not None) is is_early


def test_a_drop_is_judged_by_the_time_at_which_it_was_first_seen() -> None:
    sightings = Observations()
    for now_s, size, begin in ((0, 10, 0), (60, 20, 15), (1000 * HOUR_S, 20, 15)):
        sightings = observations_of(sightings.after(Observation(now_s, size), Drop(now_s, begin)).encode())
    assert sightings.early_drop(24 * HOUR_S) == (range(10, 15), 60)
