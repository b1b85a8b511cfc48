"""Load and validate the X.509 certificate, private key and CA bundle of a node or client.

gRPC performs the TLS handshakes, but this module validates the files first. That way, errors can identify the file and
suggest a remedy, and a node never switches from working files to broken ones. TLS verifies a certificate only during
the handshake, so this module also checks whether the certificate of an open connection is still trusted
(docs/internals/adr/0070).

A *chain* is the content of a certificate file: the owner's certificate followed by intermediates. A *path* is the
verified sequence from that certificate to a CA in the bundle. Errors never contain key material.

gRPC's BoringSSL selects an issuer by name, regardless of its validity dates, and never tries another. It could
therefore select an expired CA certificate even though a renewed one is available. To prevent this, the PEM data
returned here omits CAs and intermediates that are superseded or not currently valid.
"""

from __future__ import annotations

import math
import os
import warnings
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple, TypeVar

from cryptography import x509
from cryptography.exceptions import InternalError, InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key
from cryptography.utils import CryptographyDeprecationWarning
from cryptography.x509.oid import ExtendedKeyUsageOID, PublicKeyAlgorithmOID

from replicad.errors import HOW_TO_RENEW, CertificateDateError, ConfigError, KeyFileError
from replicad.security.key_files import CERTIFICATES_BYTES, read_file, read_private

CHAIN_MAX = 8  # path length from a node's certificate to its CA; usually two, or three with an intermediate

_Extension = TypeVar("_Extension", bound=x509.ExtensionType)

# cryptography warns about flaws in some public CA certificates, which users cannot fix.
warnings.filterwarnings("ignore", "(Parsed|The parsed) ", CryptographyDeprecationWarning, module=__name__)

_BEGIN = b"-----BEGIN CERTIFICATE-----"


@dataclass(frozen=True, slots=True)
class Files:
    """The paths of three PEM files: a certificate with its intermediates, its private key, and the CA bundle."""

    certificate: str
    key: str
    ca: str


@dataclass(frozen=True, slots=True)
class Identity:
    """A validated certificate, its private key and the trusted CAs.

    1. The key matches the certificate.
    2. The certificate chain is valid and leads to one of ``cas``.
    3. The certificate's DNS subject alternative names include the expected name.
    """

    certificate_pem: bytes
    key_pem: bytes = field(repr=False)
    ca_pem: bytes
    cas: tuple[x509.Certificate, ...]
    expires_s: float  # the earliest expiry in the path, as a Unix time
    file_contents: tuple[bytes, ...] = field(default=(), repr=False)  # certificate, key and CA bundle, unfiltered
    renew_by_s: float = 0.0  # the earliest result of renew_by_s() in the path

    @property
    def expires_ms(self) -> int:
        return int(self.expires_s * 1000)

    def valid_until_s(self, pem: bytes, *, now_s: float) -> float:
        """Return the Unix time at which a peer's certificate chain expires, or 0 if it is not currently trusted."""
        try:
            chain = parse_certificates(pem)
        except ValueError:
            return 0.0
        path = path_of(chain, self.cas, now_s=now_s) if chain else []
        if not path or any(_validity_errors(path, now_s)):
            return 0.0
        return min(map(not_after_s, path))


class ClientPems(NamedTuple):
    """A client's PEM data for gRPC."""

    ca: bytes
    certificate: bytes
    key: bytes


class _KeyPair(NamedTuple):
    """The raw contents of a certificate file and its key file, plus the parsed chain."""

    certificate_pem: bytes
    key_pem: bytes
    chain: tuple[x509.Certificate, ...]


