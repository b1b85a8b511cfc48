"""Fuzz targets for leaves, headers, voter lists and batch verification."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache

from replicad.errors import PeerError
from replicad.log.batch import Batch
from replicad.log.body import decode_records
from replicad.log.check import check_batch
from replicad.log.record import (
    LEAF_HEAD,
    MAX_HEADERS,
    decode_headers,
    encode_headers,
    parse_leaf,
)
from replicad.log.tree import Tree
from replicad.log.voters import MAX_IN_FORCE, MAX_VOTERS, EpochLists, lists_in_force, parse_lists
from replicad.wire.frames import decode_batch, encode_batch
from tests.fuzz.registry import Target
from tests.support.builders import CLUSTER, LogBuilder, keyring, messages


def leaf(data: bytes) -> None:
    parsed = parse_leaf(data)
    message_id, author = parsed.id.encode("ascii"), parsed.author.encode()
    assert LEAF_HEAD.pack(*parsed[:7], len(message_id), len(author)) + message_id + author == data


def headers(data: bytes) -> None:
    decoded = decode_headers(data)
    assert len(decoded) <= MAX_HEADERS
    assert encode_headers(decoded) == data


def voters(data: bytes) -> None:
    lists = parse_lists(data)
    assert (lists.encode() if lists else b"") == data
    if lists:
        stand = lists_in_force(lists, committed=False, configured=lists.voters)
        assert len(stand) == 1 + len(lists.prior) <= MAX_IN_FORCE
        assert all(1 <= len(each) <= MAX_VOTERS for each in stand)


@cache
def _genuine() -> Batch:
    log = LogBuilder()
    log.add_messages(messages("a", "b", "c", payloads=[b"", b"one", b"x" * 50], headers=[{}, {"k": "v"}, {}]))
    return log.appends[0].batch


def checked_batch(data: bytes) -> None:
    """Check that only the signed batch is accepted, and no other encoding of its body."""
    batch = decode_batch(data)
    append, after = check_batch(batch, tree=Tree(), last_epoch=0, cluster=CLUSTER, keyring=keyring())
    genuine = _genuine()
    assert after.root() == genuine.root
    assert list(append.ids) == ["a", "b", "c"]
    assert decode_records(append.batch.body) == decode_records(genuine.body)
    assert len(append.batch.body) == len(genuine.body)


def _leaves() -> Iterable[bytes]:
    return decode_records(_genuine().body).leaves


def _headers() -> Iterable[bytes]:
    yield encode_headers({"a": "1"})
    yield encode_headers({f"{number:03}": "\u00e9" * number for number in range(MAX_HEADERS)})
    yield encode_headers({"k" * 255: "v" * 300})


def _voters() -> Iterable[bytes]:
    yield EpochLists(("n1",)).encode()
    yield EpochLists(("n1",), history="0123456789abcdef").encode()
    yield EpochLists(("n1", "n4", "n5"), (("n1", "n2", "n3"), ("n6",))).encode()
    yield EpochLists(("n1",), (("n6",),), (("n1", "n2", "n3"),)).encode()


TARGETS = (
    Target("core.leaf", leaf, (ValueError,), ("log.record.parse_leaf",), _leaves, 700),
    Target("core.headers", headers, (ValueError,), ("log.record.decode_headers",), _headers),
    Target("core.voters", voters, (ValueError,), ("log.voters.parse_lists",), _voters),
    Target("core.checked_batch", checked_batch, (PeerError,), (), lambda: [encode_batch(_genuine())]),
)
