"""Timestamp authorities for tests.

:func:`running_authority` responds with ``openssl ts``, which is independent of our code. :func:`issue` signs in Python,
so that tests can choose the time and use certificates that OpenSSL refuses.
"""

from __future__ import annotations

import hashlib
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

from asn1crypto import cms, tsp
from asn1crypto import x509 as asn1_x509
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

TIMESTAMPING = (ExtendedKeyUsageOID.TIME_STAMPING,)
_CONFIG = """\
[tsa]
default_tsa=test
[test]
serial=serial
signer_cert=tsa.pem
signer_key=tsa.key
signer_digest=sha256
default_policy=1.2.3.4
digests=sha256
clock_precision_digits=3
"""

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class Identity(NamedTuple):
    key: PrivateKey
    chain: tuple[x509.Certificate, ...]  # its own certificate first, the root last

    def write_root(self, file: Path) -> Path:
        file.write_bytes(self.chain[-1].public_bytes(Encoding.PEM))
        return file


def identity(
    name: str,
    issuer: Identity | None = None,
    *,
    ca: bool = False,
    usages: Sequence[x509.ObjectIdentifier] = (),
    years: tuple[int, int] = (2020, 2100),
    key: PrivateKey | None = None,
) -> Identity:
    """Create a certificate, which is self-signed if there is no issuer."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.chain[0].subject if issuer else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime(years[0], 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(years[1], 1, 1, tzinfo=UTC))
        .add_extension(x509.BasicConstraints(ca, None), critical=True)
        .add_extension(x509.KeyUsage(True, False, False, False, False, ca, ca, False, False), critical=True)
    )
    if usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=not ca)
    certificate = builder.sign(issuer.key if issuer else key, hashes.SHA256())
    return Identity(key, (certificate, *(issuer.chain if issuer else ())))


def new_authority() -> Identity:
    return identity("Test TSA", identity("Test root", ca=True), usages=TIMESTAMPING)


def issue(
    signer: Identity,
    digest: bytes,
    time_ms: int,
    *,
    extra: Sequence[x509.Certificate] = (),
    hash_name: str = "sha256",
    scheme: str = "ecdsa",
    content_type: str = "tst_info",
) -> bytes:
    """Return a token. ``extra`` certificates are added to its unsigned list."""
    imprint = {"hash_algorithm": {"algorithm": "sha256"}, "hashed_message": digest}
    time = datetime.fromtimestamp(time_ms / 1000, UTC)
    info = tsp.TSTInfo(
        {"version": "v1", "policy": "1.2.3.4", "message_imprint": imprint, "serial_number": 1, "gen_time": time}
    )
    chain = [asn1_x509.Certificate.load(entry.public_bytes(Encoding.DER)) for entry in (*signer.chain[:-1], *extra)]
    attributes = cms.CMSAttributes(
        [
            {"type": "content_type", "values": [content_type]},
            {"type": "message_digest", "values": [hashlib.new(hash_name, info.dump()).digest()]},
            {"type": "signing_certificate_v2", "values": [{"certs": [{"cert_hash": chain[0].sha256}]}]},
        ]
    )
    algorithm = getattr(hashes, hash_name.upper())()
    if isinstance(signer.key, ec.EllipticCurvePrivateKey):
        signature = signer.key.sign(attributes.dump(), ec.ECDSA(algorithm))
    elif scheme == "rsassa_pss":
        signature = signer.key.sign(attributes.dump(), padding.PSS(padding.MGF1(algorithm), 32), algorithm)
    else:
        signature = signer.key.sign(attributes.dump(), padding.PKCS1v15(), algorithm)
    signer_info = {
        "version": "v1",
        "sid": {"issuer_and_serial_number": {"issuer": chain[0].issuer, "serial_number": chain[0].serial_number}},
        "digest_algorithm": {"algorithm": hash_name},
        "signed_attrs": attributes,
        "signature_algorithm": {"algorithm": scheme},
        "signature": signature,
    }
    content = {
        "version": "v3",
        "digest_algorithms": [{"algorithm": hash_name}],
        "encap_content_info": {"content_type": "tst_info", "content": info},
        "certificates": chain,
        "signer_infos": [signer_info],
    }
    return bytes(cms.ContentInfo({"content_type": "signed_data", "content": content}).dump())


class Authority(ThreadingHTTPServer):
    """An HTTP front end to ``openssl ts``. To make it misbehave, replace ``respond``."""

    def __init__(self, directory: Path, host: str, port: int) -> None:
        super().__init__((host, port), _Handler)
        self.url = f"http://{host}:{self.server_port}"
        self.root_file = directory / "root.pem"
        self.respond: Callable[[bytes], Iterator[bytes]] = self.respond_honestly  # from a query to raw HTTP
        self._directory = directory
        self._lock = threading.Lock()  # protects the files
        if not self.root_file.exists():
            directory.mkdir(parents=True, exist_ok=True)
            signer = new_authority()
            key = signer.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
            (directory / "tsa.key").write_bytes(key)
            (directory / "tsa.pem").write_bytes(signer.chain[0].public_bytes(Encoding.PEM))
            (directory / "tsa.cnf").write_text(_CONFIG)
            signer.write_root(self.root_file)

    @property
    def settings(self) -> dict[str, object]:
        """The ``timestamps`` section of a node's config."""
        return {"urls": [self.url], "ca_file": str(self.root_file)}

    def respond_honestly(self, query: bytes) -> Iterator[bytes]:
        command = ["openssl", "ts", "-reply", "-config", "tsa.cnf", "-queryfile", "query"]
        with self._lock:
            (self._directory / "query").write_bytes(query)
            reply = subprocess.run(command, cwd=self._directory, capture_output=True, check=True).stdout
        yield b"HTTP/1.0 200 OK\r\nContent-Type: application/timestamp-reply\r\n\r\n" + reply


class _Handler(BaseHTTPRequestHandler):
    server: Authority

    def do_POST(self) -> None:
        with suppress(ConnectionError):
            for part in self.server.respond(self.rfile.read(int(self.headers["Content-Length"]))):
                self.wfile.write(part)


@contextmanager
def running_authority(directory: Path, *, host: str = "127.0.0.1", port: int = 0) -> Iterator[Authority]:
    """Run an authority, creating its keys in ``directory`` unless they exist."""
    with Authority(directory, host, port) as authority:
        threading.Thread(target=authority.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield authority
        finally:
            authority.shutdown()
