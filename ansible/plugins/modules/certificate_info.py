#!/usr/bin/python
"""Report whether a host needs a new TLS key and certificate."""

from __future__ import annotations

import datetime
import pwd
import stat
from typing import Any, TypeVar

from ..module_utils.host import USAGES, Host, run_module
from ..module_utils.shapes import Json
from ..module_utils.tls import key_fingerprint

DOCUMENTATION = r"""
module: certificate_info
short_description: Check whether a TLS key and certificate need to be replaced
description: This module is read-only. It runs on replicad's bundled Python.
options:
  key: {description: The key file., type: str, required: true}
  certificate: {description: The certificate file., type: str, required: true}
  owner: {description: The only user who may read the key., type: str, required: true}
  ca: {description: The PEM CA bundle. Its first certificate must be the issuer., type: str, required: true}
  names: {description: "The alternative names, as DNS:NAME or IP:ADDRESS.", type: list, elements: str, required: true}
  usages: {description: The extended key usages., type: list, elements: str, required: true}
  days: {description: "The lifetime, or 0 for as long as the CA.", type: int, required: true}
  revoked: {description: The fingerprints of the revoked TLS keys., type: list, elements: str, default: []}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Check the certificate
  replicad.cluster.certificate_info:
    key: /etc/replicad/tls.key
    certificate: /etc/replicad/tls.crt
    owner: replicad
    ca: "{{ lookup('ansible.builtin.file', 'fleet/ca.crt') }}"
    names: ["DNS:node-1"]
    usages: [serverAuth, clientAuth]
    days: 0
"""
RETURN = r"""
problem: {description: Why the host needs a new key and certificate; empty if it does not., type: str}
is_due: {description: Whether the only problem is the lifetime; not always returned., type: bool}
"""
T = TypeVar("T")
OPTIONS = {
    **{name: {"type": "str", "required": True, "no_log": False} for name in ("key", "certificate", "owner", "ca")},
    **{name: {"type": "list", "elements": "str", "required": True} for name in ("names", "usages")},
    "days": {"type": "int", "required": True},
    "revoked": {"type": "list", "elements": "str", "default": []},
}
OLD_DEFAULT_DAYS = 365  # until release 0.7
DUE = "the certificate is due for renewal"


def certificate_info(host: Host, *, key: str, certificate: str, owner: str, **wanted: Any) -> Json:
    if not (host.path(key).exists() and host.path(certificate).exists()):
        return {"problem": "the key or certificate is missing"}
    found = host.path(key).stat()
    if stat.S_IMODE(found.st_mode) != 0o600 or found.st_uid not in _uids(owner):
        return {"problem": f"the key is not private to {owner}"}
    try:
        problem = _problem(host.text(key), host.text(certificate), **wanted)
    except (AttributeError, ImportError, TypeError, ValueError) as error:
        return {"problem": f"cannot parse the key or certificate: {error}"}
    return {"problem": problem, "is_due": problem == DUE}


def _uids(name: str) -> list[int]:
    try:
        return [pwd.getpwnam(name).pw_uid]
    except KeyError:
        return []


def _problem(
    key_text: str, certificate_text: str, *, ca: str, names: list[str], usages: list[str], days: int, revoked: list[str]
) -> str:
    from cryptography import x509  # noqa: PLC0415 - may not be installed in check mode
    from cryptography.hazmat.primitives.serialization import load_pem_private_key  # noqa: PLC0415

    def extension(holder: x509.Certificate, kind: type[T]) -> T | None:
        return next((each.value for each in holder.extensions if isinstance(each.value, kind)), None)

    own, issuer = (x509.load_pem_x509_certificate(text.encode()) for text in (certificate_text, ca))
    key_id = x509.SubjectKeyIdentifier.from_public_key
    public_key = load_pem_private_key(key_text.encode(), None).public_key()
    if key_id(public_key) != key_id(own.public_key()):  # type: ignore[arg-type]  # a DH key simply does not match
        return "the key does not match the certificate"
    signer, issuer_id = extension(own, x509.AuthorityKeyIdentifier), extension(issuer, x509.SubjectKeyIdentifier)
    if own.issuer != issuer.subject or (issuer_id and (not signer or signer.key_identifier != issuer_id.digest)):
        return "the certificate was issued by a different CA"
    alternatives = extension(own, x509.SubjectAlternativeName) or ()
    if {f"{'IP' if isinstance(each, x509.IPAddress) else 'DNS'}:{each.value}" for each in alternatives} != set(names):
        return "the subject alternative names do not match"
    if {each.dotted_string for each in extension(own, x509.ExtendedKeyUsage) or ()} != set(map(USAGES.get, usages)):
        return "the extended key usages do not match"
    if key_fingerprint(certificate_text) in revoked:
        return "the key has been revoked"
    is_due = _is_due(
        days, start=own.not_valid_before_utc, end=own.not_valid_after_utc, ca_end=issuer.not_valid_after_utc
    )
    return DUE if is_due else ""


def _is_due(days: int, *, start: datetime.datetime, end: datetime.datetime, ca_end: datetime.datetime) -> bool:
    """Return whether to renew a certificate, given the configured lifetime."""
    now = datetime.datetime.now(datetime.UTC)
    lifetime = end - start
    if 0 < days < lifetime.days:  # the setting was lowered
        return True
    if now < ca_end <= end:  # a renewal would not last longer
        return False
    if lifetime.days == OLD_DEFAULT_DAYS and days != OLD_DEFAULT_DAYS:
        return True
    return now >= start + lifetime / 2


if __name__ == "__main__":
    run_module(OPTIONS, certificate_info, needs_cryptography=True)
