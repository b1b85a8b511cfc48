"""Test that any valid certificate path is accepted, regardless of what else the chain and CA bundle contain."""

from __future__ import annotations

import time
from datetime import timedelta
from itertools import permutations, product
from pathlib import Path

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from grpc import aio

from replicad.client.tls import ClientTls, TlsFiles
from replicad.config.live import LiveConfig
from replicad.config.model import parse
from replicad.errors import CertificateDateError
from replicad.process.logger import Logger
from replicad.security import certificates
from replicad.server.transport.tls import NodeTls
from replicad.text.units import DAY_S
from tests.support.certificates import now
from tests.support.waiting import PATIENCE_S
from tests.unit.config.test_model import with_tls

NODE = "node-1"
KEYS = {name: ec.generate_private_key(ec.SECP256R1()) for name in (NODE, "root", "other", "intermediate")}


def issue(subject: str, issuer: str, *, from_day: int = -30, to_day: int = 300) -> bytes:
    builder = (
        x509.CertificateBuilder()
        .subject_name(x509.Name.from_rfc4514_string(f"CN={subject}"))
        .issuer_name(x509.Name.from_rfc4514_string(f"CN={issuer}"))
        .public_key(KEYS[subject].public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now() + timedelta(days=from_day))
        .not_valid_after(now() + timedelta(days=to_day))
        .add_extension(x509.BasicConstraints(ca=subject != NODE, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(subject)]), critical=False)
    )
    return builder.sign(KEYS[issuer], hashes.SHA256()).public_bytes(Encoding.PEM)


LEAF = issue(NODE, "intermediate", to_day=100)
INTERMEDIATE = issue("intermediate", "root")
EXPIRED_INTERMEDIATE = issue("intermediate", "root", to_day=-1)
CROSS_SIGNED = issue("intermediate", "other")
ROOT = issue("root", "root")
EXPIRED_ROOT = issue("root", "root", to_day=-1)
EXPIRING_ROOT = issue("root", "root", to_day=3)
FUTURE_ROOT = issue("root", "root", from_day=2, to_day=900)

#: The intermediates in the certificate file, and the CA bundle.
CASES = {
    "expired root": ([INTERMEDIATE], [EXPIRED_ROOT, ROOT]),
    "expiring root": ([INTERMEDIATE], [EXPIRING_ROOT, ROOT]),
    "future root": ([INTERMEDIATE], [FUTURE_ROOT, ROOT]),
    "expired root in the chain": ([INTERMEDIATE, EXPIRED_ROOT], [ROOT]),
    "expired intermediate": ([EXPIRED_INTERMEDIATE, INTERMEDIATE], [ROOT]),
    "expiring intermediate": ([issue("intermediate", "root", to_day=3), INTERMEDIATE], [ROOT]),
    "expired intermediate in the bundle": ([INTERMEDIATE], [EXPIRED_INTERMEDIATE, ROOT]),
    "renewed intermediate in the bundle": ([EXPIRED_INTERMEDIATE], [INTERMEDIATE, ROOT]),
    "cross-signed by an expired root": ([CROSS_SIGNED, INTERMEDIATE], [issue("other", "other", to_day=-1), ROOT]),
    "cross-signed by an unknown root": ([CROSS_SIGNED, INTERMEDIATE], [ROOT]),
}


def write_files(directory: Path, *, intermediates: bytes, bundle: bytes) -> certificates.Files:
    (directory / "crt").write_bytes(LEAF + intermediates)
    (directory / "ca").write_bytes(bundle)
    (directory / "key").write_bytes(KEYS[NODE].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    (directory / "key").chmod(0o600)
    return certificates.Files(f"{directory}/crt", f"{directory}/key", f"{directory}/ca")


async def assert_handshake(server_side: grpc.ServerCredentials, client_side: grpc.ChannelCredentials) -> None:
    server = aio.server()
    port = server.add_secure_port("127.0.0.1:0", server_side)
    await server.start()
    options = [("grpc.ssl_target_name_override", NODE), ("grpc.enable_http_proxy", 0)]
    try:
        async with aio.secure_channel(f"127.0.0.1:{port}", client_side, options) as channel:
            call: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/no/Method")
            with pytest.raises(aio.AioRpcError, match="UNIMPLEMENTED"):
                await call(b"", timeout=PATIENCE_S)
    finally:
        await server.stop(None)


@pytest.mark.parametrize("case", CASES)
async def test_nodes_and_clients_connect_in_any_order(tmp_path: Path, case: str) -> None:
    for intermediates, bundle in product(*map(permutations, CASES[case])):
        files = write_files(tmp_path, intermediates=b"".join(intermediates), bundle=b"".join(bundle))
        identity = certificates.load(files, name=NODE, now_s=time.time())
        node = NodeTls(LiveConfig(parse(with_tls(), env={})), identity, log=Logger("test"))
        assert identity.expires_s > time.time() + 99 * DAY_S
        assert list(node.problems()) == []
        assert node.trusts(LEAF + b"".join(intermediates))

        client = ClientTls(TlsFiles(files.ca, files.certificate, files.key))
        await assert_handshake(node.server_credentials(mutual=True), node.channel_credentials())
        await assert_handshake(node.server_credentials(mutual=True), client.credentials)
        await assert_handshake(node.server_credentials(mutual=False), ClientTls(TlsFiles(files.ca)).credentials)


def test_path_is_rejected_between_expiry_and_renewal(tmp_path: Path) -> None:
    files = write_files(tmp_path, intermediates=INTERMEDIATE, bundle=EXPIRED_ROOT + FUTURE_ROOT)
    with pytest.raises(CertificateDateError, match="CN=root"):
        certificates.load(files, name=NODE, now_s=time.time())
    running = certificates.load(files, name=NODE, now_s=time.time() - 2 * DAY_S)
    assert running.valid_until_s(LEAF + INTERMEDIATE, now_s=time.time()) == 0


async def test_running_client_switches_to_a_renewal_that_became_valid(tmp_path: Path) -> None:
    files = write_files(tmp_path, intermediates=INTERMEDIATE, bundle=issue("root", "root", from_day=-2) + EXPIRED_ROOT)
    now_s = time.time() - 5 * DAY_S
    client = ClientTls(TlsFiles(files.ca), check_interval_s=0, clock=lambda: now_s)
    now_s += DAY_S
    assert not client.reload_if_changed()
    now_s = time.time()
    assert client.reload_if_changed()
    node = certificates.load(files, name=NODE, now_s=now_s)
    await assert_handshake(grpc.ssl_server_credentials([(node.key_pem, node.certificate_pem)]), client.credentials)
