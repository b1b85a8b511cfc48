"""Tests for conditional posts (``expected_size``) against a real gRPC server with scripted responses."""

from __future__ import annotations

import grpc
import pytest

from replicad.client import Applied, AsyncClient, OutcomeUnknown, Posted, ServiceError, SizeMismatch, Unavailable
from replicad.errors import WriteConcernTimeout
from replicad.v1 import log_pb2 as public
from tests.support.scripted_server import ScriptedServer

LOST = grpc.StatusCode.UNAVAILABLE


async def test_a_lost_post_is_sent_again_with_its_id_and_condition() -> None:
    async with ScriptedServer() as a, ScriptedServer() as b:
        a.unary, b.unary = lambda _: LOST, lambda _: public.PostResponse(offset=0, duplicate=True, nodes=2)
        async with AsyncClient([a.address, b.address], token="") as client:
            posted = await client.post(b"x", headers={"k": "v"}, expected_size=0)
    assert posted == Posted(posted.id, 0, duplicate=True, nodes=2)
    sent = [(each.id, each.HasField("expected_size"), dict(each.headers)) for each in a.requests + b.requests]
    assert sent == [(posted.id, True, {"k": "v"})] * 2
    assert a.streams == b.streams == 0


@pytest.mark.parametrize(
    ("answers", "raised", "applied"),
    [
        ([SizeMismatch()], SizeMismatch, Applied.NO),
        ([Unavailable(), SizeMismatch()], SizeMismatch, Applied.NO),
        ([LOST, SizeMismatch()], OutcomeUnknown, Applied.UNKNOWN),
        ([OutcomeUnknown(), SizeMismatch()], OutcomeUnknown, Applied.UNKNOWN),
        ([LOST, WriteConcernTimeout()], WriteConcernTimeout, Applied.YES),
    ],
)
async def test_applied_covers_all_attempts(answers: list[object], raised: type[ServiceError], applied: Applied) -> None:
    async with ScriptedServer() as server, AsyncClient(server.address, token="") as client:
        server.unary = lambda _: answers[len(server.requests) - 1]
        with pytest.raises(raised) as caught:
            await client.post(b"x", id="mine", expected_size=3)
    assert (caught.value.applied, caught.value.id, len(server.requests)) == (applied, "mine", len(answers))
