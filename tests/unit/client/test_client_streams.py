"""Tests for the client's stream support with old nodes and changing tokens.

See tests/integration/streams/test_limited_clients.py for tests with real nodes.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import AsyncMock

import pytest

from replicad.client import AsyncClient, BadRequest, Forbidden, Unavailable
from replicad.client.consistency import check_explained
from replicad.client.explanation import explanation_of
from replicad.client.principal import KnownPrincipal
from replicad.client.read.reading import record_at
from replicad.client.settings import client_stream
from replicad.client.streams import chosen_stream, filter_of
from replicad.errors import ErrorVariant
from replicad.v1 import log_pb2 as pb
from replicad.wire.v1 import log_pb2
from tests.support.scripted_server import ScriptedServer, list_response, soon

LIMITED = Forbidden("limited", variant=ErrorVariant.LIMITED)


@pytest.fixture
async def node() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as server:
        yield server


@pytest.fixture
async def client(node: ScriptedServer) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(node.address, token="") as client:
        yield client


def tailed(streams: list[str] | None) -> bytes:
    """Return an empty response of Tail; for None, one of release 0.4."""
    explanation = None if streams is None else pb.Explanation(query_version=3, streams=streams)
    return pb.TailResponse(explanation=explanation).SerializeToString()


def test_a_call_overrides_its_client_and_that_the_environment() -> None:
    choices: list[Any] = [None, "hr", False]
    assert [client_stream(stream, {"REPLICAD_STREAM": "shop"}) for stream in choices] == ["shop", "hr", ""]
    assert [chosen_stream(stream, default="shop") for stream in choices] == ["shop", "hr", ""]
    filters = [filter_of({"stream": stream}, default_stream="shop") for stream in choices]
    assert [match.streams.patterns for match in filters] == [("shop",), ("hr",), ()]


@pytest.mark.parametrize("stream", ["", [], 0, True, "*", "Billing"])
def test_an_invalid_stream_never_means_all(stream: Any) -> None:
    with pytest.raises(ValueError, match="stream"):
        client_stream(stream)
    with pytest.raises(BadRequest):
        chosen_stream(stream, default="")
    with pytest.raises(BadRequest):
        filter_of({"stream": stream}, default_stream="")


@pytest.mark.parametrize("streams", [None, [], ["hr"], ["billing", "hr"]])
def test_response_for_other_streams_is_rejected(streams: list[str] | None) -> None:
    response = pb.TailResponse.FromString(tailed(streams))
    with pytest.raises(Unavailable, match="upgrade"):
        check_explained(pb.Filter(streams=["billing"]), response)
    with pytest.raises(Unavailable, match="have changed"):
        explanation_of(response.explanation, explanation_of(pb.Explanation(query_version=3, streams=["billing"])))


@pytest.mark.parametrize(("before", "after"), [(["hr"], ["billing", "hr"]), (["hr"], []), ([], ["hr"])])
async def test_a_tail_does_not_resume_with_other_streams(
    node: ScriptedServer, client: AsyncClient, before: list[str], after: list[str]
) -> None:
    node.scripts = [[tailed(before)], [tailed(after)]]
    with pytest.raises(Unavailable, match="have changed"):
        await soon(anext(client.tail(author="shop")))


async def test_a_scan_does_not_resume_as_a_search(node: ScriptedServer, client: AsyncClient) -> None:
    node.scripts = [[list_response()], [LIMITED]]
    with pytest.raises(Unavailable, match="have changed"):
        await soon(anext(client.tail()))


async def test_new_limit_causes_one_rejection_and_loses_no_response(node: ScriptedServer, client: AsyncClient) -> None:
    await client.principal()
    node.principal.streams.append("hr")
    page = pb.ListResponse(
        records=[pb.Record(offset=3)], next_offset=4, size=4, explanation=pb.Explanation(query_version=3)
    ).SerializeToString()
    node.scripts = [[LIMITED], [page], [page], [page]]
    for _ in range(3):
        assert [record.offset async for record in client.list()] == [3]
    assert list(map(type, node.requests)) == [log_pb2.ListRequest, *[pb.ListRequest] * 3]
    assert node.principal_calls == 2


async def test_an_old_principal_is_asked_for_again() -> None:
    answers = [log_pb2.PrincipalResponse(streams=["hr"]), log_pb2.PrincipalResponse()]
    principal = KnownPrincipal(AsyncMock(side_effect=answers), max_age_s=0)
    assert [(await principal.recent()).streams for _ in answers] == [("hr",), ()]


async def test_a_writer_does_not_try_to_read_the_record_of_a_conflict(
    node: ScriptedServer, client: AsyncClient
) -> None:
    node.principal.roles[:] = ["writer"]
    with pytest.raises(Forbidden, match="needs the reader role"):
        await record_at(client._nodes, 7)
    assert not node.requests
