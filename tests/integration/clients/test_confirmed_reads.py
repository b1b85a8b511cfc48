"""Test the default read level: a result includes all that a majority had acknowledged, or the read fails."""

from __future__ import annotations

import asyncio
import signal
from pathlib import Path

import pytest
from aiohttp import ClientPayloadError

from replicad.client import AsyncClient
from replicad.dev import DevCluster
from replicad.errors import BadRequest, ErrorVariant, Unavailable
from replicad.gateway.tuning import GatewayTuning
from tests.support.commandline import CommandLine
from tests.support.gateway import running_gateway
from tests.support.nodes import PATIENT, TOKEN, running_cluster
from tests.support.rawlog import new_id
from tests.support.waiting import PATIENCE_S

BEARER = {"Authorization": f"Bearer {TOKEN}"}


def client_of(cluster: DevCluster, name: str, *, timeout_s: float = PATIENCE_S) -> AsyncClient:
    return AsyncClient(cluster.node(name).address, token=TOKEN, timeout_s=timeout_s)


@pytest.mark.parametrize("name", ["node-1", "node-2"])
async def test_a_count_on_any_node_includes_the_post_that_was_just_acknowledged(cluster: DevCluster, name: str) -> None:
    headers = {"run": new_id()}
    async with client_of(cluster, "node-1") as writer, client_of(cluster, name) as reader:
        size = (await writer.status()).size
        for number in range(1, 61):
            posted = await writer.post("refund", headers=headers)
            if number % 3 == 0:
                assert (await reader.count(headers=headers)).total == number
            elif number % 3 == 1:
                assert [record.offset async for record in reader.list(posted.offset)] == [posted.offset]
            else:
                assert [record.offset async for record in reader.list(last=1, headers=headers)] == [posted.offset]
        assert (await writer.status()).size == size + 60  # reads append nothing


async def test_concurrent_reads_do_not_share_an_older_confirmation(cluster: DevCluster) -> None:
    async with client_of(cluster, "node-1") as writer, client_of(cluster, "node-3") as reader:

        async def post_and_count() -> None:
            for _ in range(15):
                posted = await writer.post("refund")
                assert (await reader.count(from_offset=posted.offset, before_offset=posted.offset + 1)).total == 1

        await asyncio.gather(*(post_and_count() for _ in range(8)))


async def test_only_the_first_page_needs_a_master(cluster: DevCluster) -> None:
    headers = {"run": new_id()}
    async with client_of(cluster, "node-1") as writer, client_of(cluster, "node-2") as reader:
        await asyncio.gather(*(writer.post("refund", headers=headers) for _ in range(2500)))
        batches = reader.list_batches(headers=headers)
        first = await anext(batches)
        for other in ("node-1", "node-3"):
            cluster.send_signal(other, signal.SIGSTOP)
        rest = [record async for records in batches for record in records]
    assert rest
    assert len(first) + len(rest) == 2500


async def test_a_master_without_its_majority_fails(cluster: DevCluster) -> None:
    for worker in ("node-2", "node-3"):
        cluster.send_signal(worker, signal.SIGSTOP)
    async with client_of(cluster, "node-1", timeout_s=3) as client:
        with pytest.raises(Unavailable) as caught:
            await client.count()
        assert caught.value.variant == ErrorVariant.UNCONFIRMED
        assert (await client.count(level="committed", include_system=True)).total


async def test_a_lone_lagging_node_fails_and_names_the_option(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", settings=PATIENT) as cluster:
        cli = CommandLine.of(cluster)
        cli.succeeds("post", "-w", "all", "refund")
        cli.succeeds("count", "--address", cluster.node("node-3").address)
        cluster.kill("node-3")
        cli.succeeds("post", "--lines", stdin=b"refund\n" * 100)
        cluster.kill("node-1", "node-2")
        cluster.start("node-3")

        for command in (["count", "refund"], ["list"], ["list", "refund"], ["list", "--order=event"], ["fields"]):
            assert "--level committed" in cli.fails(7, *command, "--timeout=1s")["remedy"]
        for command in (["list", "--output=evidence"], ["erase", "refund", "--dry-run"]):  # these need a master anyway
            error = cli.run(*command, "--timeout=1s").err
            assert "master" in error
            assert "committed" not in error
        stale = cli.run("count", "refund", "--level=committed")
        assert stale.out == "1\n"
        assert "newest records may be missing" in stale.err
        assert cli.run("fields", "--level=committed").code == 0

        with running_gateway(tmp_path, cluster.client_env()) as gateway:
            async with gateway.client() as http:
                paths = ("/v1/count?q=*", "/v1/records?q=*", "/v1/records?format=csv", "/v1/fields?q=*")
                *responses, scrape = await asyncio.gather(*map(http.get, [*paths, "/v1/count?format=prometheus"]))
                for response in responses:
                    assert (response.status, response.json["unconfirmed"]) == (503, True)
                assert (await http.get("/v1/count?level=committed")).json["stale"]
                assert "committed" not in scrape.json["detail"]


async def test_a_csv_download_that_loses_its_nodes_fails_visibly(tmp_path: Path) -> None:
    with (
        running_cluster(tmp_path / "cluster", nodes=1, settings=PATIENT) as cluster,
        running_gateway(tmp_path, cluster.client_env(), tuning=GatewayTuning(call_s=2)) as gateway,
    ):
        async with client_of(cluster, "node-1") as writer:
            for _ in range(80):  # more than the buffers between the node and this test can hold
                await writer.post("x" * 1_000_000)
        async with gateway.client() as http, http.session.get("/v1/records?format=csv", headers=BEARER) as response:
            cluster.kill("node-1")
            received = bytearray()

            async def download() -> None:
                async for chunk in response.content.iter_any():
                    received.extend(chunk)

            with pytest.raises(ClientPayloadError):
                await download()
    assert response.status == 200
    assert b"ERROR: this file is incomplete" in received.splitlines()[-1]


async def test_an_invalid_query_is_reported_even_without_a_master(cluster: DevCluster) -> None:
    for other in ("node-1", "node-3"):
        cluster.send_signal(other, signal.SIGSTOP)
    async with client_of(cluster, "node-2") as client:
        with pytest.raises(BadRequest):
            await client.count(query="user:(")
