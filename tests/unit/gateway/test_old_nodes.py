"""Test that the gateway rejects results from nodes before 0.8, which ignore filters or match them differently."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import aclosing
from unittest.mock import AsyncMock

import grpc
import pytest
from aiohttp.test_utils import make_mocked_request

from replicad.client.availability import LOGGER_NAME
from replicad.client.read.cursors import Search
from replicad.errors import Unavailable
from replicad.gateway import requests
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.search_results import count_parts
from replicad.gateway.tuning import GatewayTuning
from replicad.v1 import log_pb2 as pb
from tests.support.scripted_server import ScriptedServer

UNFILTERED = [pb.Record(offset=0)]
Setup = tuple[ScriptedServer, ClusterClient]


@pytest.fixture
async def old(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Setup]:
    monkeypatch.setattr(logging.getLogger(LOGGER_NAME), "disabled", False)  # restores what ClusterClient changes
    monkeypatch.setattr("replicad.gateway.cluster.should_retry", lambda _: False)  # there is no other node
    async with ScriptedServer() as node:
        cluster = ClusterClient([node.address], GatewayTuning(), ca_file="")
        yield node, cluster
        await cluster._verified.close()


@pytest.mark.parametrize("explanation", [None, pb.Explanation(query="a:b", query_version=1)], ids=["0.4", "0.6"])
@pytest.mark.parametrize("options", ["q=a:b", "clock=event&since=1h", "stream=billing"])
async def test_list_stream_and_count_fail_on_old_nodes(
    old: Setup, options: str, explanation: pb.Explanation | None
) -> None:
    node, cluster = old
    request = make_mocked_request("GET", f"/?{options}")

    node.scripts = [
        [pb.ListResponse(records=UNFILTERED, explanation=explanation, next_offset=1, size=1).SerializeToString()]
    ]
    with pytest.raises(Unavailable, match="an older release"):
        await cluster.list_records("token", requests.list_options(request).request)

    node.scripts = [[pb.TailResponse(records=UNFILTERED, explanation=explanation, next_offset=1).SerializeToString()]]
    async with aclosing(cluster.tail("token", Search(requests.tail_range(request)))) as stream:
        with pytest.raises(Unavailable, match="an older release"):
            await anext(stream)

    node.unary = lambda _: grpc.StatusCode.UNIMPLEMENTED
    with pytest.raises(Unavailable, match="an older release"):
        await count_parts(cluster, "token", requests.count_options(request), AsyncMock())