def load(
    files: Files, *, name: str, now_s: float, revoked: Container[str] = (), env: Mapping[str, str] = os.environ
) -> Identity:
    """Load a node's TLS files and check that they are consistent.

    Args:
        files: The file paths.
        name: The node name, which the certificate must include.
        now_s: The Unix time at which the certificates must be valid.
        revoked: The fingerprints of the keys that the node must not use, because its peers would reject them.
        env: The environment, used to detect whether the key is a systemd credential.

    Raises:
        CertificateDateError: The only errors concern validity dates, which may indicate an incorrect clock.
        ConfigError: Lists every error, each prefixed with the config key and file path.
    """
    faults: list[str] = []
    path: list[x509.Certificate] = []
    remedy = (
        f"create a certificate with `replicad-cli pki issue node {name} --host HOST`, or have your CA issue one;"
        " with Ansible, run the deploy playbook"
    )
    certificate_pem, key_pem, chain = _read_key_pair("tls.", files, remedy, faults, env)
    ca_pem, cas = _read_certificates(
        "tls.ca", files.ca, "copy the CA certificate (ca.crt from `replicad-cli pki init`) to this path", faults
    )
    place = f"tls.certificate: {files.certificate}"
    if chain and name not in dns_names(chain[0]):
        its_names = ", ".join(sorted(dns_names(chain[0]))) or "none"
        faults.append(f"{place}: certificate is not valid for {name} (DNS names: {its_names}); {remedy}")
    if key_fingerprint_in(certificate_pem) in revoked:
        faults.append(f"{place}: its key is listed in revoked_tls_keys; install a new key and certificate first")
    if chain and cas:
        path = path_of(chain, cas, now_s=now_s)
        if not path:
            issuer = chain[0].issuer.rfc4514_string()
            faults.append(
                f"{place}: certificate is not signed by any CA in the bundle: its issuer is {issuer!a};"
                " add that CA to the bundle, or use a certificate issued by a CA in the bundle"
            )
    date_faults = [f"{place}: {fault}" for fault in _validity_errors(path, now_s)]
    if faults:
        raise ConfigError([*faults, *date_faults])
    if date_faults:
        raise CertificateDateError(date_faults)
    return Identity(
        certificate_pem=_handshake_chain(chain, cas, now_s),
        key_pem=key_pem,
        ca_pem=handshake_bundle(ca_pem, now_s=now_s),
        cas=cas,
        expires_s=min(map(not_after_s, path)),
        file_contents=(certificate_pem, key_pem, ca_pem),
        renew_by_s=min(map(renew_by_s, path)),
    )


def load_client(ca: str, certificate: str, key: str, *, now_s: float) -> ClientPems:
    """Load a client's CA bundle, certificate and private key.

    If no client certificate is configured, the returned certificate and key are empty. This function cannot check
    whether the nodes trust the CA that issued the certificate.

    Raises ConfigError listing every problem found.
    """
    faults: list[str] = []
    certificate_pem = b""
    key_pem = b""
    ca_pem, cas = _read_certificates("ca", ca, "get ca.crt from the cluster's administrator", faults)
    if certificate or key:
        remedy = "create a certificate with `replicad-cli pki issue client NAME`"
        _, key_pem, chain = _read_key_pair("", Files(certificate, key, ca), remedy, faults, os.environ)
        faults += [f"certificate: {certificate}: {fault}" for fault in _validity_errors(chain[:1], now_s)]
        certificate_pem = _handshake_chain(chain, cas, now_s)
    if faults:
        raise ConfigError(faults)
    return ClientPems(handshake_bundle(ca_pem, now_s=now_s), certificate_pem, key_pem)


def _read_key_pair(prefix: str, files: Files, remedy: str, faults: list[str], env: Mapping[str, str]) -> _KeyPair:
    """Read a certificate file and its key file, and check that they match.

    Args:
        prefix: The prefix of the "certificate" and "key" setting names in error messages.
        files: The file paths.
        remedy: The remedy for a missing file.
        faults: Collects the errors. Unreadable files yield empty fields in the result.
        env: See :func:`load`.
    """
    certificate_pem, chain = _read_certificates(f"{prefix}certificate", files.certificate, remedy, faults)
    try:
        # Use the size limit for certificates, because the key file may also contain the chain.
        key_pem = read_private(Path(files.key), if_missing=remedy, at_most=CERTIFICATES_BYTES, env=env)
    except KeyFileError as exc:
        faults.append(f"{prefix}key: {exc}")
        return _KeyPair(certificate_pem, b"", chain)
    if chain:
        faults += [f"{prefix}key: {files.key}: {fault}" for fault in _key_faults(files.certificate, chain[0], key_pem)]
    return _KeyPair(certificate_pem, key_pem, chain)


