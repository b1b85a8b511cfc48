"""Tests for posting a single frame on a dedicated gRPC stream, as the gateway does: encodings and error handling."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import Any, cast

import grpc.aio
import pytest

from replicad.client.nodes import Nodes
from replicad.client.types import Posted, PostResult
from replicad.errors import IdConflict, NotMaster, OutcomeUnknown, ServiceError, StorageFull, Unauthorized, Unavailable
from replicad.log.record import encode_headers
from replicad.log.results import FrameResult, Run
from replicad.wire import rpcs
from replicad.wire.errors import error_from_detail, error_to_detail
from replicad.wire.posts import encode_post_results
from replicad.wire.public import decode_post_stream, encode_post_stream
from replicad.wire.v1.log_pb2 import PostFrame

ADDRESS = "127.0.0.1:1"
FRAME = PostFrame(ids=["a", "b"], payloads=[b"1", b"2"], headers=[b"", encode_headers({"k": "v"})], write_concern="2")
FIRST = Run(0, 1, 7, duplicate=True)
RESULT = FrameResult(runs=[FIRST], errors=[(1, IdConflict("taken"))], nodes=2)
NOT_MASTER = NotMaster("a worker", master_address="192.0.2.1:1")

Response = list[FrameResult] | ServiceError  # an empty list accepts the stream, and an error ends it


class Node:
    """A fake connection pool, connection and stream in one. The public method responds with RESULT."""

    address = ADDRESS
    is_ready = True

    def __init__(self, responses: list[Response]) -> None:
        self._responses = responses
        self.paths: list[str] = []

    async def post(self, master: str = ADDRESS) -> list[PostResult]:
        """Post FRAME, without time for a second attempt."""
        nodes = Nodes([ADDRESS], cast(Any, self), timeout_s=0, should_retry=lambda error: error.code >= 500)
        return await nodes.post_frame(FRAME, master=master, token="a")

    def to(self, _: str) -> Node:
        return self

    def stream(self, path: str, request: bytes, *, token: str) -> AbstractContextManager[Node]:
        assert (PostFrame.FromString(request), token) == (FRAME, "a")
        self.paths.append(path)
        return nullcontext(self)

    async def read(self) -> object:
        if not self._responses:
            return grpc.aio.EOF
        response, *self._responses = self._responses
        if isinstance(response, ServiceError):
            raise error_from_detail(error_to_detail(response))
        return encode_post_results(response)

    async def unary(self, path: str, request: bytes, *, token: str, timeout_s: float) -> bytes:
        frame = decode_post_stream(request, payload_bytes=100, frame_bytes=100)
        assert (frame.messages.headers, frame.write_concern, token) == (FRAME.headers[:], "2", "a")
        self.paths.append(path)
        return encode_post_stream(RESULT)


@pytest.mark.parametrize(
    ("master", "responses", "methods"),
    [
        (ADDRESS, [[], [RESULT]], [rpcs.POST_FRAMES]),
        ("", [], [rpcs.POST_STREAM]),
        (ADDRESS, [NOT_MASTER], [rpcs.POST_FRAMES, rpcs.POST_STREAM]),
        (ADDRESS, [[], [FrameResult(error=NOT_MASTER)]], [rpcs.POST_FRAMES, rpcs.POST_STREAM]),
    ],
)
async def test_a_node_that_is_not_the_master_gets_a_request_that_it_can_forward(
    master: str, responses: list[Response], methods: list[rpcs.Rpc[Any, Any]]
) -> None:
    node = Node(responses)
    posted, conflict = await node.post(master)
    assert posted == Posted("a", 7, duplicate=True, nodes=2)
    assert isinstance(conflict, IdConflict)
    assert node.paths == [method.path for method in methods]


@pytest.mark.parametrize(
    ("responses", "error"),
    [
        ([Unauthorized()], Unauthorized),
        ([[], Unauthorized()], OutcomeUnknown),
        ([[]], OutcomeUnknown),
        ([[], [FrameResult(error=Unavailable())]], Unavailable),
        ([[], [FrameResult(runs=[FIRST], errors=[(1, StorageFull())])]], OutcomeUnknown),
    ],
)
async def test_an_error_says_not_applied_only_if_no_message_can_be_in_the_log(
    responses: list[Response], error: type[ServiceError]
) -> None:
    with pytest.raises(ServiceError) as raised:
        await Node(responses).post()
    assert type(raised.value) is error
