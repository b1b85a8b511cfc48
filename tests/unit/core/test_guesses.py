"""Test that attempts to guess another author's record are limited before any content is compared."""

from __future__ import annotations

from replicad.core.guesses import CONFLICT_S, MAX_GUESSES
from replicad.errors import Applied
from replicad.log.results import FrameResult
from tests.support.post_stage import PostStage

RIGHT = b"4711"
WRONG = b"0000"
FLOOD = [WRONG] * 5 * MAX_GUESSES


def stage_with_secret() -> PostStage:
    stage = PostStage()
    stage.post("code", payloads=[RIGHT], author="shop")
    stage.seal()
    stage.sync()
    return stage


def guess(stage: PostStage, author: str, payloads: list[bytes]) -> FrameResult:
    stage.post(*["code"] * len(payloads), payloads=payloads, author=author)
    while stage.lookups:
        stage.disk()
    stage.sync()
    return stage.responses[stage.tickets]


def test_excess_guesses_get_the_same_result_right_or_wrong() -> None:
    result = guess(stage_with_secret(), "till", [*FLOOD, RIGHT, WRONG])
    *_, (_, right), (_, wrong) = result.errors
    assert not result.runs
    assert right.message == wrong.message
    assert right.applied is wrong.applied is Applied.NO  # otherwise clients would retry or stop
    assert sum(comparison.is_conflict for comparison in result.comparisons) == len(FLOOD) + 2


def test_limit_spans_requests_and_ends_with_the_flood() -> None:
    stage = stage_with_secret()
    guess(stage, "till", FLOOD)
    assert guess(stage, "till", [RIGHT]).errors
    stage.now += 2 * CONFLICT_S
    assert not guess(stage, "till", [RIGHT]).errors


def test_limit_exempts_author_and_retries_by_other_principals() -> None:
    stage = stage_with_secret()
    guess(stage, "till", FLOOD)
    assert guess(stage, "shop", [*FLOOD, RIGHT]).runs
    assert not guess(stage, "renamed-shop", [RIGHT] * len(FLOOD)).errors
