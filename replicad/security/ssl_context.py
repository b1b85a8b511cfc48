"""Use a node's TLS credentials with the ssl module, for connections that do not go through gRPC."""

from __future__ import annotations

import fcntl
import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from cryptography.hazmat.primitives.serialization import Encoding

from replicad.security.certificates import Identity


def server_context(identity: Identity) -> ssl.SSLContext:
    """Return a server TLS context that accepts optional client certificates from trusted CAs. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.options |= ssl.OP_NO_TICKET  # session resumption would skip client certificate verification
    context.num_tickets = 0
    _load(context, identity)
    return context


def client_context(identity: Identity) -> ssl.SSLContext:
    """Return a client TLS context that presents the certificate. Raises OSError.

    It verifies the server's chain, but the caller must check the name.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.set_ciphers("ECDHE+AESGCM:ECDHE+CHACHA20:@SECLEVEL=1")  # accept the same key sizes as gRPC
    _load(context, identity)
    return context


def peer_certificate(connection: ssl.SSLSocket | ssl.SSLObject) -> bytes:
    """Return the other side's certificate in PEM format."""
    return ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True) or b"").encode()


def _load(context: ssl.SSLContext, identity: Identity) -> None:
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the bundle may hold an intermediate without its root
    context.load_verify_locations(cadata=b"".join(ca.public_bytes(Encoding.DER) for ca in identity.cas))
    with _as_file(identity.certificate_pem) as certificate, _as_file(identity.key_pem) as key:
        context.load_cert_chain(certificate, key)


@contextmanager
def _as_file(content: bytes) -> Iterator[str]:
    """Yield the path of a pipe containing ``content``, which must not exceed 1 MiB.

    This is needed because the ssl module can load keys only from a path. The original files cannot be used, because
    they might be in the middle of being replaced.
    """
    reading, writing = os.pipe()
    try:
        with os.fdopen(writing, "wb") as pipe:
            fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, len(content))  # so that the write does not block
            pipe.write(content)
        yield f"/proc/self/fd/{reading}"
    finally:
        os.close(reading)
