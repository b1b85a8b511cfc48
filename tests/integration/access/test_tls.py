"""Tests for a three-node cluster that requires TLS: accepted callers, and the errors for rejected ones."""

from __future__ import annotations

import asyncio
import re
import shutil
from datetime import timedelta
from pathlib import Path

import pytest
from grpc import aio

from replicad.client import AsyncClient, Unavailable
from replicad.core.messages import Prepare
from replicad.dev import DevCluster
from replicad.security.pki import Authority
from replicad.wire.frames import decode_worker_frame, encode_master_frame
from tests.support.certificates import (
    TlsIdentity,
    identity_of,
    issue_client,
    issue_expired_client,
    issue_node,
    new_ca,
    now,
    rpc_status,
)
from tests.support.commandline import CommandLine
from tests.support.daemon import Daemon, run
from tests.support.nodes import TOKEN, events, log_lines, running_cluster
from tests.support.rawlog import OPTIONS
from tests.support.waiting import PATIENCE_S, eventually, eventually_true

REPLICATE = "/replicad.wire.v1.Replication/Replicate"


@pytest.fixture(scope="module")
def settings() -> dict[str, object]:
    return {"failover": "manual"}


@pytest.fixture(scope="module")
def tls() -> bool:
    return True


@pytest.fixture
def ca(cluster: DevCluster) -> Authority:
    return Authority.open(cluster.layout.pki)


@pytest.fixture(scope="module")
def other_ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return new_ca(tmp_path_factory.mktemp("other") / "pki")


async def test_a_post_reaches_all_nodes_through_either_port_of_any_node(cluster: DevCluster, ca: Authority) -> None:
    client, bundle = issue_client(ca, "billing"), cluster.layout.ca_file
    assert client.certificate
    assert client.key
    async with AsyncClient(
        cluster.nodes[1].address, token=TOKEN, ca=bundle, certificate="", key="", timeout_s=PATIENCE_S
    ) as by_token:
        first = await by_token.post("by the worker's first port", write_concern="all")
        assert {node.address for node in (await by_token.status()).nodes} == {node.address for node in cluster.nodes}
    async with AsyncClient(
        cluster.nodes[2].mutual_address,
        token=TOKEN,
        ca=bundle,
        certificate=str(client.certificate),
        key=str(client.key),
    ) as by_certificate:
        second = await by_certificate.post("by the other worker's second", write_concern="all")
        status = await by_certificate.status()
    assert (first.nodes, second.nodes) == (3, 3)
    assert {node.address for node in status.nodes} == {node.mutual_address for node in cluster.nodes}
    assert status.master_address == cluster.master.mutual_address


async def test_status_shows_when_each_certificate_expires(cluster: DevCluster, ca: Authority) -> None:
    rows = await asyncio.to_thread(CommandLine.of(cluster).objects, "status")
    ends = {name: int(entry.expires_s * 1000) for name in ("node-1", "node-2", "node-3") if (entry := ca.find(name))}
    assert {row["node"]: row["certificate_expires_ms"] for row in rows} == ends
    assert not any("certificate" in row["note"] for row in rows), "none ends soon"


async def test_key_rotation_verifies_peers_with_the_configured_ca_bundle(cluster: DevCluster) -> None:
    where = ("--config", str(cluster.nodes[1].config_file), "--output", "json")
    ran = await asyncio.to_thread(
        CommandLine.of(cluster).with_env(REPLICAD_CA="").run, "keys", "rotate", "status", *where
    )
    assert (ran.code, ran.err) == (0, ""), ran
    [told] = ran.objects
    assert (told["unreachable"], told["unaware"], told["signs_with"]) == ([], [], told["key_id"])


