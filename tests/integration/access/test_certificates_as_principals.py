"""Tests for authentication by client certificate, token, both or neither, using real TLS handshakes."""

from __future__ import annotations

from dataclasses import replace

import grpc
import pytest
from cryptography import x509
from grpc import aio

from replicad.config.model import parse
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.config.tuning import Tuning
from replicad.security.roles import hash_of
from tests.integration.access.gated_server import IssuedCertificate, TestCa, gated_server
from tests.support.waiting import PATIENCE_S, eventually
from tests.unit.config.test_model import sample

TOKEN, NODE_TOKEN = "a-token-of-a-reader", "a-token-of-a-node"
STATUS, REPLICATE = "/replicad.wire.v1.Log/Status", "/replicad.wire.v1.Replication/Replicate"
READER, NODE = frozenset({Role.READER}), frozenset({Role.NODE})
PRINCIPALS = (
    Principal("by-token", READER, hash=hash_of(TOKEN)),
    Principal("nodes", NODE, hash=hash_of(NODE_TOKEN)),
    Principal("by-certificate", READER, certificate="client.example"),
)
CONFIG = replace(parse(sample(), env={}), principals=PRINCIPALS, tokens_file="/tokens")


async def ask(address: str, ca: TestCa, shown: IssuedCertificate | None, path: str, token: str = "") -> str:
    """Return the caller's identity as seen by the server, or the rejection status."""
    pair = (shown.key, shown.certificate) if shown else (None, None)
    credentials = grpc.ssl_channel_credentials(ca.pem, *pair)
    async with aio.secure_channel(address, credentials, options=[("grpc.use_local_subchannel_pool", 1)]) as channel:
        unary: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path)
        try:
            metadata = (("authorization", f"Bearer {token}"),) if token else ()
            return (await unary(b"", metadata=metadata, timeout=PATIENCE_S)).decode()
        except aio.AioRpcError as exc:
            return exc.code().name


@pytest.mark.parametrize(
    ("names", "path", "token", "expected"),
    [
        ([x509.DNSName("client.example")], STATUS, "", "by-certificate"),
        ([x509.DNSName("client.example")], REPLICATE, "", "PERMISSION_DENIED"),
        ([x509.DNSName("node-1")], REPLICATE, "", "node-1"),
        ([x509.DNSName("node-1")], STATUS, "", "PERMISSION_DENIED"),
        ([x509.DNSName("node-9")], REPLICATE, "", "UNAUTHENTICATED"),
        ([x509.DNSName("client.example"), x509.DNSName("node-1")], REPLICATE, "", "node-1"),
        # other kinds of names do not count, nor does the common name
        ([x509.UniformResourceIdentifier("node-1")], REPLICATE, "", "UNAUTHENTICATED"),
        ([x509.RFC822Name("node-1")], REPLICATE, "", "UNAUTHENTICATED"),
        # a token comes first, good or bad
        ([x509.DNSName("client.example")], STATUS, TOKEN, "by-token"),
        ([x509.DNSName("client.example")], STATUS, "wrong", "UNAUTHENTICATED"),
        ([x509.DNSName("unknown.example")], STATUS, TOKEN, "by-token"),
        # but for Replicate, which looks at the certificate alone
        ([x509.DNSName("node-1")], REPLICATE, TOKEN, "node-1"),
        ([x509.DNSName("node-1")], REPLICATE, "wrong", "node-1"),
        ([x509.DNSName("client.example")], REPLICATE, NODE_TOKEN, "PERMISSION_DENIED"),
    ],
)
async def test_a_certificate_identifies_its_principal(
    names: list[x509.GeneralName], path: str, token: str, expected: str
) -> None:
    ca = TestCa()
    async with gated_server(CONFIG, ca, mutual=True) as address:
        assert await ask(address, ca, ca.issue(names, common_name="node-1"), path, token) == expected


async def test_an_unknown_certificate_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    ca = TestCa()
    async with gated_server(CONFIG, ca, mutual=True) as address:
        shown = ca.issue([x509.DNSName("unknown.example")])
        for path in (STATUS, REPLICATE):
            assert await ask(address, ca, shown, path) == "UNAUTHENTICATED"
    told = [record for record in caplog.records if "unauthorized" in str(vars(record))]
    assert len(told) == 2
    assert all("unknown.example" in str(vars(record)) for record in told)


async def test_a_token_without_a_certificate_admits_clients_but_not_nodes() -> None:
    ca = TestCa()
    async with gated_server(CONFIG, ca, mutual=False) as address:
        assert await ask(address, ca, None, STATUS, TOKEN) == "by-token"
        assert await ask(address, ca, None, STATUS) == "UNAUTHENTICATED"
        assert await ask(address, ca, None, REPLICATE, NODE_TOKEN) == "UNAUTHENTICATED"


async def test_a_node_is_admitted_despite_failed_logins_from_its_address() -> None:
    """Otherwise a caller at the master's address could lock the master out of its workers."""
    long_s = 3600.0  # every failed call waits until the end of the test
    ca = TestCa()
    tuning = Tuning(auth_failures=1, auth_first_delay_s=long_s, auth_delay_s=long_s)
    client, node = ca.issue([x509.DNSName("client.example")]), ca.issue([x509.DNSName("node-1")])
    async with gated_server(CONFIG, ca, mutual=True, tuning=tuning) as address:
        credentials = grpc.ssl_channel_credentials(ca.pem, client.key, client.certificate)
        async with aio.secure_channel(address, credentials) as channel:
            status: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(STATUS)
            guesses = [
                status(b"", metadata=(("authorization", "Bearer guess"),)) for _ in range(tuning.auth_waiting + 20)
            ]

            async def full() -> bool:
                return await ask(address, ca, client, STATUS) == "RESOURCE_EXHAUSTED"

            await eventually(full, what="no place is left for one that fails")
            assert await ask(address, ca, node, REPLICATE) == "node-1"
            assert await ask(address, ca, ca.issue([x509.DNSName("node-9")]), REPLICATE) == "RESOURCE_EXHAUSTED"
            for guess in guesses:
                guess.cancel()


async def test_tls_allows_no_anonymous_caller_even_without_tokens() -> None:
    ca = TestCa()
    bare = replace(CONFIG, principals=(), tokens_file="")
    async with gated_server(bare, ca, mutual=False) as address:
        assert await ask(address, ca, None, STATUS) == "UNAUTHENTICATED"
        assert await ask(address, ca, None, STATUS, TOKEN) == "UNAUTHENTICATED"
