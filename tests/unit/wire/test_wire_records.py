"""Tests for batch bodies and list responses: encoding, bulk decoding and rejection of inconsistent lists."""

from __future__ import annotations

import copy
import pickle
from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest

from replicad.errors import PeerError
from replicad.log.block import Arrival, Block, EncodedBlock
from replicad.log.body import decode_records, encode_records
from replicad.log.record import LEAF_HEAD, NO_HEADERS_DIGEST, Records, encode_headers, payload_digest
from replicad.log.v1 import body_pb2
from replicad.wire.records import Record, body_records, decode_list_response, encode_list_response
from replicad.wire.v1 import log_pb2
from tests.support.builders import block_from

SALT = b"s" * 16


def leaf(offset: int, message_id: str, *, epoch: int = 1, author: str = "anonymous", payload: bytes = b"p") -> bytes:
    encoded_id, encoded_author = message_id.encode(), author.encode()
    head = LEAF_HEAD.pack(
        1,
        epoch,
        offset,
        1_700_000_000_000,
        len(payload),
        payload_digest(SALT, payload),
        NO_HEADERS_DIGEST,
        len(encoded_id),
        len(encoded_author),
    )
    return head + encoded_id + encoded_author


def records(leaves: Sequence[bytes], headers: Sequence[bytes] = ()) -> Records:
    return Records(list(leaves), SALT * len(leaves), [b"p"] * len(leaves), list(headers))


def encoded_block(leaves: Sequence[bytes], headers: Sequence[bytes] = ()) -> EncodedBlock:
    return block_from(records(leaves, headers))


def test_a_body_round_trips() -> None:
    original = records([leaf(7, "a"), leaf(8, "b")], [b"", encode_headers({"k": "v"})])
    assert decode_records(encode_records(original)) == original


@pytest.mark.parametrize(
    "wrong",
    [
        body_pb2.Records(leaves=[b"l"], salts=SALT, payloads=[]),
        body_pb2.Records(leaves=[b"l"], salts=SALT[:15], payloads=[b"p"]),
        body_pb2.Records(leaves=[b"l"], salts=SALT, payloads=[b"p"], headers=[b"", b""]),
        body_pb2.Records(leaves=[], salts=b"", payloads=[b"p"]),
    ],
)
def test_a_body_with_inconsistent_lists_is_malformed(wrong: body_pb2.Records) -> None:
    with pytest.raises(PeerError) as caught:
        decode_records(wrong.SerializeToString())
    assert caught.value.reason == "malformed"


def test_a_list_response_equals_the_protobuf_encoding() -> None:
    message = log_pb2.Block(first_offset=7, count=1, content=block(7).content)
    expected = log_pb2.ListResponse(commit_size=300, blocks=[message])
    assert encode_list_response(300, [block(7)]) == expected.SerializeToString()


@pytest.mark.parametrize("change", [lambda i: {"epoch": 1 + i // 10}, lambda i: {"author": "ab"[i // 10]}])
def test_epochs_and_authors_that_change_inside_a_body_are_kept(change: Callable[[int], dict[str, object]]) -> None:
    leaves = [leaf(i, f"{i:02}", **change(i)) for i in range(20)]  # type: ignore[arg-type]
    _, [decoded] = decode_list_response(encode_list_response(0, [encoded_block(leaves)]))
    expected = [(1 + i // 10, "anonymous") if "epoch" in change(i) else (1, "ab"[i // 10]) for i in range(20)]
    assert [(record.epoch, record.author) for record in decoded] == expected


@pytest.mark.parametrize(("commit_size", "committed"), [(0, 0), (105, 5), (110, 10), (500, 10)])
def test_records_below_the_commit_size_are_committed(commit_size: int, committed: int) -> None:
    data = encode_list_response(commit_size, [encoded_block([leaf(100 + i, str(i)) for i in range(10)])])
    size, [decoded] = decode_list_response(data)
    assert size == commit_size
    assert [record.committed for record in decoded] == [True] * committed + [False] * (10 - committed)


def test_headers_are_decoded_as_immutable_mappings() -> None:
    data = encode_list_response(0, [encoded_block([leaf(0, "a"), leaf(1, "b")], [encode_headers({"k": "v"}), b""])])
    _, [[with_headers, without]] = decode_list_response(data)
    assert (with_headers.headers, without.headers) == ({"k": "v"}, {})
    with pytest.raises(TypeError):
        with_headers.headers["k"] = "w"  # type: ignore[index]


def test_a_record_survives_pickling() -> None:
    encoded = encode_headers({"kind": "greeting"})
    _, [[record]] = decode_list_response(encode_list_response(1, [encoded_block([leaf(0, "a")], [encoded])]))
    for there in (pickle.loads(pickle.dumps(record)), copy.deepcopy(record)):  # noqa: S301 - our own
        assert type(there) is Record
        assert there == record
        with pytest.raises(TypeError):
            there.headers["kind"] = "other"  # type: ignore[index]


@pytest.mark.parametrize("invalid", [b"short", leaf(0, "a") + b"x", b"\x03" + leaf(0, "a")[1:], leaf(0, "é")])
def test_invalid_leaves_are_malformed(invalid: bytes) -> None:
    with pytest.raises(PeerError) as caught:
        body_records(encode_records(records([invalid])), 0)
    assert caught.value.reason == "malformed"


def block(offset: int, *, record_id: bytes = b"a", headers: bytes = b"", author: bytes = b"shop") -> EncodedBlock:
    return Block(offset, [record_id], [headers], [b"p"], [Arrival(2, 1, 5, author)], SALT).encode()


def test_only_consecutive_blocks_are_joined() -> None:
    """The cursor must see each gap and each repetition."""
    _, lists = decode_list_response(encode_list_response(0, blocks=[block(offset) for offset in (3, 4, 6, 6)]))
    assert [[record.offset for record in joined] for joined in lists] == [[3, 4], [6], [6]]


@pytest.mark.parametrize(
    "wrong",
    [
        block(0, record_id="é".encode()),
        block(0, headers=b"\x05k"),
        block(0, author=b"\xff"),
        replace(block(0), count=0),
        replace(block(0), count=(1 << 32) - 1),
        replace(block(0), content=block(0).content + b"x"),
    ],
)
def test_invalid_blocks_are_malformed(wrong: EncodedBlock) -> None:
    with pytest.raises(PeerError) as caught:
        decode_list_response(encode_list_response(0, blocks=[wrong]))
    assert caught.value.reason == "malformed"


def test_a_response_without_records_is_a_keepalive() -> None:
    assert decode_list_response(encode_list_response(12, [])) == (12, [])


def test_a_record_exposes_its_text_and_whether_it_is_internal() -> None:
    message = body_pb2.Records(
        leaves=[leaf(0, "replicad:epoch:1"), leaf(1, "b")], salts=SALT * 2, payloads=[b"", b"\xff"]
    )
    system, binary = body_records(message.SerializeToString(), 0)
    assert (system.is_system, system.text) == (True, "")
    assert (binary.is_system, binary.text) == (False, None)
