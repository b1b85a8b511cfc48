"""Tests for post validation. A rejection must identify the invalid message and suggest a fix."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from replicad.errors import BadRequest, IdConflict, NotMaster, PeerError, TooLarge
from replicad.log.record import MAX_HEADERS, Messages, encode_headers
from replicad.log.results import FrameResult, Run
from replicad.log.splice import bytes_field
from replicad.v1.log_pb2 import PostRequest
from replicad.wire.posts import (
    FRAME_HEADERS,
    FrameError,
    PostFrame,
    decode_post_frame,
    decode_post_results,
    encode_post_frame,
    encode_post_results,
)
from replicad.wire.public import decode_list, decode_post
from replicad.wire.v1 import log_pb2

LABELS = encode_headers({"kind": "order"})


def decode(data: bytes, *, payload_bytes: int = 100, frame_bytes: int = 200) -> PostFrame:
    return decode_post_frame(data, payload_bytes=payload_bytes, frame_bytes=frame_bytes)


def frame(ids: Sequence[str], payloads: Sequence[bytes] | None = None, headers: Sequence[bytes] = ()) -> bytes:
    if payloads is None:
        payloads = [b"p"] * len(ids)
    return encode_post_frame(9, ids, payloads, headers, write_concern="majority", timeout_ms=1500)


def refusal(data: bytes) -> FrameError:
    with pytest.raises(FrameError) as caught:
        decode(data)
    assert caught.value.sequence == 9
    return caught.value


def test_a_frame_round_trips() -> None:
    assert decode(frame(["a", "b"], [b"", b"xy"], [b"", LABELS])) == PostFrame(
        9, Messages(["a", "b"], [b"", b"xy"], [b"", LABELS], 2 + len(LABELS)), "majority", 1500
    )


def test_all_empty_headers_decode_as_no_headers() -> None:
    assert decode(frame(["a", "b"], None, [b"", b""])).messages.headers == []


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (frame([]), "no message"),
        (frame(["a"], [b"x", b"y"]), "1 IDs, 2 payloads"),
        (frame(["a", "b"], None, [LABELS]), "1 headers"),
        (frame(["a", ""]), "message 1: ID must be 1 to 128 characters long, not 0"),
        (frame(["a", "b" * 129]), "message 1: ID must be 1 to 128 characters long, not 129"),
        (frame(["a", "b", "é"]), "message 2: ID 'é' is not printable ASCII"),
        (frame(["b", "a\n"]), "message 1: ID 'a\\n'"),
        (frame(["a", "replicad:epoch:3"]), "message 1: ID 'replicad:epoch:3'"),
        (frame(["a", "b"], None, [b"", LABELS[:-1]]), "message 1: headers are malformed"),
        (frame(["a", "b"], None, [LABELS + LABELS, b""]), "message 0: header keys are duplicated or not sorted"),
        (frame(["a"], None, [encode_headers({"replicad:x": "1"})]), "'replicad:x' starts with 'replicad:'"),
        (frame(["a"], None, [encode_headers({"replicad:encrypted": "yes"})]), "has an invalid value"),
    ],
)
def test_invalid_frame_is_rejected_with_its_sequence_and_message_index(data: bytes, words: str) -> None:
    error = refusal(data).error
    assert isinstance(error, BadRequest)
    assert words in str(error)


def test_the_encryption_header_and_a_reserved_prefix_elsewhere_are_accepted() -> None:
    good = [
        encode_headers({"replicad:encrypted": "fernet:" + "-aZ_9" * 8 + "abc"}),
        encode_headers({"my-replicad:": ""}),
    ]
    assert decode(frame(["a", "b"], None, good)).messages.headers == good


def test_reserved_header_in_a_single_post_is_rejected_with_a_remedy() -> None:
    request = PostRequest(id="a", headers={"replicad:mine": "1"}).SerializeToString()
    with pytest.raises(BadRequest, match=r"'replicad:mine' starts with 'replicad:', .*; rename it"):
        decode_post(request, payload_bytes=10, frame_bytes=1 << 20)


def test_the_reserved_prefix_inside_or_across_ids_is_accepted() -> None:
    assert decode(frame(["my-replicad:1", "repli", "cad:2"])).messages.ids == ["my-replicad:1", "repli", "cad:2"]


def test_payload_over_the_limit_is_rejected_by_index_with_the_limit_named() -> None:
    error = refusal(frame(["a", "b"], [b"x" * 100, b"x" * 101])).error
    assert isinstance(error, TooLarge)
    assert "message 1" in str(error)
    assert "limits.payload on every node" in str(error)


@pytest.mark.parametrize(
    ("data", "told"),
    [
        (frame(["a"], [b"x" * 101]), "the payload is 101 bytes"),
        (frame(["b" * 129]), "ID must be 1 to 128 characters long, not 129"),
        (frame(["a"], None, [LABELS[:-1]]), "headers are malformed"),
    ],
)
def test_the_error_for_a_single_message_has_no_index(data: bytes, told: str) -> None:
    assert str(refusal(data).error).startswith(told)


def test_a_frame_may_hold_its_limit_and_one_largest_payload_but_no_more() -> None:
    full = frame(["a", "b", "c"], [b"x" * 100] * 3)
    assert decode(full).messages.size_bytes == 300
    assert isinstance(refusal(frame(list("abcd"), [b"x" * 100] * 3 + [b"x"])).error, TooLarge)
    assert isinstance(refusal(frame(list("abc"), [b"x" * 100] * 3, [b"", b"", LABELS])).error, TooLarge)


@pytest.mark.parametrize("garbage", [b"\xff\xff\xff", frame(["a"])[:-1], b"\x12\x01\xff"])
def test_an_undecodable_frame_is_a_bad_request(garbage: bytes) -> None:
    with pytest.raises(BadRequest):
        decode(garbage)


def test_a_single_post_is_a_frame_of_one() -> None:
    request = PostRequest(id="a", payload=b"xy", headers={"kind": "order"}, write_concern="2", timeout_ms=7)
    assert decode_post(request.SerializeToString(), payload_bytes=2, frame_bytes=1 << 20) == PostFrame(
        0, Messages(["a"], [b"xy"], [LABELS], 2 + len(LABELS)), "2", 7
    )


@pytest.mark.parametrize(
    "request_message",
    [
        PostRequest(payload=b"x"),
        PostRequest(id="replicad:x"),
        PostRequest(id="a", headers={"": "v"}),
        PostRequest(id="a", headers={"k": "v" * 5000}),
    ],
)
def test_a_bad_single_post_is_a_bad_request(request_message: PostRequest) -> None:
    with pytest.raises(BadRequest):
        decode_post(request_message.SerializeToString(), payload_bytes=2, frame_bytes=1 << 20)


def test_oversized_or_undecodable_single_post_is_rejected() -> None:
    with pytest.raises(TooLarge):
        decode_post(PostRequest(id="a", payload=b"xyz").SerializeToString(), payload_bytes=2, frame_bytes=1 << 20)
    with pytest.raises(BadRequest):
        decode_post(b"\xff", payload_bytes=2, frame_bytes=1 << 20)


def test_results_round_trip() -> None:
    results = [
        FrameResult(1, runs=(Run(0, 3, 70, False), Run(4, 1, 8, True)), nodes=2),
        FrameResult(2, runs=(Run(0, 1, 9, False),), errors=((1, IdConflict("taken", offset=5)),)),
        FrameResult(3, error=NotMaster("ask b", master="b", master_address="127.0.0.1:2")),
    ]
    decoded = decode_post_results(encode_post_results(results))
    assert decoded[0] == results[0]
    assert decoded[1].runs == results[1].runs
    [(index, conflict)] = decoded[1].errors
    assert (index, type(conflict), conflict.message, conflict.offset) == (1, IdConflict, "taken", 5)
    assert isinstance(decoded[2].error, NotMaster)
    assert decoded[2].error.master_address == "127.0.0.1:2"


def test_a_result_with_both_a_frame_error_and_runs_is_malformed() -> None:
    message = log_pb2.PostFrameResults()
    result = message.results.add(sequence=1)
    result.runs.add(count=1)
    result.error.name = "UNAVAILABLE"
    with pytest.raises(PeerError):
        decode_post_results(message.SerializeToString())


def test_frame_with_too_many_headers_is_rejected_even_if_they_are_equal() -> None:
    headers = encode_headers({f"{n:02}": "" for n in range(MAX_HEADERS)})
    count = FRAME_HEADERS // MAX_HEADERS
    assert decode(frame(["a"] * count, headers=[headers] * count), frame_bytes=1 << 20).messages
    with pytest.raises(FrameError, match=f"more than {FRAME_HEADERS} headers"):
        decode(frame(["a"] * (count + 1), headers=[headers] * (count + 1)), frame_bytes=1 << 20)


def test_the_fields_of_a_large_request_are_counted_before_it_is_parsed() -> None:
    """Each request ends with a byte that a parser would reject."""
    assert isinstance(refusal(frame(["a"]) + b"\x12\x00" * (1 << 20) + b"\x07").error, TooLarge)
    with pytest.raises(TooLarge, match="more than 256 fields"):
        decode_post(b"\x1a\x00" * 2000 + b"\x07", payload_bytes=100, frame_bytes=100)
    with pytest.raises(TooLarge, match="more than 256 fields"):
        decode_list(b"".join(bytes_field(4, [b"\x1a\x00" * 2000])) + b"\x07")  # in the filter
    with pytest.raises(BadRequest):
        decode_list(b"\x12\xff\x7f" + bytes(3000))
    most = PostRequest(id="a", headers={f"{n:02}": "v" * 100 for n in range(MAX_HEADERS)}, timeout_ms=1)
    assert decode_post(most.SerializeToString(), payload_bytes=100, frame_bytes=1 << 20).messages
