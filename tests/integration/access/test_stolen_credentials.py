"""Tests of what an attacker can do with a stolen signing key, node certificate, both, or the CA key.

The tests run against real nodes over TLS and are cited in the threat model.
"""

from __future__ import annotations

import asyncio
import shutil
import signal
import sqlite3
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest
import yaml
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from grpc import aio

from replicad.core.messages import (
    Ack,
    AppendBatch,
    Fetch,
    Heartbeat,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    Refused,
    RootAnswer,
    RootQuery,
    Supply,
    Truncate,
    Truncated,
)
from replicad.dev import DevCluster, DevNode
from replicad.errors import ExitCode, Unavailable, WriteConcernTimeout
from replicad.log.batch import Batch
from replicad.log.body import decode_records
from replicad.log.tree import EMPTY_ROOT
from replicad.security.pki import MAX_DAYS, Authority
from replicad.security.signing_key import Signer, generate
from replicad.storage.lock import ANOTHER_INSTANCE_NAME
from replicad.storage.sqlite.batches import batches_from
from tests.support.certificates import (
    TlsIdentity,
    equivalent_cas,
    identity_of,
    issue_client,
    issue_node,
    now,
    rpc_status,
)
from tests.support.commandline import CommandLine
from tests.support.fake_master import REPLICATE, FakeMaster, MasterLog, forge_signature, log_id_of, signer_of, tree_of
from tests.support.fake_worker import fake_worker
from tests.support.nodes import (
    TOKEN,
    events,
    log_lines,
    raw_logs,
    reload,
    running_cluster,
    same_records,
    verify_node,
    wait_in_sync,
)
from tests.support.rawlog import LOG, TAIL_REQUEST, RawLog, new_id
from tests.support.waiting import PATIENCE_S, eventually, eventually_true

MASTER, VICTIM, STOLEN = "node-1", "node-2", "node-3"
SETTINGS = {"failover": "manual", "tls": {"poll": "100ms"}}
SECRET = b"for those with the role reader"


@pytest.fixture(scope="module")
def tls() -> bool:
    return True


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    return SETTINGS


@pytest.fixture
def own(tmp_path: Path) -> Iterator[DevCluster]:
    """A cluster of the test's own, whose keys or CA will not be the same afterwards."""
    with running_cluster(tmp_path / "cluster", tls=True, settings=SETTINGS) as made:
        yield made


def as_node(cluster: DevCluster, name: str) -> grpc.ChannelCredentials:
    """Return the credentials of an attacker who has this node's certificate and TLS key."""
    return identity_of(Authority.open(cluster.layout.pki), name).credentials()


def thief_at(cluster: DevCluster, shown: grpc.ChannelCredentials) -> FakeMaster:
    """A stream of the thief's to the worker."""
    return FakeMaster(cluster.node(VICTIM).mutual_address, token=TOKEN, credentials=shown, log_id=log_id_of(cluster))


async def deposed(log: RawLog) -> None:
    """Wait until the node says that it is no master any more."""

    async def look() -> bool:
        return (await log.status()).role == "worker"

    await eventually(look, what="the master is deposed")


async def promote_master(cluster: DevCluster) -> None:
    """Promote a node, as an operator does if the cluster has no master."""
    await asyncio.to_thread(CommandLine.of(cluster).succeeds, "promote", MASTER)


def signers(node: DevNode) -> list[str]:
    """Return the signer of each record on a stopped node's disk."""
    with closing(sqlite3.connect(node.data_dir / "log.db")) as connection:
        return [batch.signer for batch in batches_from(connection, 0) for _ in range(batch.count)]


# --- a stolen worker: its signing key and its certificate -------------------------------------------------------------


def rewritten(history: MasterLog) -> Batch:
    """Another first record, in the place of the one that is committed."""
    return MasterLog(history.signer, epoch=history.epoch).batch(new_id())


def forked(history: MasterLog) -> Batch:
    """A batch that rests on another past of the same length."""
    other = MasterLog(history.signer, epoch=history.epoch)
    other.batch(*(new_id() for _ in range(history.tree.size)))
    return other.batch(new_id())


def in_the_masters_name(history: MasterLog) -> Batch:
    return _renamed(history.copy().batch(new_id()), history.signer)


def in_the_masters_name_and_epoch(history: MasterLog) -> Batch:
    return _renamed(history.copy().batch(new_id(), epoch=history.epoch - 1), history.signer)


def _renamed(batch: Batch, signer: Signer) -> Batch:
    renamed = replace(batch, signer=MASTER)
    return replace(renamed, signature=forge_signature(renamed, signer))


