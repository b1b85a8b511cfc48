"""Tests for receipts, checkpoints and policies on a running cluster, through the library, the CLI and the gateway."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from cryptography.fernet import Fernet
from grpc import aio

from replicad.client import AsyncClient, BadRequest, Forbidden, NotFound, Unavailable, verify_evidence, verify_receipt
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.errors import ServiceError
from replicad.log.batch import Tile
from replicad.log.checkpoint import parse_checkpoint, parse_hash
from replicad.log.policy import parse_policy
from replicad.log.receipt import parse_receipt
from replicad.server.transport.gate import PRINCIPAL_READ_BYTES
from replicad.storage.sqlite.tree import tile_row
from replicad.wire import rpcs
from replicad.wire.errors import error_of_call
from replicad.wire.v1.replication_pb2 import CosignRequest
from tests.support.commandline import CommandLine
from tests.support.gateway import add_token, running_gateway
from tests.support.nodes import PATIENT, TOKEN, edit_config, events, reload, running_cluster
from tests.support.old_records import OLD_HEADERS, OLD_ID, OLD_PAYLOAD, write_old_records
from tests.support.public_log import PublicLog
from tests.support.rawlog import RawLog, new_id
from tests.support.results import all_posted_async
from tests.support.stored_blocks import execute
from tests.support.waiting import PATIENCE_S, eventually


@pytest.fixture(scope="module")
def tokens(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    file = tmp_path_factory.mktemp("tokens") / "tokens.yaml"
    tokens = {role.value: add_token(file, role.value, role) for role in (Role.WRITER, Role.MONITOR)}
    add_token(file, "writer", Role.READER)  # its roles must not pass to the other token of that name
    return {"file": str(file)} | tokens


@pytest.fixture(scope="module")
def settings(tokens: dict[str, str]) -> Mapping[str, object]:
    return PATIENT | {"tokens_file": tokens["file"]}


def client_of(cluster: DevCluster, *names: str, token: str = TOKEN, timeout_s: float = PATIENCE_S) -> AsyncClient:
    nodes = map(cluster.node, names) if names else cluster.nodes
    return AsyncClient([node.address for node in nodes], token=token, timeout_s=timeout_s)


async def test_a_worker_returns_receipts_that_the_policy_verifies(cluster: DevCluster) -> None:
    async with client_of(cluster, "node-2") as client:
        policy, before = await client.policy(cosigners=3), await client.checkpoint()
        posted = await client.post("pay", headers={"kind": "order"}, write_concern=1)
        assert (await client.post("pay", id=posted.id, headers={"kind": "order"})).duplicate
        text, record = await client.receipt(posted.id, policy=policy)
        verified = verify_receipt(text, policy, payload="pay", headers={"kind": "order"})
        assert (verified.offset, record.payload, len(verified.cosigners)) == (posted.offset, b"pay", 3)
        assert verified.origin == (await client.status()).origin
        assert verify_receipt((await client.receipt(offset=0, cosigners=3, bare=True)).text, policy).offset == 0
        assert (await client.checkpoint(policy=policy, since=before.note)).size == posted.offset + 1
        for missing in (client.receipt(new_id()), client.receipt(offset=posted.offset + 1)):
            with pytest.raises(NotFound):
                await missing
        with pytest.raises(BadRequest, match=r"must not exceed the number of voters \(3\)"):
            await client.receipt(posted.id, cosigners=4)


async def test_concurrent_callers_share_checkpoints(cluster: DevCluster) -> None:
    async with client_of(cluster) as client:
        posts = await all_posted_async(client.post_many([b"one of many"] * 100))
        receipts = await asyncio.gather(*(client.receipt(each.id) for each in posts))
    assert len({text.partition("\n\n")[2].splitlines()[4] for text, _ in receipts}) == 1


async def test_a_writer_gets_only_its_own_receipts_and_a_monitor_only_checkpoints(
    cluster: DevCluster, tokens: dict[str, str]
) -> None:
    async with (
        client_of(cluster) as other,
        client_of(cluster, "node-3", token=tokens["writer"]) as writer,
        client_of(cluster, token=tokens["monitor"]) as monitor,
    ):
        own, foreign = await writer.post("own"), await other.post("secret")
        await writer.receipt(own.id, policy=await writer.policy())
        await monitor.checkpoint(policy=await monitor.policy())
        for call in (writer.receipt(foreign.id), writer.receipt(offset=foreign.offset), monitor.receipt(own.id)):
            with pytest.raises(Forbidden):
                await call


async def test_a_silent_voter_delays_no_receipt_and_is_named_if_it_is_needed(cluster: DevCluster) -> None:
    async with client_of(cluster, "node-1") as client, client_of(cluster, "node-1", timeout_s=4) as impatient:
        cluster.send_signal("node-3", signal.SIGSTOP)
        loop, waits_s = asyncio.get_running_loop(), list[float]()
        offsets = list[int]()
        for _ in range(5):
            offsets.append((await client.post("without node-3")).offset)
            began = loop.time()
            await client.receipt(offset=offsets[-1])
            waits_s.append(loop.time() - began)
        assert sorted(waits_s)[2] < 1, "a round that waits for node-3 takes 2 s"
        with pytest.raises(Unavailable, match=r"of the 3 required nodes .*node-3: "):
            await impatient.receipt(offset=offsets[-1], cosigners=3)


def test_the_command_line_posts_with_a_receipt_and_verifies_it_offline(cluster: DevCluster, tmp_path: Path) -> None:
    cli, offline = CommandLine(cluster.client_env(), cwd=tmp_path), CommandLine({"LC_ALL": "C"}, cwd=tmp_path)
    (tmp_path / "policy").write_text(cli.succeeds("policy").out)
    [posted] = cli.objects("post", "--receipt", "receipt", "--header", "kind=order", "pay 100 EUR")
    assert cli.objects("receipt", posted["id"], "--bare")[0]["headers"] is None
    assert cli.fails(5, "receipt", "--offset", "999999999")["remedy"].startswith("check the offset")
    verify = ("verify-receipt", "receipt", "--policy", "policy", "--payload", "/dev/stdin")
    lines = offline.succeeds(*verify, stdin=b"pay 100 EUR").out.splitlines()
    assert lines[0].startswith(f"content NOT CHECKED (headers): offset {posted['offset']} of replicad/dev/")
    assert lines[0].endswith(f" contains record {posted['id']}")
    assert lines[2:4] == ["payload: verified", "headers: NOT CHECKED; pass each header with --header"]
    assert offline.fails(10, *verify, stdin=b"pay 900 EUR")["check"] == "payload"

    error = cli.fails(8, "post", "--receipt", "none", "--cosigners", "4", "posted all the same")
    assert (error["applied"], error["offset"]) == ("yes", posted["offset"] + 1)
    assert error["message"].startswith("the message is in the log, but no receipt was saved")

    encrypting = cli.with_env(FERNET_KEY=Fernet.generate_key().decode(), PYTHONIOENCODING="latin-1")
    [secret] = encrypting.objects("post", "--encrypt", "--receipt", "receipt", "secret")
    assert "\n— replicad/dev/" in encrypting.succeeds("receipt", secret["id"], "--payload-out", "ciphertext").out
    offline.succeeds(*verify, stdin=(tmp_path / "ciphertext").read_bytes())


async def test_the_gateway_returns_receipts_checkpoints_and_the_policy(cluster: DevCluster, tmp_path: Path) -> None:
    with running_gateway(tmp_path, cluster.client_env()) as gateway:
        async with gateway.client() as http:

            async def text(path: str) -> str:
                async with http.session.get(path, headers={"Authorization": f"Bearer {TOKEN}"}) as response:
                    assert (response.status, response.headers["Content-Type"]) == (200, "text/plain; charset=utf-8")
                    return await response.text()

            policy, old = await text("/v1/policy?cosigners=3"), parse_checkpoint(await text("/v1/checkpoint"))
            posted = (await http.post(b"by HTTP")).json
            receipt = await text(f"/v1/receipts/{posted['id']}?cosigners=3")
            bare = await text(f"/v1/receipts?offset={posted['offset']}&bare=true&cosigners=3")
            head, _, note = (await text(f"/v1/checkpoint?old_size={old.size}&cosigners=3")).partition("\n\n")
            paths = ("/v1/receipts", "/v1/receipts/", "/v1/receipts/a?offset=1", "/v1/receipts/unknown")
            assert [(await http.get(path)).status for path in paths] == [400, 400, 400, 404]
    assert verify_receipt(receipt, policy, payload="by HTTP").id == verify_receipt(bare, policy).id == posted["id"]
    assert len(bare.splitlines()[1]) < len(receipt.splitlines()[1])
    first, *hashes = head.split("\n")
    assert first == f"old {old.size}"
    parse_policy(policy).verify(parse_checkpoint(note)).checkpoint.check_extends(old, list(map(parse_hash, hashes)))


def test_evidence_contains_records_as_stored(cluster: DevCluster, tmp_path: Path) -> None:
    cli = CommandLine(cluster.client_env() | {"FERNET_KEY": Fernet.generate_key().decode()})
    cli.succeeds("post", "--header", "case=17", "public")
    cli.succeeds("post", "--header", "case=17", "--encrypt", "confidential")
    (tmp_path / "policy").write_text(cli.succeeds("policy", "--cosigners", "3").out)
    export = ("list", "--header", "case=17", "--level", "linearizable", "--newest-first", "--output", "evidence")
    file = cli.succeeds(*export).out.encode()

    offline = CommandLine({}, cwd=tmp_path)
    verify = ("verify-receipt", "/dev/stdin", "--policy", "policy")
    encrypted, plain, summary = offline.objects(*verify, stdin=file)
    assert (encrypted["encrypted"], encrypted["decrypted"], plain["text"]) == (True, False, "public")
    assert (summary["count"], summary["query"]) == (2, '*, headers={"case":"17"}')
    assert "deliberate omissions cannot be detected" in offline.succeeds(*verify, stdin=file).out
    forged = offline.run(*verify, stdin=file.replace(b"public", b"forged"))
    assert forged.code == 10
    assert "line 3" in forged.err
    assert "verified" not in forged.out


def test_evidence_can_include_undecided_records(cluster: DevCluster, tmp_path: Path) -> None:
    cli = CommandLine(cluster.client_env(), cwd=tmp_path)
    cli.succeeds("post", "--header", "case=18", '{"user":"anna","padding":' + "[" * 200 + "]" * 200 + "}")
    (tmp_path / "policy").write_text(cli.succeeds("policy").out)
    exported = cli.run("list", "user:anna", "--header", "case=18", "--include-undecided", "--output", "evidence")
    assert exported.code == 0, exported.err
    *_, summary = cli.objects("verify-receipt", "/dev/stdin", "--policy", "policy", stdin=exported.out.encode())
    assert summary["count"] == 1


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[DevCluster]:
    with running_cluster(tmp_path, settings=PATIENT | {"failover": "manual", "limits": {"scrub_rate": 0}}) as cluster:
        yield cluster


async def cosign(cluster: DevCluster, name: str, size: int, **changes: object) -> str:
    """Ask a node to cosign, as the master would. Return why it refuses, or ""."""
    async with RawLog(cluster.node(name).address, token=TOKEN) as log:
        status = await log.status()
        fields: Any = {"cluster": status.cluster, "log_id": int(status.log_id, 16), "epoch": status.epoch} | changes
        ask: aio.UnaryUnaryMultiCallable[bytes, bytes] = log.channel.unary_unary(rpcs.COSIGN.path)
        try:
            await ask(CosignRequest(size=size, **fields).SerializeToString(), metadata=log.metadata)
        except aio.AioRpcError as exc:
            return str(error_of_call(exc))
    return ""


async def test_cosigned_size_is_committed_durable_and_monotonic(
    own_cluster: DevCluster,
) -> None:
    cluster = own_cluster
    async with client_of(cluster) as client:
        sizes = [(await client.post("x", write_concern="all")).offset + 1 for _ in range(3)]
        assert await cosign(cluster, "node-2", sizes[0]) == ""
        assert "the node stores log" in await cosign(cluster, "node-2", sizes[1], log_id=7)
        assert "promised epoch 1" in await cosign(cluster, "node-2", sizes[1], epoch=2)
        _, larger = await asyncio.gather(*(cosign(cluster, "node-2", size) for size in sizes[1:]))
        assert larger == ""
        assert "may already have signed" in await cosign(cluster, "node-2", sizes[1])

        await asyncio.to_thread(cluster.kill, "node-2", "node-3")
        uncommitted = await client.post("only on the master", write_concern=1)
        assert "records are committed on disk" in await cosign(cluster, "node-1", uncommitted.offset + 1)
    async with client_of(cluster, "node-1", timeout_s=1) as client:
        with pytest.raises(Unavailable):
            await client.receipt(uncommitted.id)
    await asyncio.to_thread(cluster.kill, "node-1")
    await asyncio.to_thread(cluster.start, "node-2", wait=False)

    async def refuses() -> bool:
        with suppress(ServiceError, aio.AioRpcError):
            return "may already have signed" in await cosign(cluster, "node-2", sizes[1])
        return False

    await eventually(refuses, what="node-2 refuses the smaller size after a crash")


def flip_a_bit_of_the_tree(cluster: DevCluster, name: str, level: int) -> None:
    """Also correct the tile's checksum, so that only the signed roots show the change."""
    file = cluster.node(name).data_dir / "log.db"
    [(hashes,)] = execute(file, 'SELECT hashes FROM tiles WHERE level = ? AND "index" = 0', level)
    row = tile_row(Tile(level, 0, bytes([hashes[0] ^ 1]) + hashes[1:]))
    execute(file, "REPLACE INTO tiles VALUES (?, 0, ?, ?)", level, row.hashes, row.checksum)


