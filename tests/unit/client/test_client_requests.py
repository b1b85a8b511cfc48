"""Tests for AsyncClient.status and outcome against a real gRPC server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import pytest

from replicad.client import AsyncClient, NodeKey, NodeStatus, Outcome, nodes
from replicad.errors import BadRequest, NotFound, NotMaster, ServiceError, Unavailable
from replicad.v1 import log_pb2 as public
from replicad.wire.v1 import log_pb2
from tests.support.scripted_server import ScriptedServer

HERE = public.OutcomeResponse(offset=7, epoch=2, time={"nanos": 99_000_000}, committed=True, nodes=3)


@pytest.fixture
async def a() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as server:
        yield server


@pytest.fixture
async def b() -> AsyncIterator[ScriptedServer]:
    async with ScriptedServer() as server:
        yield server


def answers(server: ScriptedServer, *, master: str, outcome: Any) -> None:
    """Script the server's master address and its response to an ID lookup."""

    def unary(request: Any) -> Any:
        if isinstance(request, log_pb2.StatusRequest):
            return log_pb2.StatusResponse(master_address=master)
        return outcome

    server.unary = unary


def asked(server: ScriptedServer) -> list[str]:
    return [each.id for each in server.requests if isinstance(each, public.OutcomeRequest)]


async def test_status_returns_the_status_of_the_node(a: ScriptedServer) -> None:
    a.unary = lambda request: log_pb2.StatusResponse(
        cluster="c",
        node="n1",
        version="1.2",
        role="master",
        state="open",
        epoch=3,
        size=10,
        commit_size=9,
        root=b"r" * 32,
        master="n1",
        master_address="127.0.0.1:1",
        uptime_ms=5,
        rss_bytes=6,
        nodes=[
            log_pb2.NodeStatus(
                name="n1",
                address="h:1",
                role="master",
                health="self",
                size=10,
                lag=0,
                detail="d",
                priority=1,
                keys=[log_pb2.NodeKey(key_id="aa"), log_pb2.NodeKey(key_id="bb", until=0)],
            ),
            log_pb2.NodeStatus(name="n2", address="h:2", role="worker", health="HEALTHY", no_vote=True, priority=1),
        ],
        commit_quorum=2,
        detail="fine",
        key_id="aa",
    )
    async with AsyncClient(a.address, token="") as client:
        status = await client.status()
    assert (status.cluster, status.node, status.version, status.role, status.state) == (
        "c",
        "n1",
        "1.2",
        "master",
        "open",
    )
    assert (status.epoch, status.size, status.commit_size, status.root) == (3, 10, 9, b"r" * 32)
    assert (status.master, status.master_address, status.uptime_ms, status.rss_bytes) == ("n1", "127.0.0.1:1", 5, 6)
    keys = (NodeKey("aa", None), NodeKey("bb", 0))
    assert status.nodes == (
        NodeStatus("n1", "h:1", "master", "self", 10, 0, "d", keys, voter=True),
        NodeStatus("n2", "h:2", "worker", "HEALTHY", 0, 0, "", voter=False),
    )
    assert (status.commit_quorum, status.detail, status.key_id) == (2, "fine", "aa")


async def test_status_comes_from_any_reachable_node_or_the_named_one(a: ScriptedServer, b: ScriptedServer) -> None:
    b.unary = lambda request: log_pb2.StatusResponse(node="b")
    await a.stop()
    async with AsyncClient([a.address, b.address], token="") as client:
        assert (await client.status()).node == "b"
        assert (await client.status(b.address)).node == "b"
        with pytest.raises(Unavailable, match=a.address):
            await client.status(a.address)


async def test_outcome_asks_the_master_first(a: ScriptedServer, b: ScriptedServer) -> None:
    answers(a, master=b.address, outcome=NotFound("not here"))
    answers(b, master=b.address, outcome=HERE)
    async with AsyncClient(a.address, token="") as client:
        assert await client.outcome("x") == Outcome("x", 7, 2, 99, True, 3)
    assert (asked(a), asked(b)) == ([], ["x"])