def parse_certificates(pem: bytes) -> tuple[x509.Certificate, ...]:
    """Parse the certificates in ``pem``, ignoring any text between them. Raises ValueError if one is corrupt."""
    if _BEGIN not in pem:
        return ()
    try:
        certificates = x509.load_pem_x509_certificates(pem)
        for certificate in certificates:
            # cryptography parses names and dates lazily, so read them now to surface any errors.
            certificate.subject.rfc4514_string()
            certificate.issuer.rfc4514_string()
            not_before_s(certificate)
            not_after_s(certificate)
    except Exception as exc:  # InvalidVersion, KeyError and others, depending on the cryptography version
        raise ValueError("a certificate is not valid") from exc
    if len(certificates) != pem.count(_BEGIN):  # the loader ignores a truncated certificate at the end
        raise ValueError("the last certificate is incomplete")
    return tuple(certificates)


@lru_cache(maxsize=256)  # called on every peer request; each entry takes up to 100 KiB
def names_in(pem: bytes, *, of_server: bool = False) -> frozenset[str]:
    """Return the DNS names (SAN) of the first certificate in ``pem``, or an empty set if it is corrupt.

    If ``of_server`` is set, the result is also empty if the certificate's extendedKeyUsage excludes serverAuth.

    Do not use gRPC's x509_subject_alternative_name for this purpose. It is unsafe because it does not distinguish DNS
    names from email addresses and URIs.
    """
    try:
        chain = parse_certificates(pem)
    except ValueError:
        return frozenset()
    if not chain or (of_server and not may_serve(chain[0])):
        return frozenset()
    return dns_names(chain[0])


def key_fingerprint(certificate: x509.Certificate) -> str:
    """Return the SHA-256 hash of the certificate's SubjectPublicKeyInfo (RFC 7469, section 2.4) as sha256:HEX."""
    der = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return f"sha256:{sha256(der).hexdigest()}"


@lru_cache(maxsize=256)  # as for names_in
def key_fingerprint_in(pem: bytes) -> str:
    """Return the key fingerprint of the first certificate in ``pem``, or "" if there is none or it is corrupt."""
    try:
        chain = parse_certificates(pem)
        return key_fingerprint(chain[0]) if chain else ""
    except (ValueError, UnsupportedAlgorithm):
        return ""


def may_serve(certificate: x509.Certificate) -> bool:
    """Return whether the certificate is valid for TLS server authentication."""
    return allows(certificate, ExtendedKeyUsageOID.SERVER_AUTH)


def may_connect(certificate: x509.Certificate) -> bool:
    """Return whether the certificate is valid for TLS client authentication."""
    return allows(certificate, ExtendedKeyUsageOID.CLIENT_AUTH)


def allows(certificate: x509.Certificate, usage: x509.ObjectIdentifier) -> bool:
    """Return whether the certificate's extendedKeyUsage allows ``usage`` (RFC 5280, section 4.2.1.12)."""
    try:
        usages = _extension(certificate, x509.ExtendedKeyUsage)
    except ValueError:
        return False
    if usages is None:
        return True  # without the extension, every use is allowed
    return usage in usages or ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in usages


def dns_names(certificate: x509.Certificate) -> frozenset[str]:
    """Return the DNS subject alternative names (RFC 5280, section 4.2.1.6) in lowercase."""
    return frozenset(name.value.lower() for name in _san(certificate) if isinstance(name, x509.DNSName))


def alternative_names(certificate: x509.Certificate) -> list[str]:
    """Return all subject alternative names as strings."""
    return [str(getattr(name, "value", name)) for name in _san(certificate)]


def renew_by_s(certificate: x509.Certificate) -> float:
    """Return the Unix time at which the last quarter of the certificate's life begins.

    Until then, even a close expiry is normal, because tools renew after half or two thirds of the lifetime.
    """
    return not_after_s(certificate) - (not_after_s(certificate) - not_before_s(certificate)) / 4


def not_after_s(certificate: x509.Certificate) -> float:
    """Return the Unix time at which the certificate expires."""
    return certificate.not_valid_after_utc.timestamp()


def not_before_s(certificate: x509.Certificate) -> float:
    """Return the Unix time at which the certificate becomes valid."""
    return certificate.not_valid_before_utc.timestamp()


def day(moment_s: float) -> str:
    """Format a time for messages and tables, for example 2026-11-25 12:00 UTC."""
    return datetime.fromtimestamp(moment_s, UTC).strftime("%Y-%m-%d %H:%M UTC")