async def test_a_node_with_a_flipped_bit_in_its_tree_signs_and_proves_nothing_wrong(own_cluster: DevCluster) -> None:
    cluster = own_cluster
    async with client_of(cluster, "node-1") as client, client_of(cluster, "node-1", timeout_s=1) as impatient:
        # Tiles of level 0 are stored only for large records.
        await all_posted_async(client.post_many([bytes(5000)] * 300, write_concern="all"))
        flip_a_bit_of_the_tree(cluster, "node-2", 1)
        verified = verify_receipt((await client.receipt(offset=1)).text, await client.policy())
        assert list(verified.cosigners) == ["node-1", "node-3"]
        flip_a_bit_of_the_tree(cluster, "node-1", 0)
        with pytest.raises(Unavailable):
            await impatient.receipt(offset=1)
        flip_a_bit_of_the_tree(cluster, "node-1", 1)
        await client.post("one more")
        with pytest.raises(Unavailable, match="only 0 of the 2"):
            await impatient.checkpoint()
        for name in ("node-1", "node-2"):
            assert "damaged" in events(cluster.node(name))
            edit_config(cluster.node(name), limits={"scrub_rate": "10MiB"})
        await reload(cluster, "node-1", "node-2")
        await client.receipt(offset=1, cosigners=3)  # the scrub has repaired both