@pytest.mark.parametrize("port", ["address", "mutual_address"])
async def test_replication_requires_a_node_certificate(cluster: DevCluster, ca: Authority, port: str) -> None:
    """Neither the token nor a client certificate is enough, even one with a node's name."""
    address = getattr(cluster.nodes[1], port)
    callers = [TlsIdentity(Path(str(cluster.layout.ca_file)))] if port == "address" else []
    callers.append(issue_client(ca, "no-node"))
    directory = cluster.layout.directory / "impostor"
    shutil.copytree(ca.directory, directory, dirs_exist_ok=True)
    (directory / "node-1.crt").unlink()
    callers.append(issue_client(Authority.open(directory), "node-1"))
    for shown in callers:
        said = await rpc_status(address, shown, REPLICATE, token=TOKEN)
        assert said == "UNAUTHENTICATED: this call requires the certificate of a node; use tls.mutual_listen"


async def test_a_node_is_the_master_only_under_its_own_name(cluster: DevCluster, ca: Authority) -> None:
    """A compromised worker holds its own valid certificate and key, but not the master's."""
    credentials = identity_of(ca, "node-3").credentials()
    prepare = encode_master_frame(Prepare("dev", "node-1", 99))
    async with aio.secure_channel(cluster.nodes[1].mutual_address, credentials, options=OPTIONS) as channel:
        replicate: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(REPLICATE)
        call = replicate(metadata=(("authorization", f"Bearer {TOKEN}"),))
        await call.write(prepare)
        said = await call.read()
    assert isinstance(said, bytes)
    refused = decode_worker_frame(said)
    assert (refused.reason, refused.text) == ("certificate", "the caller's certificate is not valid for node-1")  # type: ignore[union-attr]


async def test_mutual_port_rejects_invalid_certificates(
    cluster: DevCluster, ca: Authority, other_ca: Authority
) -> None:
    bundle = Path(str(cluster.layout.ca_file))
    stranger, expired = issue_client(other_ca, "stranger"), issue_expired_client(ca, "expired")
    address = cluster.nodes[1].mutual_address
    assert await rpc_status(address, issue_client(ca, "friend"), token=TOKEN) == "OK"
    for shown in (TlsIdentity(bundle), TlsIdentity(bundle, stranger.certificate, stranger.key), expired):
        assert (await rpc_status(address, shown, token=TOKEN)).startswith("UNAVAILABLE: ")


async def test_a_tls_error_names_its_cause(cluster: DevCluster, ca: Authority, other_ca: Authority) -> None:
    bundle, strange_bundle = str(cluster.layout.ca_file), str(other_ca.directory / "ca.crt")
    stranger = issue_client(other_ca, "stranger")
    node = cluster.nodes[1]

    async def said(address: str, *, ca: str = "", certificate: Path | None = None, key: Path | None = None) -> str:
        certificate_file, key_file = (str(path or "") for path in (certificate, key))
        async with AsyncClient(
            address, token=TOKEN, timeout_s=1, ca=ca, certificate=certificate_file, key=key_file
        ) as client:
            with pytest.raises(Unavailable) as caught:
                await client.status()
        return caught.value.message

    assert "the node may require TLS" in await said(node.address)
    assert "its certificate is not from a CA in the bundle" in await said(node.address, ca=strange_bundle)
    assert "it requires a client certificate" in await said(node.mutual_address, ca=bundle)
    assert "it rejected our certificate" in await said(
        node.mutual_address, ca=bundle, certificate=stranger.certificate, key=stranger.key
    )
    misnamed = node.address.replace("127.0.0.1", "127.0.0.2")  # not among its names
    port = int(misnamed.rpartition(":")[2])
    server = await asyncio.start_server(lambda r, w: _forward(r, w, node.address), "127.0.0.2", port)
    async with server:
        assert "its certificate is not valid for the requested name" in await said(misnamed, ca=bundle)


async def test_first_port_serves_nothing_without_token(cluster: DevCluster) -> None:
    shown = TlsIdentity(Path(str(cluster.layout.ca_file)))
    assert (await rpc_status(cluster.nodes[0].address, shown)).startswith("UNAUTHENTICATED: missing token")
    assert await rpc_status(cluster.nodes[0].address, shown, "/grpc.health.v1.Health/Check") == "OK"