def same_key(certificate: x509.Certificate, public_key: object) -> bool:
    """Return whether ``public_key`` is the certificate's key."""
    try:
        return certificate.public_key() == public_key
    except (ValueError, UnsupportedAlgorithm):  # unsupported key type
        return False


def path_of(
    chain: Sequence[x509.Certificate], cas: Iterable[x509.Certificate], *, now_s: float | None = None
) -> list[x509.Certificate]:
    """Return a certification path from ``chain[0]`` to one of ``cas``, or an empty list if there is none.

    ``chain[1:]`` contains intermediates in any order. Names, signatures and basicConstraints are verified (RFC 5280,
    section 6.1), but the caller must check the validity dates. If there are several paths, this function prefers the
    one that is valid at ``now_s`` and expires last.

    We build the path ourselves because existing verifiers are unsuitable. The ``cryptography`` verifier rejects Ed25519
    chains. OpenSSL tries only one of several intermediates with the same name, so it can miss a valid path if an
    intermediate is cross-signed.
    """
    anchors = list(cas)

    def usable_until_s(certificate: x509.Certificate) -> float:
        return not_after_s(certificate) if now_s is None or _is_valid(certificate, now_s) else 0.0

    unused = [candidate for candidate in dict.fromkeys([*anchors, *chain[1:]]) if candidate != chain[0]]
    # A best-first search. Extending a path never postpones its expiry, so the first complete path is the best one.
    expiries: dict[tuple[x509.Certificate, ...], float] = {(chain[0],): math.inf}
    while expiries:
        path = max(expiries, key=expiries.__getitem__)
        expires_s = expiries.pop(path)
        if path[-1] in anchors:
            return list(path)
        if len(path) <= CHAIN_MAX:
            # Use each certificate only once. Certificates that have all issued each other would otherwise give an
            # exponential number of paths.
            issuers = [candidate for candidate in unused if _has_issued(candidate, path[-1])]
            for issuer in issuers:
                unused.remove(issuer)
                expiries[(*path, issuer)] = min(expires_s, usable_until_s(issuer))
    return []


def handshake_bundle(pem: bytes, *, now_s: float) -> bytes:
    """Prepare a CA bundle for gRPC by removing CAs that are superseded or not currently valid.

    Raises ValueError if a certificate is corrupt.
    """
    cas = parse_certificates(pem)
    current = _current(cas, now_s)
    # If no CA is valid, keep them all so that the handshake error reports the expiry.
    return _pem_of(current) if 0 < len(current) < len(cas) else pem


def _handshake_chain(chain: Sequence[x509.Certificate], cas: Sequence[x509.Certificate], now_s: float) -> bytes:
    """Return the certificate chain to present to peers.

    If an intermediate does not lead to a CA that we trust, it is moved to the end rather than removed, because peers
    may trust other CAs.
    """
    intermediates = _current(chain[1:], now_s)
    anchors = _current(cas, now_s)

    def is_dead_end(intermediate: x509.Certificate) -> bool:
        return not path_of([intermediate, *intermediates], anchors)

    return _pem_of([*chain[:1], *sorted(intermediates, key=is_dead_end)])


def _current(cas: Iterable[x509.Certificate], now_s: float) -> list[x509.Certificate]:
    """Return the currently valid CA certificates in order, omitting any that a valid renewal has superseded."""
    valid = [ca for ca in cas if _is_valid(ca, now_s)]
    namesakes = defaultdict(list)  # a system bundle is too large to compare all pairs
    for ca in valid:
        namesakes[ca.subject, ca.issuer].append(ca)
    return [ca for ca in valid if not any(_renews(other, ca) for other in namesakes[ca.subject, ca.issuer])]


def _renews(new: x509.Certificate, old: x509.Certificate) -> bool:
    """Return whether ``new`` is a CA with the same key as ``old``, and expires later."""
    if not_after_s(new) <= not_after_s(old):
        return False
    try:
        return is_ca(new) and same_key(new, old.public_key())
    except (ValueError, UnsupportedAlgorithm):
        return False


def _is_valid(certificate: x509.Certificate, now_s: float) -> bool:
    return not_before_s(certificate) <= now_s <= not_after_s(certificate)


