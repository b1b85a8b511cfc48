"""Test that guessing content through ID conflicts is throttled without making legitimate writers time out."""

from __future__ import annotations

import pytest

from replicad.core.guesses import CONFLICT_S
from replicad.log.results import Comparison, FrameResult, Run
from replicad.server.services.post.conflicts import BURST, MAX_DELAY_S, ConflictThrottle

WRONG = Comparison("reset", 7, is_conflict=True)
RIGHT = WRONG._replace(is_conflict=False)


def last_delay_s(*frames: list[Comparison]) -> float:
    throttle = ConflictThrottle()
    return [throttle.charge("till", FrameResult(comparisons=frame), now=0) for frame in frames][-1]


@pytest.mark.parametrize("last", [RIGHT, WRONG])
def test_batched_and_concurrent_guesses_take_equally_long_right_or_wrong(last: Comparison) -> None:
    guesses = [*[WRONG] * 60, last]
    expected_s = pytest.approx((60 - BURST) * CONFLICT_S)
    assert last_delay_s(guesses) == expected_s
    assert last_delay_s(*([guess] for guess in guesses)) == expected_s


def test_reused_ids_cause_only_a_short_delay() -> None:
    restarted_counter = [WRONG._replace(offset=offset) for offset in range(5000)]
    constant_id = [WRONG] * 5000
    for frame in restarted_counter, constant_id:
        assert last_delay_s(frame, frame, frame) == MAX_DELAY_S


def test_retries_and_occasional_conflicts_are_not_delayed() -> None:
    assert last_delay_s([RIGHT] * 5000, [RIGHT] * 5000) == 0
    assert last_delay_s([WRONG] * 10, [WRONG]) == 0


def test_guessing_delays_neither_new_messages_nor_other_principals_nor_later_retries() -> None:
    throttle = ConflictThrottle()
    assert throttle.charge("till", FrameResult(comparisons=[WRONG] * 5000), now=0)
    assert not throttle.charge("till", FrameResult(runs=[Run(0, 1, 8, duplicate=False)]), now=0)
    assert not throttle.charge("shop", FrameResult(comparisons=[WRONG]), now=0)
    assert not throttle.charge("till", FrameResult(runs=[Run(0, 1, 8, duplicate=True)]), now=MAX_DELAY_S)