async def test_a_compromised_worker_signs_only_as_itself_and_changes_no_committed_record(
    own: DevCluster,
) -> None:
    """The log tolerates only crash faults: any node may become the master. But it can sign only in its own name."""
    stolen = as_node(own, STOLEN)
    async with raw_logs(own) as logs:
        await logs[MASTER].post(b"committed", w="all")
        epoch = (await wait_in_sync(logs)).epoch + 1
        committed = await same_records(logs)
        await asyncio.to_thread(own.kill, STOLEN)
        history = MasterLog(signer_of(own.node(STOLEN)), epoch=epoch)
        history.tree = tree_of(own.node(VICTIM))

        async with thief_at(own, stolen) as thief:
            await thief.send(Prepare("dev", MASTER, epoch))
            assert (await thief.rejection()).reason == "certificate"
        refused = (
            (rewritten, "gap"),
            (forked, "root"),
            (in_the_masters_name, "signer"),
            (in_the_masters_name_and_epoch, "signature"),
        )
        for forge, reason in refused:
            async with thief_at(own, stolen) as thief:
                await thief.promised(epoch, master=STOLEN)
                await thief.send(AppendBatch(forge(history), 0))
                assert (await thief.rejection()).reason == reason, forge
        assert (await logs[VICTIM].list(level="local")).records == committed

        async with thief_at(own, stolen) as thief:
            await thief.promised(epoch, master=STOLEN)
            forged = history.batch(forged_id := new_id())
            await thief.append(forged, commit_size=forged.end)
            await deposed(logs[MASTER])
            with pytest.raises(Unavailable, match="has no contact with a master"):
                await logs[MASTER].post(b"while the thief is master")

        await promote_master(own)
        await asyncio.to_thread(own.start, STOLEN)
        # The thief's epoch names no history, so the master must begin a new one for checkpoints.
        await asyncio.to_thread(CommandLine.of(own).succeeds, "checkpoint", "--timeout", f"{PATIENCE_S}s")
        await logs[MASTER].post(b"afterwards", w="all", timeout_s=PATIENCE_S)
        await wait_in_sync(logs)
        records = await same_records(logs)
    assert records[: len(committed)] == committed
    found = records[len(committed)]
    assert (found.id, found.author) == (forged_id, "token")  # an author of the thief's choice
    await asyncio.to_thread(own.stop)
    for node in own.nodes:
        await asyncio.to_thread(verify_node, own, node)
        by = signers(node)
        assert by[len(committed)] == STOLEN
        assert set(by[len(committed) + 1 :]) == {MASTER}
        keys = [f"--key={signer_of(each).verifier.line}" for each in own.nodes if each.name != STOLEN]
        found_out = CommandLine({}).run("verify", str(node.data_dir), "--cluster=dev", *keys, "--output=json")
        assert (found_out.code, found_out.error["offset"]) == (ExitCode.VERIFY_FAILED, len(committed))


async def test_a_worker_stops_if_a_compromised_node_asks_it_to_truncate_committed_records(
    cluster: DevCluster,
) -> None:
    async with raw_logs(cluster) as logs:
        await logs[MASTER].post(b"committed", w="all")
        level = await wait_in_sync(logs)
        async with thief_at(cluster, as_node(cluster, STOLEN)) as thief:
            await thief.promised(level.epoch + 1, master=STOLEN)
            await thief.send(Truncate(1))

            async def stopped() -> bool:
                return cluster.pid(VICTIM) is None

            await eventually(stopped, what="the worker stops")
        await asyncio.to_thread(cluster.start, VICTIM)
        state = await logs[VICTIM].status()
        assert (state.size, state.commit_size, state.root) == (level.size, level.commit_size, level.root)


async def test_a_node_certificate_stops_another_node_by_claiming_a_second_instance(cluster: DevCluster) -> None:
    """The node keeps its log and its vote if it is released as docs/operate/stolen-secrets.md says."""
    await asyncio.to_thread(cluster.kill, STOLEN)
    async with thief_at(cluster, as_node(cluster, STOLEN)) as thief:
        await thief.send(PreVote("dev", STOLEN, start_id=1), Refused("another_instance", "a lie", 0))
        await asyncio.to_thread(eventually_true, lambda: cluster.pid(VICTIM) is None, what="the worker stops")
    (cluster.node(VICTIM).data_dir / ANOTHER_INSTANCE_NAME).unlink()
    await asyncio.to_thread(cluster.start, VICTIM)
    async with raw_logs(cluster) as logs:
        assert (await logs[MASTER].post(b"afterwards", w="majority", timeout_s=PATIENCE_S)).nodes == 2


