"""A host's certificates, and the revoked TLS keys in its configuration. Hosts may not have a YAML parser."""

from __future__ import annotations

import re
import socket
import ssl
from hashlib import sha256

FINGERPRINT = re.compile("sha256:[0-9a-f]{64}")
_SETTING = re.compile(r"(?m)^revoked_tls_keys:.*(\n([ #\]-].*)?)*")
_HANDSHAKE_S = 5


def certificates_in(pem: str) -> list[str]:
    """Return the certificates in a PEM file, which may also contain a private key."""
    return re.findall("-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----", pem)


def key_fingerprint(pem: str) -> str:
    """Fingerprint the first certificate's key as in replicad/security/certificates.py. Return "" if it is corrupt."""
    from cryptography import x509  # noqa: PLC0415 - only the controller and the bundled Python have it
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat  # noqa: PLC0415

    try:
        key = x509.load_pem_x509_certificate(pem.encode()).public_key()
    except ValueError:
        return ""
    return f"sha256:{sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).hexdigest()}"


def served_certificate(config: str) -> str:
    """Return the certificate that the local node presents, or "" if it does not respond."""
    listen = re.search(r"""(?m)^listen: ['"]?\[?([^\]\s]+)\]?:([0-9]+)""", config)
    if not listen:
        return ""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    try:
        with context.wrap_socket(socket.create_connection((listen[1], int(listen[2])), _HANDSHAKE_S)) as connection:
            return ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True) or b"")
    except OSError:
        return ""


def revoked_keys_in(config: str) -> set[str]:
    """Return the revoked TLS keys in a node's configuration."""
    setting = _SETTING.search(re.sub("#.*", "", config))
    return set(FINGERPRINT.findall(setting[0])) if setting else set()


def with_revoked_keys(config: str, keys: set[str]) -> str:
    """Set the revoked TLS keys in a node's configuration."""
    if keys == revoked_keys_in(config):
        return config
    lines = [_SETTING.sub("", config).rstrip(), "revoked_tls_keys:", *(f"- {key}" for key in sorted(keys))]
    return "\n".join(lines) + "\n"
