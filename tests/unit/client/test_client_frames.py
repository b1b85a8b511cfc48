"""Tests for delivering a frame's results and errors to the waiting callers."""

from __future__ import annotations

import asyncio

import pytest

from replicad.client import PostResult
from replicad.client.post.frames import MAX_MARGIN_S, BulkFrame, CallsFrame, LaneKey, final_error, timeout_error
from replicad.client.post.messages import Content
from replicad.client.results import outcomes_of
from replicad.client.types import Posted
from replicad.errors import (
    SERVICE_ERRORS,
    Applied,
    IdConflict,
    NotMaster,
    OutcomeUnknown,
    PeerError,
    ServiceError,
    TooLarge,
    Unauthorized,
    Unavailable,
)
from replicad.log.record import id_fault
from replicad.log.results import FrameResult, Run
from replicad.wire.posts import decode_post_frame

KEY = LaneKey("2", 10.0)


def calls_frame(*ids: str) -> CallsFrame:
    frame = CallsFrame(KEY, deadline=10.0)
    for each in ids:
        frame.add(each, each.encode(), b"", asyncio.get_running_loop().create_future())
    return frame


def bulk_frame(*ids: str) -> BulkFrame:
    payloads = [each.encode() for each in ids]
    waiter: asyncio.Future[list[PostResult]] = asyncio.get_running_loop().create_future()
    return BulkFrame(KEY, Content(list(ids), payloads, [], sum(map(len, ids))), deadline=10.0, waiter=waiter)


def test_a_single_run_result_gives_each_message_its_offset() -> None:
    result = FrameResult(1, (Run(0, 2, 70, False),), nodes=2)
    assert outcomes_of(["a", "b"], result) == [Posted("a", 70, False, 2), Posted("b", 71, False, 2)]


def test_runs_and_errors_in_any_order_are_matched_to_their_messages() -> None:
    conflict = IdConflict("taken")
    result = FrameResult(1, (Run(2, 1, 9, True), Run(0, 1, 70, False)), ((1, conflict),), nodes=3)
    assert outcomes_of(["a", "b", "c"], result) == [Posted("a", 70, False, 3), conflict, Posted("c", 9, True, 3)]


@pytest.mark.parametrize(
    "result",
    [
        FrameResult(1),
        FrameResult(1, (Run(0, 1, 5, False),)),
        FrameResult(1, (Run(0, 3, 5, False),)),
        FrameResult(1, (Run(1, 2, 5, False),)),
        FrameResult(1, (Run(0, 2, 5, False), Run(1, 1, 9, False))),
        FrameResult(1, (Run(0, 2, 5, False),), ((1, IdConflict()),)),
        FrameResult(1, (Run(0, 1, 5, False),), ((0, IdConflict()),)),
        FrameResult(1, (Run(0, 1, 5, False),), ((2, IdConflict()),)),
    ],
)
def test_result_that_misses_or_repeats_a_message_is_rejected(result: FrameResult) -> None:
    with pytest.raises(PeerError, match="frame 1"):
        outcomes_of(["a", "b"], result)


async def test_each_caller_gets_an_error_instance_of_its_own() -> None:
    frame = calls_frame("a", "b")
    frame.fail(Unavailable("down"))
    first, second = (waiter.exception() for waiter in frame.waiters)
    assert isinstance(first, Unavailable)
    assert isinstance(second, Unavailable)
    assert (first.id, second.id) == ("a", "b")


async def test_a_cancelled_caller_does_not_affect_the_others() -> None:
    frame = calls_frame("a", "b")
    frame.waiters[0].cancel()
    frame.settle([Posted("a", 1, False, 2), Posted("b", 2, False, 2)])
    assert frame.waiters[1].result() == Posted("b", 2, False, 2)


async def test_only_the_first_response_to_a_frame_counts() -> None:
    frame = bulk_frame("a")
    frame.settle([Posted("a", 1, False, 2)])
    frame.fail(Unavailable())
    assert frame.waiter.result() == [Posted("a", 1, False, 2)]


async def test_each_error_of_a_bulk_frame_has_the_id_of_its_message() -> None:
    frame = bulk_frame("a", "b", "c")
    frame.settle([Posted("a", 1, False, 2), *[IdConflict()] * 2])
    assert [(each.id, type(each)) for each in frame.waiter.result()] == [
        ("a", Posted),
        ("b", IdConflict),
        ("c", IdConflict),
    ]


