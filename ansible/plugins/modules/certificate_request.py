#!/usr/bin/python
"""Generate a TLS key and a certificate signing request on a host."""

from __future__ import annotations

import ipaddress
import os
import pwd
from typing import Any

from ..module_utils.host import USAGES, Host, run_module
from ..module_utils.shapes import Json

DOCUMENTATION = r"""
module: certificate_request
short_description: Generate a P-256 key and a certificate signing request
description: Runs on replicad's bundled Python, so the host needs no cryptography library. The key stays on the host.
options:
  key: {description: The key file to create or replace., type: str, required: true}
  owner: {description: The only user who may read the key., type: str, required: true}
  common_name: {description: The subject's common name., type: str, required: true}
  names: {description: "The alternative names, as DNS:NAME or IP:ADDRESS.", type: list, elements: str, required: true}
  usages: {description: The extended key usages., type: list, elements: str, required: true}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Create a key and a request
  replicad.cluster.certificate_request:
    key: /etc/replicad/tls.key.new
    owner: replicad
    common_name: node-1
    names: ["DNS:node-1"]
    usages: [serverAuth, clientAuth]
"""
RETURN = r"""
csr: {description: The request in PEM format; not returned in check mode., type: str}
"""
OPTIONS = {
    **{name: {"type": "str", "required": True, "no_log": False} for name in ("key", "owner", "common_name")},
    **{name: {"type": "list", "elements": "str", "required": True} for name in ("names", "usages")},
}


def certificate_request(host: Host, *, key: str, owner: str, **subject: Any) -> Json:
    if host.check_mode:
        return {"changed": True}
    key_pem, request_pem = _generate(**subject)
    user = pwd.getpwnam(owner)
    host.path(key).unlink(missing_ok=True)
    with os.fdopen(os.open(host.path(key), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        os.fchown(file.fileno(), user.pw_uid, user.pw_gid)
        file.write(key_pem)
    return {"changed": True, "csr": request_pem.decode()}


def _generate(*, common_name: str, names: list[str], usages: list[str]) -> tuple[bytes, bytes]:
    # The module starts on the host's Python, which may not have this library.
    from cryptography import x509  # noqa: PLC0415
    from cryptography.hazmat.primitives import hashes, serialization  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric import ec  # noqa: PLC0415

    alternatives = []
    for name in names:
        kind, _, value = name.partition(":")
        alternatives.append(x509.IPAddress(ipaddress.ip_address(value)) if kind == "IP" else x509.DNSName(value))
    key_usage = x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=False,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )
    key = ec.generate_private_key(ec.SECP256R1())
    request = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)]))
        .add_extension(x509.SubjectAlternativeName(alternatives), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(key_usage, critical=True)
        .add_extension(x509.ExtendedKeyUsage([x509.ObjectIdentifier(USAGES[name]) for name in usages]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    key_pem = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return key_pem, request.public_bytes(pem)


if __name__ == "__main__":
    run_module(OPTIONS, certificate_request, needs_cryptography=True)