def _pem_of(certificates: Iterable[x509.Certificate]) -> bytes:
    return b"".join(certificate.public_bytes(Encoding.PEM) for certificate in certificates)


def _validity_errors(path: Iterable[x509.Certificate], now_s: float) -> Iterator[str]:
    """Yield an error for each certificate that is expired or not yet valid at ``now_s``."""
    for certificate in path:
        subject = certificate.subject.rfc4514_string()
        if now_s > not_after_s(certificate):
            yield f"{subject!a} expired on {day(not_after_s(certificate))}; renew it {HOW_TO_RENEW}"
        elif now_s < not_before_s(certificate):
            start = day(not_before_s(certificate))
            yield f"{subject!a} is not valid before {start}; if this host's clock is behind, set it with timedatectl"


def _has_issued(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Return whether ``issuer`` is a CA and has signed ``certificate``. SHA-1 signatures are rejected."""
    if issuer.subject != certificate.issuer or not is_ca(issuer):
        return False
    try:
        certificate.verify_directly_issued_by(issuer)
    except (InvalidSignature, UnsupportedAlgorithm, ValueError, TypeError):
        return False
    return True


def is_ca(certificate: x509.Certificate) -> bool:
    """Return whether basicConstraints marks the certificate as a CA."""
    try:
        constraints = _extension(certificate, x509.BasicConstraints)
    except ValueError:
        return False
    return constraints is not None and constraints.ca


def _san(certificate: x509.Certificate) -> list[x509.GeneralName]:
    """Return the subject alternative names, or an empty list if the extension is missing or invalid."""
    try:
        return list(_extension(certificate, x509.SubjectAlternativeName) or ())
    except ValueError:
        return []


def _extension(certificate: x509.Certificate, kind: type[_Extension]) -> _Extension | None:
    """Return the requested extension, or None if absent. Raises ValueError if the extensions are invalid."""
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None
    except (x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as exc:
        raise ValueError("the certificate's extensions are not valid") from exc


def _key_faults(certificate_file: str, certificate: x509.Certificate, key_pem: bytes) -> Iterator[str]:
    """Yield an error if the private key is unusable or does not match the certificate."""
    try:
        private = load_pem_private_key(key_pem, password=None)
    except TypeError:
        yield "key is encrypted, and the daemon cannot prompt for a passphrase; decrypt it with `openssl pkey`"
    except (ValueError, UnsupportedAlgorithm, InternalError):  # InternalError: a 32-byte X448 key
        yield f"file is corrupt or not a PEM private key; restore the key for {certificate_file}"
    else:
        if not same_key(certificate, private.public_key()):
            yield f"key does not match the certificate in {certificate_file}; use that certificate's private key"
        elif not _has_supported_key(certificate):
            yield "key type is not supported by gRPC; issue a certificate for an RSA, ECDSA P-256 or ECDSA P-384 key"


def _has_supported_key(certificate: x509.Certificate) -> bool:
    """Return whether gRPC supports the key type.

    This must be checked explicitly because gRPC loads Ed25519 and P-521 keys without error, but then fails every
    handshake.
    """
    key = certificate.public_key()
    if isinstance(key, ec.EllipticCurvePublicKey):
        return isinstance(key.curve, ec.SECP256R1 | ec.SECP384R1)
    return certificate.public_key_algorithm_oid == PublicKeyAlgorithmOID.RSAES_PKCS1_v1_5


def _read_certificates(
    setting: str, path: str, remedy: str, faults: list[str]
) -> tuple[bytes, tuple[x509.Certificate, ...]]:
    """Return a file's raw content and parsed certificates, appending any errors to ``faults``.

    ``setting`` names the option that specified the path. ``remedy`` is shown if the file is missing.
    """
    try:
        _, pem = read_file(
            Path(path), "file", at_most=CERTIFICATES_BYTES, if_missing=remedy, if_denied="chmod a+r {path}"
        )
        certificates = parse_certificates(pem)
    except KeyFileError as exc:
        faults.append(f"{setting}: {exc}")
    except ValueError:
        faults.append(f"{setting}: {path}: file contains a corrupt or incomplete certificate; copy the file again")
    else:
        if not certificates:
            faults.append(f"{setting}: {path}: file contains no PEM certificate (BEGIN CERTIFICATE); check the path")
        return pem, certificates
    return b"", ()