async def test_records_from_before_the_first_history_are_replicated_read_and_verified(tmp_path: Path) -> None:
    with running_cluster(tmp_path, nodes=2, settings=PATIENT, start=[]) as cluster:
        write_old_records(cluster)
        await asyncio.to_thread(cluster.start, timeout_s=PATIENCE_S)
        async with client_of(cluster) as client:
            assert (await client.post(OLD_PAYLOAD, id=OLD_ID, headers=OLD_HEADERS, write_concern="all")).duplicate
            new = await client.post("new")
            assert [record.id async for record in client.list(level="linearizable")] == [OLD_ID, new.id]
            policy = await client.policy()
            texts = [(await client.receipt(offset=offset, policy=policy)).text for offset in (0, 1, new.offset)]
    assert [parse_receipt(text).leaf[0] for text in texts] == [1, 1, 2]
    assert verify_receipt(texts[1], policy, payload=OLD_PAYLOAD, headers=OLD_HEADERS).offset == 1


async def test_export_survives_a_change_of_master(own_cluster: DevCluster) -> None:
    async with client_of(own_cluster) as client:
        policy = await client.policy()
        posts = await all_posted_async(client.post_many([b"refund"] * 100))
        export = client.evidence(query="refund", level="linearizable")
        lines = [await anext(export), await anext(export)]
        await client.switchover("node-2")
        lines += [line async for line in export]
    assert [record.id for record in verify_evidence(lines, policy)] == [post.id for post in posts]


