"""Tests for validating messages and splitting them into frames."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator
from typing import Any

import pytest

from replicad.client.ids import UuidV7Source
from replicad.client.post.messages import (
    FIRST_READ,
    FRAME_BYTES,
    FRAME_MESSAGES,
    BulkMessage,
    Content,
    checked_id,
    headers_bytes,
    iter_frames,
    payload_bytes,
)
from replicad.client.types import NewMessage
from replicad.errors import BadRequest
from replicad.log.record import encode_headers

IDS = UuidV7Source()


def frames_of(messages: Iterable[BulkMessage], ids: UuidV7Source) -> Iterator[Content]:
    for part in iter_frames(messages, ids):
        assert isinstance(part, Content), part
        yield part


def test_bytes_text_and_whole_messages_may_be_mixed() -> None:
    [content] = frames_of([b"a", "é", NewMessage("c", id="mine", headers={"k": "v"})], IDS)
    assert content.payloads == [b"a", "é".encode(), b"c"]
    assert content.ids[2] == "mine"
    assert len(set(content.ids)) == 3
    assert content.headers == [b"", b"", encode_headers({"k": "v"})]
    assert content.size_bytes == 4 + len(content.headers[2])


def test_messages_without_headers_produce_no_header_list() -> None:
    [content] = frames_of([NewMessage("a"), "b"], IDS)
    assert content.headers == []


def test_equal_headers_are_encoded_once_and_a_reused_dict_counts_as_it_was() -> None:
    def messages() -> Iterator[NewMessage]:
        headers = {}
        for user in "aba":
            headers["user"] = user
            yield NewMessage(b"", headers=headers)

    [content] = frames_of(messages(), IDS)
    assert content.headers == [encode_headers({"user": user}) for user in "aba"]
    assert content.headers[0] is content.headers[2]


@pytest.mark.parametrize(
    ("field", "wrong"),
    [
        *(("id", wrong) for wrong in ("", "x" * 129, "é", "\n", "replicad:x", 7.5, b"x")),
        *(("headers", wrong) for wrong in ({"k": ["v"]}, {"k": 1}, {1: "v", "k": "v"}, {"replicad:k": "v"}, ["k"])),
    ],
)
def test_an_invalid_message_among_others_gets_the_error_of_a_single_post(field: str, wrong: Any) -> None:
    check = checked_id if field == "id" else headers_bytes
    with pytest.raises(BadRequest) as alone:
        check(wrong)
    valid = NewMessage(b"", "not-replicad:x", {"k": "v"})
    before, error, after = iter_frames([valid, NewMessage(b"", **{field: wrong}), valid], IDS)
    assert before == after == next(frames_of([valid], IDS))
    assert repr(error) == repr(alone.value)


def test_any_bytes_like_object_is_a_payload() -> None:
    assert [payload_bytes(each) for each in (b"a", bytearray(b"b"), memoryview(b"c"), "d")] == [b"a", b"b", b"c", b"d"]


@pytest.mark.parametrize("wrong", [None, 7, ["x"], "\ud800"])
def test_an_invalid_payload_is_a_bad_request(wrong: object) -> None:
    with pytest.raises(BadRequest, match="payload"):
        payload_bytes(wrong)


@pytest.mark.parametrize("wrong", ["", "x" * 129, "é", "replicad:x"])
def test_an_invalid_id_is_a_bad_request(wrong: str) -> None:
    with pytest.raises(BadRequest):
        checked_id(wrong)


@pytest.mark.parametrize("wrong", [{"": "v"}, {"k": "v" * 5000}, {"\ud800": "v"}])
def test_headers_beyond_their_limits_are_a_bad_request(wrong: dict[str, str]) -> None:
    with pytest.raises(BadRequest, match="headers"):
        headers_bytes(wrong)


def test_frames_hold_all_messages_in_order_within_the_limits() -> None:
    messages = [bytes([index % 256]) * (index * 7919 % 3000) for index in range(9000)]
    frames = list(frames_of(messages, IDS))
    assert list(itertools.chain.from_iterable(frame.payloads for frame in frames)) == messages
    assert all(frame.size_bytes == sum(map(len, frame.payloads)) <= FRAME_BYTES for frame in frames)
    ids = list(itertools.chain.from_iterable(frame.ids for frame in frames))
    assert ids == sorted(set(ids))


def test_frames_of_small_messages_soon_reach_full_size() -> None:
    sizes = [len(frame.ids) for frame in frames_of([b"x"] * 20_000, IDS)]
    assert max(sizes) == FRAME_MESSAGES
    assert len(sizes) < 12


def test_a_message_larger_than_a_frame_is_sent_alone() -> None:
    large = b"x" * (FRAME_BYTES + 1)
    frames = list(frames_of([b"a", large, b"b", large, large], IDS))
    assert [len(frame.ids) for frame in frames] == [1, 1, 1, 1, 1]


def test_headers_count_towards_the_frame_size() -> None:
    headers = {f"k{index}": "v" * 4000 for index in range(60)}
    parts = list(frames_of([NewMessage(b"x", headers=headers)] * 6, IDS))
    assert [len(part.ids) for part in parts] == [4, 2]
    assert sum(part.size_bytes for part in parts) == 6 * (1 + len(encode_headers(headers)))


def test_large_messages_are_read_only_a_few_ahead() -> None:
    read = 0

    def messages() -> Iterator[bytes]:
        nonlocal read
        while True:
            read += 1
            yield b"x" * (FRAME_BYTES // 2)

    frames = frames_of(messages(), IDS)
    for _ in range(FIRST_READ):
        next(frames)
    before = read
    next(frames)
    next(frames)
    assert read - before <= 4


def test_an_empty_input_yields_no_frame() -> None:
    assert list(frames_of([], IDS)) == []
