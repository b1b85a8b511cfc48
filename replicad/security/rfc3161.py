"""Build RFC 3161 requests and verify timestamp tokens.

A token is a CMS SignedData structure (RFC 5652). Its signature covers a set of attributes, which contain the hashes of
the content and of the authority's certificate. The content states the time and the digest that was submitted. Nothing
else is signed, including the list of certificates.

asn1crypto only parses; ``cryptography`` checks all signatures and the certificate path. Revocation is not checked.
"""

from __future__ import annotations

import hashlib
import warnings
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

from asn1crypto import cms, parser, tsp
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.x509 import verification
from cryptography.x509.oid import ExtendedKeyUsageOID

from replicad.errors import KeyFileError, VerificationError

MAX_TOKEN_BYTES = 32 << 10  # public authorities' tokens have up to 7 KB
# These two bound path building, which takes exponential time if certificates sign each other.
_MAX_CERTIFICATES = 8
_MAX_INTERMEDIATES = 4
MAX_ROOTS = 32
_MAX_ROOTS_BYTES = 4 << 20
_MAX_NAME_CHARS = 200
_SEQUENCE_TAG = 16
_SET_TAG = 17
_HASHES = {"sha256": hashes.SHA256(), "sha384": hashes.SHA384(), "sha512": hashes.SHA512()}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

Roots = Sequence[x509.Certificate]


class Token(NamedTuple):
    """The verified contents of a token."""

    time_ms: int  # Unix time
    algorithm: str  # of the digest, such as "sha256"
    digest: bytes
    nonce: int | None
    authority: str  # the subject of the signing certificate


class UntrustedToken(VerificationError):
    """The token's signature is valid, but its certificate is not trusted."""

    def __init__(self, token: Token, *, issuer: str) -> None:
        why = "does not chain to a trusted root, or was not valid for timestamping"
        super().__init__("timestamp", f"the certificate {why} (issuer: {issuer})")
        self.token = token


def read_roots(path: Path) -> Roots:
    """Read the trusted certificates from a PEM file. Raises KeyFileError or OSError."""
    with path.open("rb") as file:
        content = file.read(_MAX_ROOTS_BYTES)
    try:
        with warnings.catch_warnings(action="ignore"):
            roots = x509.load_pem_x509_certificates(content)
    except (ValueError, x509.InvalidVersion) as exc:
        raise KeyFileError(
            f"{path} must contain the timestamp authority's root certificates in PEM format; "
            "to convert a DER file, run `openssl x509 -inform DER -in FILE`"
        ) from exc
    if len(roots) > MAX_ROOTS:
        raise KeyFileError(
            f"{path} has {len(roots)} certificates, like a system's CA bundle, any of whose owners could forge "
            f"timestamps; list only your authorities' roots, at most {MAX_ROOTS}"
        )
    return roots


def make_request(digest: bytes, nonce: int) -> bytes:
    """Encode a request for a SHA-256 digest. The token will include the authority's certificates."""
    imprint = {"hash_algorithm": {"algorithm": "sha256"}, "hashed_message": digest}
    request = tsp.TimeStampReq({"version": "v1", "message_imprint": imprint, "nonce": nonce, "cert_req": True})
    return bytes(request.dump())


def token_in(response: bytes) -> bytes:
    """Return the unverified token in a response. Raises VerificationError."""
    try:
        # asn1crypto's TimeStampResp requires a token, so it cannot parse a rejection.
        *_, contents, _trailer = parser.parse(response, strict=True)
        status = str(tsp.PKIStatusInfo.load(contents)["status"].native)
        token = bytes(contents[parser.peek(contents) :])
    except Exception as exc:  # asn1crypto raises many unrelated types
        raise _rejected("the response is not an RFC 3161 response") from exc
    if status not in ("granted", "granted_with_mods"):
        raise _rejected(f"the authority responded with the status {status[:40]}")
    return token


def verify_token(token: bytes, roots: Roots) -> Token:
    """Verify a token as of the time that it states. The caller must compare the digest.

    Args:
        token: The DER encoding.
        roots: The trust anchors, which may be root or intermediate certificates.

    Raises:
        VerificationError: The token is malformed, forged or not trusted. Escape the message before display.
    """
    if len(token) > MAX_TOKEN_BYTES:
        raise _rejected("the token is too large")
    try:
        with warnings.catch_warnings(action="ignore"):  # about oddities in untrusted certificates
            return _verify(token, roots)
    except VerificationError:
        raise
    except InvalidSignature as exc:
        raise _rejected("the token's signature is invalid") from exc
    except Exception as exc:  # parsing is lazy, and raises many unrelated types
        raise _rejected("the token is malformed") from exc


def _rejected(why: str) -> VerificationError:
    return VerificationError("timestamp", why)


