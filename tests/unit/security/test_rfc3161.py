"""Tests for timestamp tokens. tests/fuzz/targets/proofs.py modifies a token from OpenSSL at random."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from replicad.errors import KeyFileError, VerificationError
from replicad.security.rfc3161 import Token, read_roots, token_in, verify_token
from tests.support.authority import TIMESTAMPING, Identity, identity, issue, new_authority

DIGEST = b"d" * 32
TIME_MS = 1_709_251_200_123  # 2024-03-01
TLS = (ExtendedKeyUsageOID.SERVER_AUTH,)
ROOT = identity("Root", ca=True)


def authority(issuer: Identity = ROOT, **options: Any) -> Identity:
    return identity("TSA", issuer, **{"usages": TIMESTAMPING, **options})


def token_by(signer: Identity, **options: Any) -> bytes:
    return issue(signer, DIGEST, TIME_MS, **options)


def with_own_root() -> bytes:
    signer = new_authority()
    return token_by(signer, extra=signer.chain[-1:])


def test_token_outlives_its_certificate_and_verifies_with_any_anchor_of_its_chain() -> None:
    signer = authority(identity("Intermediate", ROOT, ca=True, usages=TIMESTAMPING), years=(2023, 2025))
    for anchor in signer.chain:
        assert verify_token(token_by(signer), [anchor]) == Token(TIME_MS, "sha256", DIGEST, None, "CN=TSA")


@pytest.mark.parametrize("scheme", ["rsassa_pkcs1v15", "rsassa_pss"])
def test_rsa_signatures(scheme: str) -> None:
    token = token_by(authority(key=rsa.generate_private_key(65537, 2048)), scheme=scheme, hash_name="sha384")
    assert verify_token(token, ROOT.chain).digest == DIGEST
    with pytest.raises(VerificationError, match="signature is invalid"):
        verify_token(token[:-1] + bytes([token[-1] ^ 1]), ROOT.chain)


FORGERIES: dict[str, tuple[str, Callable[[], bytes]]] = {
    "changed digest": ("modified", lambda: token_by(authority()).replace(DIGEST, b"e" * 32)),
    "changed time": ("modified", lambda: token_by(authority()).replace(b"20240301", b"20230301")),
    "wrong key": ("signature", lambda: token_by(authority()._replace(key=ROOT.key))),
    "own root embedded": ("chain", with_own_root),
    "no usage": ("chain", lambda: token_by(authority(usages=()))),
    "both usages": ("chain", lambda: token_by(authority(usages=TLS + TIMESTAMPING))),
    "TLS signer beside a genuine one": ("chain", lambda: token_by(authority(usages=TLS), extra=authority().chain)),
    "expired": ("chain", lambda: token_by(authority(years=(2020, 2024)))),
    "not yet valid": ("chain", lambda: token_by(authority(years=(2025, 2030)))),
    "issuer is not a CA": ("chain", lambda: token_by(authority(identity("Customer", ROOT)))),
    "issuer is limited to TLS": ("chain", lambda: token_by(authority(identity("Web", ROOT, ca=True, usages=TLS)))),
    "SHA-1": ("SHA-256", lambda: token_by(authority(), hash_name="sha1")),
    "small key": ("bits", lambda: token_by(authority(key=ec.generate_private_key(ec.SECP224R1())))),
    "other content type": ("not a timestamp", lambda: token_by(authority(), content_type="data")),
    "many certificates": ("too many", lambda: token_by(authority(), extra=ROOT.chain * 8)),
    "trailing bytes": ("malformed", lambda: token_by(authority()) + b"\0"),
}


@pytest.mark.parametrize("name", FORGERIES)
def test_forgery_is_rejected(name: str) -> None:
    reason, forge = FORGERIES[name]
    with pytest.raises(VerificationError, match=reason):
        verify_token(forge(), ROOT.chain)


def test_system_bundle_is_rejected(tmp_path: Path) -> None:
    file = ROOT.write_root(tmp_path / "roots.pem")
    file.write_bytes(file.read_bytes() * 140)
    with pytest.raises(KeyFileError, match="140 certificates"):
        read_roots(file)


def test_rejection_by_the_authority_is_reported() -> None:
    with pytest.raises(VerificationError, match="status rejection"):
        token_in(bytes.fromhex("3005 3003 020102"))