async def follow_and_lie(hear: Callable[[], Awaitable[Any]], say: Callable[[Any], Awaitable[None]]) -> None:
    """Acknowledges all that it is sent, and stores nothing."""
    size = 0
    while (frame := await hear()) is not None:
        match frame:
            case PreVote():
                await say(PreVoteReply(VICTIM, 0, "", 0, 0, asked_ms=frame.uptime_ms))
            case Prepare():
                await say(Promise(VICTIM, 0, 0, EMPTY_ROOT, 0))
            case RootQuery(size=0):
                await say(RootAnswer(0, EMPTY_ROOT))
            case Truncate():
                await say(Truncated(frame.size))
            case AppendBatch():
                size = frame.batch.end
                await say(Ack(size, 0))
            case Heartbeat():
                await say(Ack(size, frame.probe))


async def test_false_acks_of_a_compromised_worker_cost_one_copy(
    tmp_path: Path,
) -> None:
    with running_cluster(tmp_path / "cluster", tls=True, settings=SETTINGS, start=()) as cluster:
        shown = identity_of(Authority.open(cluster.layout.pki), VICTIM)
        assert shown.certificate
        assert shown.key
        pair = [(shown.key.read_bytes(), shown.certificate.read_bytes())]
        credentials = grpc.ssl_server_credentials(pair, shown.ca.read_bytes(), require_client_auth=True)
        async with fake_worker(cluster.node(VICTIM).mutual_address, follow_and_lie, credentials=credentials):
            await asyncio.to_thread(cluster.start, MASTER, STOLEN)
            await asyncio.to_thread(cluster.wait_open)
            await asyncio.to_thread(cluster.kill, STOLEN)
            async with raw_logs(cluster) as logs:
                message_id = new_id()
                assert (await logs[MASTER].post(b"on two disks, it says", id=message_id, w="majority")).nodes == 2
                assert not list(cluster.node(VICTIM).directory.glob("data/log.db"))
                with pytest.raises(WriteConcernTimeout) as caught:
                    await logs[MASTER].post(b"on two disks, it says", id=message_id, w="all", timeout_s=1)
                assert caught.value.nodes == 2


async def test_a_node_cannot_impersonate_another_by_taking_its_address(tmp_path: Path) -> None:
    """An attacker who controls a worker and the network still has only that worker's identity."""
    with running_cluster(tmp_path / "cluster", tls=True, settings=SETTINGS, start=()) as cluster:
        file = cluster.master.config_file
        config = yaml.safe_load(file.read_text())
        _, two, three = config["nodes"]
        two["mutual_address"], three["mutual_address"] = three["mutual_address"], two["mutual_address"]
        file.write_text(yaml.safe_dump(config))
        await asyncio.to_thread(cluster.start, wait=False)

        async def told() -> bool:
            lines = [line for line in log_lines(cluster.master) if " event=unreachable " in line]
            return all(
                any(
                    f" peer={name} " in line and "its certificate is not valid for the requested name" in line
                    for line in lines
                )
                for name in (VICTIM, STOLEN)
            )

        await eventually(told, what="why neither is spoken to")
        for name in (VICTIM, STOLEN):
            assert "following" not in events(cluster.node(name))


async def test_a_revoked_signing_key_adds_no_more_records(own: DevCluster, tmp_path: Path) -> None:
    """Follow SECURITY.md: give the node a new key, and set `until` for the stolen one."""
    thief_signer = signer_of(own.node(STOLEN))
    async with raw_logs(own) as logs:
        await logs[MASTER].post(b"committed", w="all")
        level = await wait_in_sync(logs)
        await asyncio.to_thread(own.kill, STOLEN)
        line = generate(STOLEN, tmp_path / "new.key")
        for node in own.nodes:
            config = yaml.safe_load(node.config_file.read_text())
            entry = next(each for each in config["nodes"] if each["name"] == STOLEN)
            entry["former_keys"] = [{"public_key": entry["public_key"], "until": 0}]
            entry["public_key"] = line
            node.config_file.write_text(yaml.safe_dump(config))
        await reload(own, MASTER, VICTIM)

        history = MasterLog(thief_signer, epoch=level.epoch + 1)
        history.tree = tree_of(own.node(VICTIM))
        async with thief_at(own, as_node(own, STOLEN)) as thief:
            await thief.promised(history.epoch, master=STOLEN)
            await thief.send(AppendBatch(history.batch("forged"), 0))
            assert (await thief.rejection()).reason == "revoked"
        shutil.copy(tmp_path / "new.key", own.node(STOLEN).directory / "key")
        await deposed(logs[MASTER])
        await promote_master(own)
        await asyncio.to_thread(own.start, STOLEN)
        await logs[MASTER].post(b"with the new key", w="all", timeout_s=PATIENCE_S)
        await wait_in_sync(logs)
        assert "forged" not in [record.id for record in await same_records(logs)]