async def test_id_missing_from_master_is_not_found(a: ScriptedServer, b: ScriptedServer) -> None:
    answers(a, master=b.address, outcome=HERE)
    answers(b, master=b.address, outcome=NotFound("not in the log"))
    async with AsyncClient([a.address, b.address], token="") as client:
        with pytest.raises(NotFound):
            await client.outcome("x")


@pytest.mark.parametrize("master", ["", "127.0.0.1:1"])
async def test_without_a_master_an_id_on_another_node_is_found(
    a: ScriptedServer, b: ScriptedServer, master: str
) -> None:
    answers(a, master=master, outcome=Unavailable("only the master can answer"))
    answers(b, master=master, outcome=HERE)
    async with AsyncClient([a.address, b.address], token="", timeout_s=2.0) as client:
        assert (await client.outcome("x")).offset == 7


async def test_without_a_master_a_missing_id_is_not_reported_as_not_found(a: ScriptedServer) -> None:
    """A worker that lags must not make a message look as if it had never been applied."""
    answers(a, master="", outcome=Unavailable("ask again"))
    async with AsyncClient(a.address, token="", timeout_s=1.0) as client:
        with pytest.raises(Unavailable, match="master"):
            await client.outcome("x")


@pytest.mark.parametrize("error", [BadRequest("what?")])
async def test_other_errors_are_raised(a: ScriptedServer, error: ServiceError) -> None:
    answers(a, master=a.address, outcome=error)
    async with AsyncClient(a.address, token="") as client:
        with pytest.raises(BadRequest, match="what"):
            await client.outcome("x")
        with pytest.raises(BadRequest, match="ID must be 1 to 128 characters long, not 0"):
            await client.outcome("")


async def test_only_a_confirmed_master_reports_an_id_as_definitely_absent(a: ScriptedServer, b: ScriptedServer) -> None:
    """A former master that has come back names itself in its status, and has no majority."""
    answers(a, master=a.address, outcome=Unavailable("opening epoch 3"))
    answers(b, master=b.address, outcome=NotFound("not in the log"))
    async with AsyncClient([a.address, b.address], token="") as client:
        with pytest.raises(NotFound):
            await client.outcome("x")
    answers(b, master=b.address, outcome=HERE)
    async with AsyncClient([a.address, b.address], token="") as client:
        assert (await client.outcome("x")).offset == 7


async def test_a_worker_redirects_to_the_master(a: ScriptedServer, b: ScriptedServer) -> None:
    """The node that the status names may no longer be the master."""
    answers(a, master=a.address, outcome=NotMaster("it is n2", master="n2", master_address=b.address))
    answers(b, master=b.address, outcome=HERE)
    async with AsyncClient(a.address, token="") as client:
        assert (await client.outcome("x")).offset == 7


async def test_last_attempt_without_a_response_does_not_hide_the_cause() -> None:
    busy = Unavailable("busy")
    busy.from_node = True
    attempt = AsyncMock(side_effect=[busy, Unavailable("Deadline Exceeded")])
    cluster = nodes.Nodes(["node:1"], Mock(), timeout_s=100)
    with (
        patch.object(nodes, "first_ready", AsyncMock(return_value=Mock(address="node:1"))),
        patch.object(cluster, "_choose_node_and_delay", side_effect=[0, 100]),
        pytest.raises(Unavailable, match=r"Deadline Exceeded \(last response: busy\)"),
    ):
        await cluster.retry(attempt)


async def test_outcome_respects_the_client_timeout_and_reports_the_cause(a: ScriptedServer, b: ScriptedServer) -> None:
    a.unary = b.unary = lambda _: Unavailable("busy")
    async with AsyncClient([a.address, b.address], token="", timeout_s=1.0) as client:
        async with asyncio.timeout(1.5):
            with pytest.raises(Unavailable, match="busy"):
                await client.outcome("x")
