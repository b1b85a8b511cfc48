"""Tests for replicad-gateway during node failures and token-guessing attacks."""

from __future__ import annotations

import asyncio
import signal
from collections import Counter
from contextlib import aclosing
from pathlib import Path

import pytest

from replicad.client import AsyncClient
from replicad.config.role import Role
from replicad.config.tuning import Tuning
from replicad.dev import DevCluster
from replicad.gateway.tuning import GatewayTuning
from replicad.security import tokens_file
from replicad.security.guard import LOCKED_OUT
from replicad.security.roles import new_token
from tests.support.gateway import TOKEN, HttpClient, add_token, running_gateway
from tests.support.nodes import PATIENT, edit_config, reload
from tests.support.ports import free_ports
from tests.support.public_log import PublicLog
from tests.support.rawlog import RawLog, new_id
from tests.support.shared_clusters import SharedClusters
from tests.support.waiting import PATIENCE_S, eventually

PATIENT_POST = {"Replicad-Timeout-Ms": "60000"}


async def test_applied_covers_all_attempts(clusters: SharedClusters, tmp_path: Path) -> None:
    tokens = tmp_path / "tokens.yaml"
    writer = add_token(tokens, "writer", Role.WRITER)
    add_token(tokens, "other", Role.READER)
    cluster = await asyncio.to_thread(clusters.take, settings={**PATIENT, "tokens_file": str(tokens)})
    await asyncio.to_thread(cluster.kill, "node-3")
    to_all, key = {"Replicad-Write-Concern": "all"}, new_id()

    async def times_out() -> bool:
        answer = await http.post(headers=to_all | {"Replicad-Timeout-Ms": "200"})
        return answer.verdict == "504 WRITE_CONCERN_TIMEOUT yes"

    async def is_in_the_log() -> bool:
        return (await http.get(f"/v1/records/{key}")).status == 200

    async def is_not_ready() -> bool:
        return {(await http.get(path)).status for path in ("/readyz", "/services/collector/health")} == {503}

    with running_gateway(tmp_path, cluster.client_env()) as gateway:
        async with gateway.client() as http:
            await eventually(times_out, what="the write concern times out")

            waiting = asyncio.create_task(
                http.post(b"", to_all | PATIENT_POST | {"Idempotency-Key": key}, token=writer)
            )
            await eventually(is_in_the_log, what="the first attempt is applied")
            tokens_file.remove(tokens, "writer")
            await reload(cluster, "node-2")
            await asyncio.to_thread(cluster.kill, "node-1")
            answer = await waiting  # node-2 rejected the next attempt
            assert (answer.verdict, answer.json["id"]) == ("500 OUTCOME_UNKNOWN unknown", key)

            await asyncio.to_thread(cluster.kill)
            await eventually(is_not_ready, what="the gateway has lost all nodes")
            assert (await http.post(headers={"Replicad-Timeout-Ms": "100"})).verdict == "503 UNAVAILABLE no"


@pytest.mark.slow
async def test_posts_and_streams_fail_over_from_partitioned_or_silent_node(cluster: DevCluster, tmp_path: Path) -> None:
    master, worker, cut_off = cluster.nodes
    elsewhere = f"127.0.0.1:{free_ports(1)[0]}"
    edit_config(cut_off, listen=elsewhere)  # where the master does not find it
    await asyncio.to_thread(cluster.stop, cut_off.name)
    await asyncio.to_thread(cluster.start, cut_off.name, wait=False)
    env, label = {"REPLICAD_ADDRESS": f"{elsewhere},{worker.address},{master.address}"}, f"run={new_id()}"
    with running_gateway(tmp_path, env, tuning=GatewayTuning(call_s=PATIENCE_S)) as gateway:
        await gateway.connected(3)
        async with gateway.client() as http, http.stream(f"header={label}") as events:
            assert not (await http.get("/v1/records?limit=1")).json["stale"]
            first = await http.post(b"", PATIENT_POST | {"Replicad-Headers": label})
            assert first.status in (200, 201), first
            assert (await events.record())["id"] == first.json["id"]

    client = AsyncClient(env["REPLICAD_ADDRESS"], token=TOKEN, timeout_s=PATIENCE_S)
    async with client, aclosing(client.tail(first.json["offset"])) as records:
        assert (await anext(records)).id == first.json["id"]

    edit_config(cut_off, listen=cut_off.address)
    await asyncio.to_thread(cluster.restart, cut_off.name)
    env = {"REPLICAD_ADDRESS": f"{worker.address},{master.address}"}
    (tmp_path / "log").unlink()
    with running_gateway(tmp_path, env, tuning=GatewayTuning(call_s=PATIENCE_S)) as gateway:
        await gateway.connected(2)
        async with gateway.client() as http, http.stream(f"header={label}") as events:
            assert (await events.record())["id"] == first.json["id"]
            cluster.send_signal(worker.name, signal.SIGSTOP)
            second = await http.post(b"", PATIENT_POST | {"Replicad-Headers": label})
            assert (await events.record())["id"] == second.json["id"]


