"""A minimal TLS server for testing access checks. Its RPCs return the name of the authenticated principal."""

from __future__ import annotations

import datetime
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from grpc import aio

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.config.role import Role
from replicad.config.tuning import Tuning
from replicad.limits.fair_scheduling import FairScheduler
from replicad.process.logger import get_logger
from replicad.server.transport.call import Call
from replicad.server.transport.gate import Gate
from replicad.wire import rpcs

HOUR = datetime.timedelta(hours=1)


@dataclass(frozen=True)
class IssuedCertificate:
    """A PEM-encoded certificate and its private key."""

    key: bytes
    certificate: bytes


class TestCa:
    """A throwaway in-memory certificate authority."""

    __test__ = False  # prevents pytest from collecting this class

    def __init__(self) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "test CA")])
        builder = self._builder(self._name, self._key)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        self.pem = builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    def issue(self, names: Sequence[x509.GeneralName], *, common_name: str = "x") -> IssuedCertificate:
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
        builder = self._builder(subject, key).add_extension(x509.SubjectAlternativeName(list(names)), critical=False)
        pem = builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        key_pem = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        return IssuedCertificate(key_pem, pem)

    def _builder(self, subject: x509.Name, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - HOUR)
            .not_valid_after(now + HOUR)
        )


@asynccontextmanager
async def gated_server(config: Config, ca: TestCa, *, mutual: bool, tuning: Tuning | None = None) -> AsyncIterator[str]:
    """Run the server and yield its address.

    Status requires the ``reader`` role. Replicate, which is a unary RPC here, requires the ``node`` role.
    """

    async def principal_name(call: Call) -> bytes:
        return call.principal.name.encode()

    gate = Gate(LiveConfig(config, tuning), FairScheduler(), tls=None, logger=get_logger("test"))
    server = aio.server()
    for service, method, role in (("Log", "Status", Role.READER), ("Replication", "Replicate", Role.NODE)):
        rpc = replace(rpcs.FULL_STATUS, roles=(role,))
        handler: Any = grpc.stream_unary_rpc_method_handler(gate.unary(rpc, principal_name))
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(f"replicad.wire.v1.{service}", {method: handler}),)
        )
    issued = ca.issue([x509.DNSName("localhost")])
    key_pairs = [(issued.key, issued.certificate)]
    credentials = grpc.ssl_server_credentials(key_pairs, ca.pem if mutual else None, require_client_auth=mutual)
    port = server.add_secure_port("localhost:0", credentials)
    await server.start()
    try:
        yield f"localhost:{port}"
    finally:
        await server.stop(None)
