"""Test how long concurrent unary posts wait for each other."""

from __future__ import annotations

import math
from itertools import count

import pytest

from replicad.server.services.post.unary import CHECK_S, GATHER_S, HOLD_S, MAX_POSTS, Round


@pytest.mark.parametrize(("expected", "posts"), [(0, 1), (1, 1), (4, 4), (1000, MAX_POSTS)])
def test_a_round_ends_with_the_last_expected_post(expected: int, posts: int) -> None:
    gathered = Round(expected=expected, now=0)
    assert next(number for number in count(1) if gathered.add(in_progress=number)) == posts


@pytest.mark.parametrize(
    ("callers", "commit_lag", "is_trickling", "longest_s"),
    [
        pytest.param(64, 0, False, CHECK_S, id="the other callers have left"),
        pytest.param(64, 0, True, GATHER_S, id="a trickle"),
        pytest.param(4, 2, False, 4 * CHECK_S, id="later batches are not awaited"),
        pytest.param(4, 1000, False, HOLD_S, id="no majority"),
        pytest.param(2, 1000, False, CHECK_S, id="few callers on a slow link"),
    ],
)
def test_an_incomplete_round_ends_in_time(callers: int, commit_lag: int, is_trickling: bool, longest_s: float) -> None:
    gathered = Round(expected=callers, now=0)
    for checks in count(1):
        for _ in range((checks == 1) + is_trickling):
            assert not gathered.add(in_progress=callers)
        if gathered.is_over(tip=checks + commit_lag, commit_size=checks, now=checks * CHECK_S):
            break
    assert checks == math.ceil(longest_s / CHECK_S)