async def test_a_flood_of_wrong_tokens_locks_out_no_other_client(cluster: DevCluster, tmp_path: Path) -> None:
    """The gateway and the workers have one address here, so a lockout would also hit forwarded posts."""
    answers: Counter[int] = Counter()

    async def guess(stranger: HttpClient) -> None:
        while True:
            answers[(await stranger.post(token=new_token())).status] += 1
            await asyncio.sleep(0.5)  # bounds the load

    async def is_slowed_down() -> bool:
        return answers[401] > Tuning().auth_failures + 2

    async def all_get_in(proven: HttpClient, new_address: str) -> None:
        assert (await proven.post(headers=PATIENT_POST)).status in (200, 201)
        async with gateway.client(new_address) as new:
            assert (await new.post(headers=PATIENT_POST)).status in (200, 201)
        for name in cluster.running():  # new connections, without the gateway's retries
            async with RawLog(cluster.node(name).address, token=TOKEN) as log:
                assert (await PublicLog(log).call("Status")).node == name

    with running_gateway(tmp_path, cluster.client_env(), tuning=GatewayTuning(stop_s=0.1)) as gateway:
        await gateway.connected(3)
        async with gateway.client("127.0.0.9") as stranger:
            assert (await stranger.post()).status == 201  # this token is now proven at the stranger's address
            async with asyncio.TaskGroup() as tasks:
                flood = [tasks.create_task(guess(stranger)) for _ in range(3 * Tuning().auth_waiting)]
                await eventually(is_slowed_down, what="answers to wrong tokens are delayed")
                await all_get_in(stranger, "127.0.0.2")
                await asyncio.to_thread(cluster.kill, "node-1")
                await all_get_in(stranger, "127.0.0.3")
                for task in flood:
                    task.cancel()
    assert answers.keys() <= {401, 429, 503}
    assert "event=unauthorized peer=127.0.0.9" in gateway.log_file.read_text()
    await asyncio.to_thread(cluster.kill)  # the nodes would delay the wrong tokens of later tests


async def test_a_token_that_only_one_node_knows_locks_out_no_other_client(
    clusters: SharedClusters, tmp_path: Path
) -> None:
    tokens = tmp_path / "tokens.yaml"
    revoked, valid = add_token(tokens, "revoked", Role.READER), add_token(tokens, "valid", Role.READER)
    cluster = await asyncio.to_thread(clusters.take, settings={**PATIENT, "tokens_file": str(tokens)})

    async def ask_three_times(http: HttpClient) -> None:
        for _ in range(3):
            assert (await http.get("/v1/status", token=revoked)).status == 200

    with running_gateway(tmp_path, cluster.client_env()) as gateway:
        await gateway.connected(3)
        async with gateway.client("127.0.0.9") as holder, gateway.client() as other:
            assert (await holder.get("/v1/status", token=revoked)).status == 200
            tokens_file.remove(tokens, "revoked")
            await reload(cluster, "node-1")
            await reload(cluster, "node-2")
            flood = asyncio.gather(*(ask_three_times(holder) for _ in range(2 * Tuning().auth_waiting)))
            notes: set[str] = set()
            while not flood.done():
                notes |= {node["note"] for node in (await other.get("/v1/status", token=valid)).json["nodes"]}
            await flood
    assert not [note for note in notes if LOCKED_OUT in note]
    await asyncio.to_thread(cluster.kill)  # the nodes would delay the wrong tokens of later tests