async def _forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, address: str) -> None:
    host, _, port = address.rpartition(":")
    there_reader, there_writer = await asyncio.open_connection(host, int(port))

    async def pump(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        try:
            while data := await source.read(65536):
                sink.write(data)
                await sink.drain()
        except ConnectionError:
            pass
        finally:
            sink.close()

    await asyncio.gather(pump(reader, there_writer), pump(there_reader, writer))


def test_worker_of_another_ca_is_rejected_until_it_has_a_valid_certificate(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", tls=True, start=(), settings={"tls": {"poll": "100ms"}}) as cluster:
        strange = new_ca(tmp_path / "other")
        own = cluster.layout.pki
        theirs = tmp_path / "theirs"
        shutil.copytree(own, theirs)
        shown = issue_node(strange, "node-2")
        for suffix, path in ((".crt", shown.certificate), (".key", shown.key)):
            assert path
            shutil.copy(path, theirs / f"node-2{suffix}")
        shutil.copy(strange.directory / "ca.crt", theirs / "ca.crt")
        config = cluster.nodes[1].config_file
        config.write_text(config.read_text().replace("../pki/", f"{theirs}/"))
        cluster.start(wait=False)

        def told() -> list[str]:
            lines = [line for line in log_lines(cluster.master) if " event=unreachable peer=node-2 " in line]
            return [line for line in lines if "its certificate is not from a CA in the bundle" in line]

        eventually_true(told, what="why node-2 is not reached")
        assert "worker_replicating" not in [event for line in log_lines(cluster.master) if "peer=node-2" in line
                                 for event in re.findall(r"event=(\S+)", line)]  # fmt: skip
        for name in ("ca.crt", "node-2.key", "node-2.crt"):
            shutil.copy(own / name, theirs / name)
        eventually_true(
            lambda: [line for line in log_lines(cluster.master) if " event=worker_replicating peer=node-2 " in line],
            what="node-2 follows",
        )
        assert "certificate_refused" in events(cluster.nodes[1]) or "certificate_reloaded" in events(cluster.nodes[1])


def test_invalid_tls_files_fail_check_config_and_the_start(tmp_path: Path) -> None:
    """All errors of these files are tested in unit/security/test_certificates.py."""
    with running_cluster(tmp_path / "cluster", nodes=1, tls=True, start=()) as cluster:
        ca, config = Authority.open(cluster.layout.pki), cluster.master.config_file
        code, out, _ = run("--config", str(config), "--check-config")
        assert (code, out.split(": ")[1]) == (0, "valid")
        files = identity_of(ca, "node-1")
        assert files.key
        files.key.chmod(0o644)
        for arguments in (("--check-config",), ()):
            code, out, err = run("--config", str(config), *arguments)
            assert (code, out) == (3, "")
            (line,) = err.splitlines()
            place, _, fault = line.partition(": ")
            assert place == str(config), line
            assert re.match(
                r"tls\.key: .*/node-1\.key: file is accessible by group or others \(mode 0644\); run `chmod 600 ", fault
            )


async def test_an_expiring_certificate_is_reported_in_the_log_status_line_and_status(
    tmp_path: Path,
) -> None:
    with running_cluster(tmp_path / "cluster", nodes=1, tls=True, start=()) as cluster:
        issue_node(Authority.open(cluster.layout.pki), "node-1", days=100, at=now() - timedelta(days=80))
        with Daemon(cluster.master.config_file, env={"AUTH_TOKEN": TOKEN}) as daemon:
            await asyncio.to_thread(daemon.wait_ready)
            await asyncio.to_thread(daemon.wait_status, "certificate expires in 20.0 days, on ")

            async def told() -> bool:
                return " level=info event=certificate_expiry " in daemon.log

            await eventually(told, what="certificate_expiry in the log")
            assert daemon.log.count("event=certificate_expiry ") == 1
            ran = await asyncio.to_thread(CommandLine.of(cluster).succeeds, "status")
            assert "certificate expires in 20.0 days" in ran.out
            await asyncio.to_thread(daemon.terminate)
