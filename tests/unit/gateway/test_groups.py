"""Test that the gateway combines concurrent posts into one RPC and still reports their errors accurately."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, cast

import pytest

from replicad.client.nodes import Nodes
from replicad.errors import (
    SERVICE_ERRORS,
    Forbidden,
    IdConflict,
    OutcomeUnknown,
    ServiceError,
    StorageFull,
    Unavailable,
)
from replicad.gateway.client_address import CURRENT_PEER
from replicad.gateway.groups import GROUP_POSTS, PostGroups
from replicad.gateway.ingest import error_for_sender
from replicad.v1 import log_pb2 as pb
from replicad.wire.errors import error_to_detail

Results = Callable[[Sequence[pb.Message]], list[ServiceError | None]]


class Master:
    """Stands for the connections of Nodes. ``results`` decides the messages of each batch."""

    address, is_ready = "127.0.0.1:1", True

    def __init__(self, results: Results = lambda messages: [None] * len(messages)) -> None:
        self.calls: list[tuple[str, int]] = []  # the token and the number of messages
        self.peers: list[str] = []  # for whom each call was made
        self._results = results
        self.nodes = Nodes([self.address], cast(Any, self), timeout_s=0.1, should_retry=lambda error: error.code >= 500)

    def to(self, _: str) -> Master:
        return self

    async def unary(self, method: str, request: bytes, *, token: str, timeout_s: float) -> bytes:
        messages = pb.PostStreamRequest.FromString(request).messages if method.endswith("Stream") else []
        self.calls.append((token, len(messages) or 1))
        self.peers.append(CURRENT_PEER.get())
        await asyncio.sleep(0)
        results = [
            pb.PostResult(error=error_to_detail(each)) if each else pb.PostResult(posted=pb.PostResponse())
            for each in self._results(messages)
        ]
        return pb.PostStreamResponse(results=results).SerializeToString()


async def test_only_posts_of_one_token_and_write_concern_share_a_call() -> None:
    groups = PostGroups((master := Master()).nodes)
    alone = [pb.PostRequest(expected_size=0), pb.PostRequest(payload=bytes(1 << 20)), pb.PostRequest(write_concern="1")]
    posts = [groups.post("a", each) for each in [*[pb.PostRequest()] * (GROUP_POSTS + 6), *alone]]
    await asyncio.gather(*posts, *(groups.post("b", pb.PostRequest()) for _ in range(3)))
    assert sorted(master.calls) == [*[("a", 1)] * 4, ("a", 5), ("a", GROUP_POSTS), ("b", 1), ("b", 2)]


@pytest.mark.parametrize(
    ("results", "applied"),
    [([StorageFull(), StorageFull()], "no"), ([None, StorageFull()], "unknown"), ([IdConflict(), Unavailable()], "no")],
)
async def test_the_error_of_a_batch_covers_all_its_messages(results: list[ServiceError | None], applied: str) -> None:
    master = Master(lambda _: results)
    with pytest.raises(ServiceError) as raised:
        await master.nodes.post_batch(pb.PostStreamRequest(messages=[pb.Message()] * 2), token="a")
    assert raised.value.applied == applied


@pytest.mark.parametrize("kind", SERVICE_ERRORS.values())
def test_a_sender_gets_429_or_503_unless_its_request_is_invalid(kind: type[ServiceError]) -> None:
    assert error_for_sender(kind()).code == (kind.code if kind.code in (400, 413, 429) else 503)


@pytest.mark.parametrize(("peers", "named"), [("abb", ["a", "b"]), ("abc", ["a", "", "c"])])
async def test_rejected_post_names_its_own_client(peers: str, named: list[str]) -> None:
    master = Master(lambda messages: [None, Forbidden()] if messages else [])
    groups = PostGroups(master.nodes)

    async def post(peer: str) -> None:
        CURRENT_PEER.set(peer)
        await groups.post("token", pb.PostRequest())

    await asyncio.gather(*map(post, peers), return_exceptions=True)
    assert master.peers == named


async def test_a_post_that_is_forbidden_only_in_a_retry_may_be_stored() -> None:
    attempts: list[list[ServiceError | None]] = [[OutcomeUnknown(), None], [None, Forbidden()]]
    master = Master(lambda _: attempts.pop(0))
    request = pb.PostStreamRequest(messages=[pb.Message()] * 2, timeout_ms=60_000)
    results = await master.nodes.post_batch(request, token="a")
    assert list(map(type, results)) == [pb.PostResponse, OutcomeUnknown]