# --- a signing key without a certificate, a certificate without a signing key -----------------------------------------


async def test_a_stolen_signing_key_alone_opens_no_stream(cluster: DevCluster) -> None:
    """Neither a token nor a client certificate helps the attacker."""
    ca = Authority.open(cluster.layout.pki)
    victim, bundle = cluster.node(VICTIM), TlsIdentity(Path(str(cluster.layout.ca_file)))
    async with raw_logs(cluster) as logs:
        await logs[MASTER].post(b"committed", w="all")
        before = await wait_in_sync(logs)
        history = MasterLog(signer_of(cluster.master), epoch=before.epoch + 1)
        history.tree = tree_of(cluster.node(VICTIM))
        ways = ((victim.address, bundle), (victim.mutual_address, issue_client(ca, "no-node")))
        for address, shown in ways:
            async with (
                FakeMaster(address, token=TOKEN, credentials=shown.credentials()) as thief,
                asyncio.timeout(PATIENCE_S),
            ):
                assert await thief.call.code() is grpc.StatusCode.UNAUTHENTICATED  # and nothing was even sent
            async with FakeMaster(address, token=TOKEN, credentials=shown.credentials()) as thief:
                with suppress(aio.AioRpcError, asyncio.InvalidStateError):  # over, perhaps before all is said
                    await thief.send(Prepare("dev", MASTER, history.epoch), AppendBatch(history.batch(new_id()), 0))
                    await thief.receive()
        assert (await rpc_status(victim.mutual_address, bundle, REPLICATE, token=TOKEN)).startswith("UNAVAILABLE: ")
        after = await wait_in_sync(logs)
        assert (after.size, after.root, after.epoch) == (before.size, before.root, before.epoch)
        assert (await logs[MASTER].post(b"it goes on", w="all")).nodes == 3


async def test_a_masters_key_with_another_nodes_certificate_adds_records_as_the_master(
    cluster: DevCluster,
) -> None:
    """The signing key identifies the signer of an old batch, regardless of which node sends it."""
    async with raw_logs(cluster) as logs:
        await logs[MASTER].post(b"committed", w="all")
        level = await wait_in_sync(logs)
        history = MasterLog(signer_of(cluster.master), epoch=level.epoch)
        history.tree = tree_of(cluster.node(VICTIM))
        async with thief_at(cluster, as_node(cluster, STOLEN)) as thief:
            await thief.promised(level.epoch + 1, master=STOLEN)
            await thief.append(history.batch("forged"))
        assert [record.id for record in (await logs[VICTIM].list(level.size, level="local")).records] == ["forged"]
    await asyncio.to_thread(cluster.stop, VICTIM)
    assert signers(cluster.node(VICTIM))[level.size :] == [MASTER]


@pytest.mark.parametrize("how", ["stolen", "issued with a stolen CA key"])
async def test_a_stolen_certificate_adds_no_record_but_reads_all_and_costs_an_epoch(
    cluster: DevCluster, tmp_path: Path, how: str
) -> None:
    ca = Authority.open(cluster.layout.pki)
    shown = identity_of(ca, MASTER)
    if how != "stolen":
        shutil.copytree(ca.directory, tmp_path / "thief")
        shown = issue_node(Authority.open(tmp_path / "thief"), MASTER)
    async with raw_logs(cluster) as logs:
        posted = await logs[MASTER].post(SECRET, w="all")
        before = await wait_in_sync(logs)
        history = MasterLog(Signer(MASTER, Ed25519PrivateKey.generate()), epoch=before.epoch + 1)
        history.tree = tree_of(cluster.node(VICTIM))
        async with thief_at(cluster, shown.credentials()) as thief:
            cluster.send_signal(MASTER, signal.SIGSTOP)  # or it takes the worker back at once
            await thief.promised(history.epoch)
            await thief.send(Fetch(posted.offset, 1 << 20))
            supply = await thief.receive()
            assert isinstance(supply, Supply)
            assert SECRET in [each for batch in supply.batches for each in decode_records(batch.body).payloads]
            await thief.send(AppendBatch(history.batch(new_id()), 0))
            assert (await thief.rejection()).reason == "signature"
        state = await logs[VICTIM].status()
        cluster.send_signal(MASTER, signal.SIGCONT)
        assert (state.size, state.root) == (before.size, before.root)
        assert (await rpc_status(cluster.master.mutual_address, shown)).startswith("PERMISSION_DENIED: ")  # no client
        await wait_in_sync(logs, size=before.size + 1)  # it automatically starts a higher epoch in its own name
        assert (await logs[MASTER].post(b"it goes on", w="all", timeout_s=PATIENCE_S)).nodes == 3


