"""Issue test certificates from an on-disk CA, and check whether a server accepts them."""

from __future__ import annotations

import asyncio
import ssl
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from grpc import aio

from replicad.net.calls import is_cancelled
from replicad.security.pki import CLIENT, NODE, Authority
from tests.support.rawlog import CALL_S, OPTIONS

HOSTS = ("127.0.0.1", "localhost")


def now() -> datetime:
    return datetime.now(UTC).replace(microsecond=0)


@dataclass(frozen=True, slots=True)
class TlsIdentity:
    """The paths of a caller's CA bundle and, optionally, its certificate and key."""

    ca: Path
    certificate: Path | None = None
    key: Path | None = None

    def credentials(self) -> grpc.ChannelCredentials:
        certificate = self.certificate.read_bytes() if self.certificate else None
        key = self.key.read_bytes() if self.key else None
        return grpc.ssl_channel_credentials(self.ca.read_bytes(), key, certificate)


def new_ca(directory: Path, *, days: int = 100, at: datetime | None = None) -> Authority:
    return Authority.create(directory, name="test CA", days=days, now=at or now())[0]


def issue_node(authority: Authority, name: str, *, days: int = 30, at: datetime | None = None) -> TlsIdentity:
    """Create a new node certificate."""
    authority.issue(name, kind=NODE, hosts=HOSTS, days=days, now=at or now(), force=True)
    return identity_of(authority, name)


def issue_client(authority: Authority, name: str, *, days: int = 30, at: datetime | None = None) -> TlsIdentity:
    """Create a new client certificate."""
    authority.issue(name, kind=CLIENT, hosts=(), days=days, now=at or now(), force=True)
    return identity_of(authority, name)


def issue_expired_client(authority: Authority, name: str) -> TlsIdentity:
    return issue_client(authority, name, days=1, at=now() - timedelta(days=3))


def identity_of(authority: Authority, name: str) -> TlsIdentity:
    directory = authority.directory
    return TlsIdentity(directory / "ca.crt", directory / f"{name}.crt", directory / f"{name}.key")


def equivalent_cas(certificate: Path, key: Path, *, count: int) -> list[bytes]:
    """Return PEM certificates with the same name and key as this CA. Each can verify any certificate that it issued."""
    original = x509.load_pem_x509_certificate(certificate.read_bytes())
    private_key = load_pem_private_key(key.read_bytes(), password=None)
    assert isinstance(private_key, ec.EllipticCurvePrivateKey)
    builder = (
        x509.CertificateBuilder(original.issuer, original.subject, private_key.public_key())
        .not_valid_before(now() - timedelta(days=1))
        .not_valid_after(now() + timedelta(days=9))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    )
    copies = [builder.serial_number(number).sign(private_key, hashes.SHA256()) for number in range(1, count + 1)]
    return [copy.public_bytes(Encoding.PEM) for copy in copies]


async def certificate_at(address: str) -> x509.Certificate:
    """Return the certificate that a server presents, without verifying it."""
    host, _, port = address.rpartition(":")
    pem = await asyncio.to_thread(ssl.get_server_certificate, (host, int(port)))
    return x509.load_pem_x509_certificate(pem.encode())


async def rpc_status(
    address: str,
    identity: TlsIdentity,
    method: str = "/replicad.wire.v1.Log/Status",
    *,
    token: str = "",
    name: str = "",
) -> str:
    """Send an RPC and return "OK", or the error status and message. ``name`` overrides the expected server name."""
    options: list[tuple[str, int | str]] = [*OPTIONS]
    if name:
        options.append(("grpc.ssl_target_name_override", name))
    metadata = (("authorization", f"Bearer {token}"),) if token else ()
    async with aio.secure_channel(address, identity.credentials(), options=options) as channel:
        # Avoid sending the request as a one-element stream: grpc.aio loses the status if a streamed request is in
        # flight when the server rejects the RPC (grpc/grpc#36066).
        call: Any
        if method.endswith("/Replicate"):
            stream_stream: aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(method)
            call = stream_stream(iter(()), metadata=metadata, timeout=CALL_S)
        else:
            unary_stream: aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(method)
            call = unary_stream(b"", metadata=metadata, timeout=CALL_S)
        try:
            while await call.read() is not aio.EOF:
                pass
        except aio.AioRpcError as exc:
            return f"{exc.code().name}: {exc.details()}"
        except asyncio.CancelledError:
            if is_cancelled():
                raise
            # The RPC finished before grpc.aio had closed its side, so the status was lost. Retry.
            return await rpc_status(address, identity, method, token=token, name=name)
    return "OK"
