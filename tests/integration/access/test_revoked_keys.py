"""Tests for ``revoked_tls_keys``. An old host has a valid certificate for the same name as its replacement."""

from __future__ import annotations

import asyncio
import shutil
import signal
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import grpc
import pytest
import yaml
from grpc import aio

from replicad.config.file import load_config
from replicad.config.live import LiveConfig
from replicad.dev import DevCluster, DevNode
from replicad.errors import ConfigError
from replicad.process.logger import Logger
from replicad.security import pki
from replicad.security.certificates import key_fingerprint_in
from replicad.server.transport import tls
from replicad.server.transport.access import KEY_REVOKED
from replicad.server.transport.peers.calls import connected
from replicad.wire import rpcs
from tests.integration.access.test_certificate_rotation import PATIENT, event_lines, renew_all, under_load
from tests.integration.access.test_stolen_credentials import end_of
from tests.support.certificates import TlsIdentity, identity_of, issue_client, issue_node, now, rpc_status
from tests.support.nodes import TOKEN, edit_config, raw_logs, reload, running_cluster, wait_in_sync
from tests.support.rawlog import TAIL_REQUEST, RawLog
from tests.support.waiting import PATIENCE_S, eventually_true


def copy_of_ca(cluster: DevCluster, directory: Path) -> pki.Authority:
    return pki.Authority.open(shutil.copytree(cluster.layout.pki, directory))


def revoke_retired_keys(cluster: DevCluster) -> None:
    for node in cluster.nodes:
        edit_config(node, **yaml.safe_load((cluster.layout.pki / pki.RETIRED_KEYS).read_text()))


async def wait_for_event(node: DevNode, event: str, text: str) -> None:
    def is_logged() -> bool:
        return any(text in line for line in event_lines(node, event))

    await asyncio.to_thread(eventually_true, is_logged, what=f"{node.name} logs {text}")


async def test_rotation_and_revocation_under_load_lock_out_only_the_old_keys(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", tls=True, settings=PATIENT) as cluster:
        ca = pki.Authority.open(cluster.layout.pki)
        old = identity_of(copy_of_ca(cluster, tmp_path / "old"), "node-3")
        address = cluster.master.mutual_address
        async with (
            under_load(cluster, issue_client(ca, "loader")) as load,
            RawLog(address, token=TOKEN, credentials=old.credentials()) as log,
        ):
            tail: aio.UnaryStreamMultiCallable[bytes, bytes] = log.channel.unary_stream(rpcs.TAIL.path)
            stream = tail(TAIL_REQUEST, metadata=log.metadata)
            await stream.read()
            renew_all(ca)
            await reload(cluster, *cluster.running())
            revoke_retired_keys(cluster)
            await reload(cluster, *cluster.running())
            code, _ = await asyncio.wait_for(end_of(stream), PATIENCE_S)
            assert code is grpc.StatusCode.UNAVAILABLE
        assert not load.failed

        for method in (rpcs.REPLICATE.path, rpcs.COSIGN.path, rpcs.TAIL.path):
            assert KEY_REVOKED in await rpc_status(address, old, method, token=TOKEN)
        async with raw_logs(cluster) as logs:
            assert (await logs["node-1"].post(b"after", w="all", timeout_s=PATIENCE_S)).nodes == 3


async def test_old_host_at_the_nodes_address_receives_no_records(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", tls=True, settings=PATIENT) as cluster:
        node = cluster.node("node-3")
        async with raw_logs(cluster) as logs:
            size = (await wait_in_sync(logs)).size
            old = identity_of(copy_of_ca(cluster, tmp_path / "old"), node.name)
            edit_config(node, tls={"certificate": str(old.certificate), "key": str(old.key)})
            await reload(cluster, node.name)
            new = issue_node(pki.Authority.open(cluster.layout.pki), node.name)
            revoke_retired_keys(cluster)
            await reload(cluster, "node-1", "node-2")
            await wait_for_event(cluster.master, "unreachable", "revoked_tls_keys")

            assert (await logs["node-1"].post(b"secret", w="majority", timeout_s=PATIENCE_S)).nodes == 2
            assert (await logs[node.name].status()).size == size

            edit_config(node, tls={"certificate": str(new.certificate), "key": str(new.key)})
            await reload(cluster, node.name)
            await wait_in_sync(logs, size=size + 1)


async def test_node_refuses_to_revoke_the_key_that_it_uses(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", nodes=1, tls=True) as cluster:
        node = cluster.master
        edit_config(node, revoked_tls_keys=[key_fingerprint_in((cluster.layout.pki / "node-1.crt").read_bytes())])
        cluster.send_signal(node.name, signal.SIGHUP)
        await wait_for_event(node, "reload_refused", "revoked_tls_keys")
        with pytest.raises(ConfigError, match="revoked_tls_keys"):
            tls.load(load_config(str(node.config_file)), now_s=time.time())


@asynccontextmanager
async def serving(*identities: TlsIdentity) -> AsyncIterator[str]:
    """Yield the address of a gRPC server that presents the next identity in each handshake."""
    configurations = []
    for identity in identities:
        assert identity.key
        assert identity.certificate
        pair = identity.key.read_bytes(), identity.certificate.read_bytes()
        configurations.append(grpc.ssl_server_certificate_configuration([pair]))
    upcoming: list[grpc.ServerCertificateConfiguration] = []
    credentials = grpc.dynamic_ssl_server_credentials(
        configurations[0], lambda: upcoming.pop(0) if upcoming else configurations[-1]
    )
    server = aio.server()
    port = server.add_secure_port("127.0.0.1:0", credentials)
    await server.start()
    upcoming.extend(configurations)
    try:
        yield f"127.0.0.1:{port}"
    finally:
        await server.stop(None)


async def test_outgoing_connections_cannot_be_diverted_to_an_old_key(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster", tls=True, start=()) as cluster:
        ca = pki.Authority.open(cluster.layout.pki)
        old = identity_of(copy_of_ca(cluster, tmp_path / "old"), "node-3")
        new = issue_node(ca, "node-3")
        ca.issue("gateway", kind=pki.SERVER, hosts=["node-3"], days=1, now=now(), force=False)
        foreign = issue_node(pki.Authority.create(tmp_path / "other", name="other", days=1, now=now())[0], "node-3")
        revoke_retired_keys(cluster)
        config = load_config(str(cluster.master.config_file))
        identity = tls.load(config, now_s=time.time())
        assert identity
        node_tls = tls.NodeTls(LiveConfig(config), identity, log=Logger("test"))

        async def connect_to(*identities: TlsIdentity) -> None:
            async with serving(*identities) as address:
                entry = replace(config.nodes[2], mutual_address=address)
                async with connected(entry, node_tls, timeout_s=PATIENCE_S):
                    pass

        await connect_to(new)
        for identities, reason in (
            ([old], "revoked_tls_keys"),
            ([new, old], "CERTIFICATE_VERIFY_FAILED"),  # the old host relays only the first connection
            ([identity_of(ca, "gateway")], "not for node node-3"),
            ([identity_of(ca, "node-2")], "not for node node-3"),
            ([foreign], "CERTIFICATE_VERIFY_FAILED"),
        ):
            with pytest.raises(ConnectionError, match=reason):
                await connect_to(*identities)