@pytest.mark.slow
async def test_export_of_large_records_leaves_read_quota_for_their_receipts(tmp_path: Path) -> None:
    payload = os.urandom(PRINCIPAL_READ_BYTES // 2)
    with running_cluster(tmp_path, nodes=1, settings=PATIENT | {"limits": {"payload": len(payload)}}) as cluster:
        async with client_of(cluster) as client:
            offsets = [(await client.post(payload)).offset for _ in range(5)]
            lines = [line async for line in client.evidence()]
            assert [record.offset for record in verify_evidence(lines, await client.policy())] == offsets
        assert "stalled" not in events(cluster.master)


async def test_one_request_proves_as_many_offsets_as_fit(cluster: DevCluster, tokens: dict[str, str]) -> None:
    address = cluster.node("node-2").address
    payloads = [b"a", b"b", b"x" * 700_000, b"y" * 700_000, b"c"]
    async with AsyncClient(address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        policy = await client.policy()
        first, *later = [(await client.post(payload)).offset for payload in payloads]
    async with AsyncClient(address, token=tokens["writer"], timeout_s=PATIENCE_S) as writer:
        own = (await writer.post("mine")).offset
    async with AsyncClient(address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        foreign = (await client.post("not the writer's")).offset

    async with RawLog(address, token=TOKEN) as log:
        response = await PublicLog(log).call("Receipt", offset=first, later_offsets=later)
        assert len(response.later) == 3
        for entry, offset, payload in zip([response, *response.later], [first, *later], payloads, strict=False):
            assert verify_receipt(entry.receipt, policy, payload=payload).offset == offset
        for invalid in ([first], later[::-1], range(first + 1, first + 257)):
            with pytest.raises(aio.AioRpcError, match="ascending"):
                await PublicLog(log).call("Receipt", offset=first, later_offsets=invalid)
    async with RawLog(address, token=tokens["writer"]) as log:
        with pytest.raises(aio.AioRpcError, match="another author"):
            await PublicLog(log).call("Receipt", offset=own, later_offsets=[foreign])