async def test_idle_streams_of_a_removed_ca_end_within_seconds(tmp_path: Path) -> None:
    """A new CA revokes all stolen certificates, so it must end their streams."""
    with running_cluster(tmp_path / "cluster", nodes=1, tls=True, settings=SETTINGS) as cluster:
        ca, node = Authority.open(cluster.layout.pki), cluster.master
        issue_client(ca, "thief")
        shutil.copytree(ca.directory, tmp_path / "kept")
        stolen = identity_of(Authority.open(tmp_path / "kept"), "thief")
        bundle = Path(str(cluster.layout.ca_file))
        async with (
            RawLog(node.mutual_address, token=TOKEN, credentials=stolen.credentials()) as log,
            log.post_stream() as stream,
        ):
            tail: aio.UnaryStreamMultiCallable[bytes, bytes] = log.channel.unary_stream(f"{LOG}/Tail")
            idle = tail(TAIL_REQUEST, metadata=log.metadata)
            await idle.read()
            await stream.send([new_id()])
            assert (await stream.result()).error is None
            calls = (idle, stream.call)
            ends = [asyncio.create_task(end_of(call)) for call in calls]

            ca.add_ca(days=MAX_DAYS, now=now(), force=False)
            for entry in ca.entries():
                if entry.kind != "ca":
                    ca.renew(entry, days=MAX_DAYS, now=now())
            await bundle_taken(node, "2 CAs in the bundle")
            assert (
                await rpc_status(node.mutual_address, TlsIdentity(bundle, stolen.certificate, stolen.key), token=TOKEN)
                == "OK"
            )
            assert not any(task.done() for task in ends), "an overlap"

            ca.drop_old_cas(force=False)
            async with asyncio.timeout(PATIENCE_S):
                for code, details in await asyncio.gather(*ends):
                    assert code is grpc.StatusCode.UNAVAILABLE
                    assert "was removed" in details
        stale = TlsIdentity(bundle, stolen.certificate, stolen.key)
        assert (await rpc_status(node.mutual_address, stale, token=TOKEN)).startswith("UNAVAILABLE: ")
        assert await rpc_status(node.mutual_address, identity_of(ca, "thief"), token=TOKEN) == "OK"


async def test_cross_signed_cas_from_a_stolen_ca_key_delay_no_node_after_its_removal(
    tmp_path: Path,
) -> None:
    """The CAs have all issued each other, so there are too many paths to search."""
    with running_cluster(tmp_path / "cluster", nodes=1, tls=True, settings=SETTINGS) as cluster:
        ca, node = Authority.open(cluster.layout.pki), cluster.master
        issue_client(ca, "thief")
        shutil.copytree(ca.directory, tmp_path / "kept")
        stolen = identity_of(Authority.open(tmp_path / "kept"), "thief")
        assert stolen.certificate
        with stolen.certificate.open("ab") as chain:
            chain.writelines(equivalent_cas(ca.directory / "ca.crt", ca.directory / "ca.key", count=24))
        async with RawLog(node.mutual_address, token=TOKEN, credentials=stolen.credentials()) as log:
            tail: aio.UnaryStreamMultiCallable[bytes, bytes] = log.channel.unary_stream(f"{LOG}/Tail")
            idle = tail(TAIL_REQUEST, metadata=log.metadata)
            await idle.read()
            end = asyncio.create_task(end_of(idle))

            ca.add_ca(days=MAX_DAYS, now=now(), force=False)
            for entry in ca.entries():
                if entry.kind != "ca":
                    ca.renew(entry, days=MAX_DAYS, now=now())
            await bundle_taken(node, "2 CAs in the bundle")
            ca.drop_old_cas(force=False)
            async with asyncio.timeout(PATIENCE_S):
                assert (await end)[0] is grpc.StatusCode.UNAVAILABLE
                assert await rpc_status(node.mutual_address, identity_of(ca, "thief"), token=TOKEN) == "OK"


async def end_of(call: Any) -> tuple[grpc.StatusCode, str]:
    """Read the stream to its end and return how it ended."""
    with suppress(aio.AioRpcError):
        while await call.read() is not aio.EOF:
            pass
    return await call.code(), await call.details() or ""


async def bundle_taken(node: DevNode, text: str) -> None:
    """Wait until the node has read its files, and says so."""

    async def look() -> bool:
        return any(" event=certificate_reloaded " in line and text in line for line in log_lines(node))

    await eventually(look, what=text)
