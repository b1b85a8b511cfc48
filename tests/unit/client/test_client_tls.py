"""Test that the client reloads changed TLS files only when they form a consistent set."""

from __future__ import annotations

import asyncio
import os
import ssl
from contextlib import nullcontext
from pathlib import Path

import grpc
import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from replicad.client import AsyncClient
from replicad.client.connection import Connection, Connections
from replicad.client.tls import ClientTls, TlsFiles
from replicad.errors import ConfigError, Unavailable
from replicad.security import pki
from replicad.security.gateway_name import GATEWAY_NAME
from tests.support.certificates import HOSTS, TlsIdentity, issue_client, new_ca, now
from tests.support.programs import ROOT


@pytest.fixture
def shown(tmp_path: Path) -> TlsIdentity:
    return issue_client(new_ca(tmp_path / "pki"), "billing")


@pytest.fixture
def files(shown: TlsIdentity) -> TlsFiles:
    return TlsFiles(str(shown.ca), str(shown.certificate), str(shown.key))


def test_only_changed_files_are_reloaded_and_only_once(files: TlsFiles, tmp_path: Path) -> None:
    mine = ClientTls(files, check_interval_s=0.0)
    assert not mine.reload_if_changed()
    before = mine.credentials
    issue_client(new_ca(tmp_path / "pki"), "billing")
    assert mine.reload_if_changed()
    assert mine.credentials is not before
    assert not mine.reload_if_changed()


def test_a_partial_change_is_not_loaded_until_it_is_complete(files: TlsFiles) -> None:
    mine = ClientTls(files, check_interval_s=0.0)
    before, key = mine.credentials, Path(files.key).read_bytes()
    Path(files.key).write_bytes(key[:50])
    assert not mine.reload_if_changed()
    Path(files.key).unlink()
    assert not mine.reload_if_changed()
    assert mine.credentials is before
    Path(files.key).write_bytes(key)
    Path(files.key).chmod(0o600)
    assert mine.reload_if_changed()


def test_the_files_are_not_checked_on_every_call(files: TlsFiles) -> None:
    mine = ClientTls(files, check_interval_s=60.0)
    Path(files.ca).touch()
    assert not mine.reload_if_changed()


async def test_old_connections_stay_open_until_the_second_change(files: TlsFiles) -> None:
    connections = Connections("", ClientTls(files, check_interval_s=0.0))
    first = connections.to("127.0.0.1:1")
    assert connections.to("127.0.0.1:1") is first
    os.utime(files.ca)
    second = connections.to("127.0.0.1:1")
    assert second is not first
    assert connections._retired == [first]
    os.utime(files.ca)
    assert connections.to("127.0.0.1:1") is not second
    assert connections._retired == [second]
    await connections.close()


async def test_unusable_files_are_reported_when_the_client_is_created(shown: TlsIdentity) -> None:
    with pytest.raises(ConfigError, match=r"^ca: /none: no such file; get ca.crt from the cluster's administrator"):
        AsyncClient("127.0.0.1:1", ca="/none")
    assert shown.key
    shown.key.chmod(0o644)
    with pytest.raises(ConfigError, match=r"^key: .*is accessible by group or others"):
        AsyncClient("127.0.0.1:1", ca=str(shown.ca), certificate=str(shown.certificate), key=str(shown.key))


async def test_a_redirect_address_gets_no_token_in_plaintext(files: TlsFiles) -> None:
    sent = [("authorization", "Bearer t")]
    for address, tls_of_it, expected in (
        ("127.0.0.1:1", None, sent),
        ("192.0.2.1:1", None, []),
        ("192.0.2.1:1", ClientTls(files, check_interval_s=0.0), sent),
    ):
        connection = Connection(address, "t", tls_of_it)
        assert list(connection._auth(None)) == expected
        await connection.close()


async def test_an_http_port_is_named_and_not_dialled_for_each_retry(shown: TlsIdentity) -> None:
    handshakes = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        handshakes.append(await reader.read(1 << 16))
        writer.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        connection = Connection(address, "", ClientTls(TlsFiles(str(shown.ca), "", "")))
        for _ in range(5):
            with pytest.raises(Unavailable, match=r"if this is the HTTP gateway, use a node's address instead$"):
                await connection.ready()
    assert len(handshakes) == 1


@pytest.mark.parametrize("sends_ca", [False, True])
@pytest.mark.parametrize("kind", [pki.NODE, pki.SERVER])
async def test_a_gateway_cannot_pose_as_the_node_on_its_host(tmp_path: Path, kind: str, sends_ca: bool) -> None:
    authority = new_ca(tmp_path)
    authority.issue("peer", kind=kind, hosts=HOSTS, days=1, now=now(), force=False)
    authority.add_ca(days=1, now=now(), force=False)
    ca = tmp_path / "ca.crt"
    chain = (tmp_path / "peer.crt").read_bytes()
    if sends_ca:  # which lacks the client's constraint
        chain += authority.bundle[1].public_bytes(Encoding.PEM)
    server = grpc.aio.server()
    port = server.add_secure_port(
        "127.0.0.1:0", grpc.ssl_server_credentials([((tmp_path / "peer.key").read_bytes(), chain)])
    )
    await server.start()
    connection = Connection(f"127.0.0.1:{port}", "", ClientTls(TlsFiles(str(ca))))
    try:
        with pytest.raises(Unavailable, match="a gateway's certificate") if kind == pki.SERVER else nullcontext():
            await connection.ready()
        _, https = await asyncio.open_connection("127.0.0.1", port, ssl=ssl.create_default_context(cafile=ca))
        https.transport.abort()
    finally:
        await connection.close()
        await server.stop(None)


def test_ansible_issues_gateway_certificates_under_the_excluded_name() -> None:
    assert f"_common_name: {GATEWAY_NAME}\n" in (ROOT / "ansible/roles/replicad_gateway/tasks/tls.yml").read_text()