async def test_messages_without_an_id_get_a_stable_one_when_first_sent() -> None:
    def ids(frame: CallsFrame) -> list[str]:
        data = frame.encode(now=0)
        return list(decode_post_frame(data, payload_bytes=9, frame_bytes=9).messages.ids)

    frame = calls_frame("", "mine", "")
    first, own, last = ids(frame)
    assert own == "mine"
    assert id_fault(first) is None
    assert id_fault(last) is None
    assert first < last
    assert ids(frame) == frame.ids == [first, "mine", last]
    [part] = frame.split([2])
    assert ids(part) == [last]


async def test_an_error_in_a_shared_frame_refers_to_the_message_of_its_caller() -> None:
    frame = calls_frame("a", "b")
    frame.settle([Posted("a", 1, False, 2), IdConflict("b is taken")])
    error = frame.waiters[1].exception()
    assert isinstance(error, IdConflict)
    assert error.id == "b"


async def test_the_parts_of_a_split_frame_keep_its_messages_and_history() -> None:
    for whole in (calls_frame("a", "b", "c"), bulk_frame("a", "b", "c")):
        whole.maybe_applied, whole.tries = True, 3
        first, second = whole.split([0], [1, 2])
        assert (first.ids, second.ids, second.payloads) == (["a"], ["b", "c"], [b"b", b"c"])
        assert (first.size_bytes, second.size_bytes, second.maybe_applied, second.tries) == (1, 2, True, 3)
        assert whole.done


async def test_the_parts_of_a_split_bulk_frame_resolve_the_original() -> None:
    whole = bulk_frame("a", "b")
    first, second = whole.split([0], [1])
    second.settle([Posted("b", 2, False, 2)])
    first.settle([Posted("a", 1, False, 2)])
    assert await whole.waiter == [Posted("a", 1, False, 2), Posted("b", 2, False, 2)]


async def test_a_split_bulk_frame_has_its_results_once_all_parts_are_done() -> None:
    whole = bulk_frame("a", "b")
    first, second = whole.split([0], [1])
    second.fail(TooLarge("b is too large"))
    await asyncio.sleep(0)
    assert not whole.waiter.done()
    first.settle([Posted("a", 1, False, 2)])
    assert [(each.id, type(each)) for each in await whole.waiter] == [("a", Posted), ("b", TooLarge)]


async def test_the_timeout_sent_is_the_remaining_time_minus_a_margin() -> None:
    def timeout_ms(now: float) -> int:
        data = calls_frame("a").encode(now=now)
        return decode_post_frame(data, payload_bytes=1, frame_bytes=0).timeout_ms

    assert timeout_ms(9.0) == 900
    assert timeout_ms(0.0) == 1000 * (10 - MAX_MARGIN_S)
    assert timeout_ms(11.0) == 1
    assert timeout_ms(-1e9) == (1 << 32) - 1


async def test_headers_are_sent_only_when_a_message_has_any() -> None:
    def headers(frame: CallsFrame) -> list[bytes]:
        return list(decode_post_frame(frame.encode(now=0), payload_bytes=9, frame_bytes=9).messages.headers)

    frame = calls_frame("a", "b")
    assert headers(frame) == []
    frame.headers[1] = b"\x01k\x00\x01v"
    assert headers(frame) == [b"", b"\x01k\x00\x01v"]


@pytest.mark.parametrize("kind", SERVICE_ERRORS.values())
async def test_rejection_never_says_not_applied_after_an_uncertain_attempt(kind: type[ServiceError]) -> None:
    frame = calls_frame("a")
    assert final_error(frame, kind(), 0).applied is kind.applied
    frame.maybe_applied = True
    if kind.applied is Applied.NO and kind is not IdConflict:
        assert final_error(frame, kind(), 0).applied is Applied.UNKNOWN
    else:
        assert final_error(frame, kind(), 0).applied is kind.applied


async def test_timeout_without_an_uncertain_attempt_raises_the_last_rejection() -> None:
    frame = calls_frame("a")
    nothing = timeout_error(frame, None)
    assert (type(nothing), nothing.applied) == (Unavailable, Applied.NO)
    of_client = timeout_error(frame, Unauthorized("who?"))
    assert (type(of_client), of_client.message) == (Unauthorized, "who?")


async def test_timeout_with_pending_attempt_is_unknown_and_names_rejection() -> None:
    frame = calls_frame("a")
    frame.maybe_applied = True
    error = timeout_error(frame, NotMaster("not me"))
    assert (type(error), error.applied) == (OutcomeUnknown, Applied.UNKNOWN)
    assert "not me" in error.message