def _verify(token: bytes, roots: Roots) -> Token:
    signed = cms.ContentInfo.load(token, strict=True)["content"]
    [signer] = signed["signer_infos"]
    content = bytes(signed["encap_content_info"]["content"])
    algorithm = signer["digest_algorithm"]["algorithm"].native
    if algorithm not in _HASHES:
        raise _rejected("the token is not signed with SHA-256, SHA-384 or SHA-512")
    signed_bytes = _encoding_of(signer["signed_attrs"], _SET_TAG)
    attributes = {attribute["type"].native: attribute["values"] for attribute in signer["signed_attrs"]}
    content_types = [*attributes["content_type"].native, signed["encap_content_info"]["content_type"].native]
    if content_types != ["tst_info", "tst_info"]:
        raise _rejected("the signed content is not a timestamp")
    if attributes["message_digest"].native != [hashlib.new(algorithm, content).digest()]:
        raise _rejected("the token was modified")

    # Microsoft adds an attribute certificate, which is not part of any path.
    choices = [choice for choice in signed["certificates"] if choice.name == "certificate"]
    if len(choices) > _MAX_CERTIFICATES:
        raise _rejected("the token includes too many certificates")
    encodings = [_encoding_of(choice.chosen, _SEQUENCE_TAG) for choice in choices]
    certificate = x509.load_der_x509_certificate(_signing_certificate(attributes, encodings))
    _check_signature(certificate, signer, signed_bytes, _HASHES[algorithm])

    info = tsp.TSTInfo.load(content, strict=True)
    time = info["gen_time"].native
    if time.tzinfo is None or time < _EPOCH:
        raise _rejected("the token's time is invalid")
    imprint = info["message_imprint"]
    contents = Token(
        time_ms=(time - _EPOCH) // timedelta(milliseconds=1),
        algorithm=imprint["hash_algorithm"]["algorithm"].native,
        digest=imprint["hashed_message"].native,
        nonce=info["nonce"].native,
        authority=certificate.subject.rfc4514_string()[:_MAX_NAME_CHARS],
    )
    if not _is_trusted(certificate, list(map(x509.load_der_x509_certificate, encodings)), roots, time):
        raise UntrustedToken(contents, issuer=certificate.issuer.rfc4514_string()[:_MAX_NAME_CHARS])
    return contents


def _encoding_of(value: Any, tag: int) -> bytes:
    """Return a value as it was signed. asn1crypto's dump() re-encodes any value whose length ends in the byte 0x80."""
    return bytes(parser.emit(class_=0, method=1, tag=tag, contents=value.contents))


def _signing_certificate(attributes: dict[str, Any], encodings: Sequence[bytes]) -> bytes:
    """Select the certificate by its signed hash (RFC 5816)."""
    if "signing_certificate_v2" in attributes:
        reference = attributes["signing_certificate_v2"][0]["certs"][0]
        algorithm = reference["hash_algorithm"]["algorithm"].native
    else:
        reference = attributes["signing_certificate"][0]["certs"][0]
        algorithm = "sha1"  # only selects a certificate, which is then verified
    for encoding in encodings:
        if hashlib.new(algorithm, encoding).digest() == reference["cert_hash"].native:
            return encoding
    raise _rejected("the token does not include the authority's certificate")


def _check_signature(certificate: x509.Certificate, signer: Any, data: bytes, algorithm: hashes.HashAlgorithm) -> None:
    key = certificate.public_key()
    signature = signer["signature"].native
    scheme = signer["signature_algorithm"].signature_algo
    if scheme == "ecdsa" and isinstance(key, ec.EllipticCurvePublicKey) and key.key_size >= 256:
        key.verify(signature, data, ec.ECDSA(algorithm))
    elif scheme == "rsassa_pkcs1v15" and isinstance(key, rsa.RSAPublicKey) and key.key_size >= 2048:
        key.verify(signature, data, padding.PKCS1v15(), algorithm)
    elif scheme == "rsassa_pss" and isinstance(key, rsa.RSAPublicKey) and key.key_size >= 2048:
        key.verify(signature, data, padding.PSS(padding.MGF1(algorithm), padding.PSS.AUTO), algorithm)
    else:
        raise _rejected("the token is not signed with RSA of 2048 bits or ECDSA of 256 bits, or more")


def _is_trusted(certificate: x509.Certificate, others: list[x509.Certificate], roots: Roots, time: datetime) -> bool:
    agnostic = verification.Criticality.AGNOSTIC
    base = verification.ExtensionPolicy.permit_all()
    issuers = (
        base.require_present(x509.BasicConstraints, agnostic, None)
        .may_be_present(x509.KeyUsage, agnostic, _require_certificate_signing)
        .may_be_present(x509.ExtendedKeyUsage, agnostic, _require_timestamping)
    )
    critical = verification.Criticality.CRITICAL
    authority = base.require_present(x509.ExtendedKeyUsage, critical, _require_only_timestamping)
    builder = (
        verification.PolicyBuilder()
        .store(verification.Store(list(roots)))
        .time(time)
        .max_chain_depth(_MAX_INTERMEDIATES)
    )
    verifier = builder.extension_policies(ca_policy=issuers, ee_policy=authority).build_client_verifier()
    # Self-issued certificates would not count toward the depth.
    intermediates = [other for other in others if other.subject != other.issuer]
    try:
        verifier.verify(certificate, intermediates)
    except verification.VerificationError:
        return False
    return True


def _require_only_timestamping(_policy: object, _certificate: object, usage: x509.ExtendedKeyUsage) -> None:
    if list(usage) != [ExtendedKeyUsageOID.TIME_STAMPING]:  # RFC 3161, section 2.3
        raise ValueError("the certificate is not reserved for timestamping")


def _require_timestamping(_policy: object, _certificate: object, usage: x509.ExtendedKeyUsage | None) -> None:
    # Otherwise, a CA that its root has limited to TLS could create an authority.
    if usage is not None and ExtendedKeyUsageOID.TIME_STAMPING not in usage:
        raise ValueError("the issuer may not issue certificates for timestamping")


def _require_certificate_signing(_policy: object, _certificate: object, usage: x509.KeyUsage | None) -> None:
    if usage is not None and not usage.key_cert_sign:
        raise ValueError("the issuer may not sign certificates")
