"""A directory-based private CA for users without an existing PKI. Certificates follow RFC 5280.

DIR/ca.key      the CA's private key and certificate, mode 0600; used to issue node and client certificates
DIR/ca.crt      the CA bundle, newest first; used as the `ca` file by every node and client
DIR/NAME.crt    a node, server or client certificate
DIR/NAME.key    its private key, mode 0600
DIR/.lock       an empty lock file, held during changes

DIR/retired-keys.yaml lists the replaced keys of nodes, for the operator to copy into the nodes' configuration.

Rotating the CA without downtime takes three steps: :meth:`Authority.add_ca` adds a new CA alongside the old one,
:meth:`Authority.renew` reissues each certificate, and :meth:`Authority.drop_old_cas` removes the old CA from the
bundle. After each step, the operator copies the files to the hosts.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from replicad.config.values import is_name
from replicad.errors import ExitCode, OperatorError
from replicad.files import exists, replace_atomically, take_lock, unwritable
from replicad.security import certificates
from replicad.security.gateway_name import GATEWAY_NAME

CA_DAYS = 3650  # long-lived, because rotating the CA affects every node
CLIENT_DAYS = 365  # an expired client certificate stops only that client
OLD_DEFAULT_DAYS = 365  # for nodes and servers, until release 0.7
MAX_DAYS = 36_500  # no certificate outlives its CA, so this means "as long as the CA"
RETIRED_KEYS = "retired-keys.yaml"
BACKDATED = timedelta(hours=1)  # allows for clock skew between hosts
CA_NAME_CHARS = 48  # leaves room for a space and 8 hex digits in a 64-character common name (RFC 5280, appendix A)

# Certificate kinds.
CA = "ca"
NODE = "node"
SERVER = "server"
CLIENT = "client"
_USAGES = {
    NODE: (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH),  # a node also connects to others
    SERVER: (ExtendedKeyUsageOID.SERVER_AUTH,),  # for gateways, which can pose as neither client nor node
    CLIENT: (ExtendedKeyUsageOID.CLIENT_AUTH,),
}
_LABEL = r"[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?"  # no hyphen at either end
_HOST = re.compile(rf"(?=.{{1,253}}$){_LABEL}(\.{_LABEL})*")  # dot-separated labels, at most 253 characters


@dataclass(frozen=True, slots=True)
class StoredCertificate:
    """A certificate in the directory."""

    name: str  # the node, server or client name, or a CA's common name
    kind: str  # node | server | client | ca
    certificate: x509.Certificate
    file: Path
    current: bool  # whether this is the newest CA or was issued by it

    @property
    def names(self) -> list[str]:
        """The subject alternative names."""
        return certificates.alternative_names(self.certificate)

    @property
    def expires_s(self) -> float:
        return certificates.not_after_s(self.certificate)

    @property
    def lifetime_days(self) -> int:
        return (self.certificate.not_valid_after_utc - self.certificate.not_valid_before_utc).days


class BadName(OperatorError):
    """A name or host that is not valid in a certificate."""

    exit_code = ExitCode.USAGE


class Authority:
    """The CA in ``directory``.

    1. ``bundle[0]`` is the certificate for ``_key``. The remaining entries are older CAs that are still trusted.
    2. Writers must hold the lock from :meth:`changing` if other processes may modify the directory.
    3. Files are replaced atomically, so every write operation can be retried after a failure.
    """

    def __init__(self, directory: Path, key: ec.EllipticCurvePrivateKey, bundle: Sequence[x509.Certificate]) -> None:
        self.directory = directory
        self._key = key
        self.bundle = tuple(bundle)

    @classmethod
    def create(cls, directory: Path, *, name: str, days: int, now: datetime) -> tuple[Authority, bool]:
        """Create a CA in ``directory`` unless one exists. Return the CA and whether it was created."""
        if not exists(directory / "ca.key"):
            _check_ca_name(name)
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as exc:
            raise _write_error(directory, exc) from exc
        with _locked(directory):
            if exists(directory / "ca.key"):
                return cls.open(directory), False
            if exists(directory / "ca.crt"):
                raise OperatorError(
                    f"{directory}/ca.crt exists, but ca.key is missing; restore ca.key, or use another --dir"
                )
            key, certificate = _new_ca(name, days=days, now=now)
            authority = cls(directory, key, [certificate])
            authority._save()
            return authority, True

    @classmethod
    @contextlib.contextmanager
    def changing(cls, directory: Path) -> Iterator[Authority]:
        """Like :meth:`open`, but lock the directory against concurrent changes."""
        if not exists(directory / "ca.key"):  # avoid creating a lock file in a directory without a CA
            raise _no_ca_error(directory)
        with _locked(directory):
            yield cls.open(directory)

    @classmethod
    def open(cls, directory: Path) -> Authority:
        """Open the CA in ``directory``. Raises OperatorError if it is missing or corrupt."""
        key_file = directory / "ca.key"
        bundle_file = directory / "ca.crt"
        try:
            pem = key_file.read_bytes()
            bundle_pem = bundle_file.read_bytes() if exists(bundle_file) else b""
        except FileNotFoundError as exc:
            raise _no_ca_error(directory) from exc
        except OSError as exc:
            raise OperatorError(
                f"cannot read {exc.filename} ({exc.strerror}); run this command as the file's owner"
            ) from exc
        try:
            key = load_pem_private_key(pem, password=None)
            [newest] = certificates.parse_certificates(pem)
            bundle = certificates.parse_certificates(bundle_pem)
        except (ValueError, TypeError) as exc:
            raise OperatorError(f"{key_file} or ca.crt is corrupt; restore both files from a backup") from exc
        if not isinstance(key, ec.EllipticCurvePrivateKey) or not certificates.same_key(newest, key.public_key()):
            raise OperatorError(f"{key_file}: the key and certificate do not match; restore the file from a backup")
        older = [ca for ca in bundle if ca != newest]
        authority = cls(directory, key, [newest, *older])
        if newest not in bundle:  # a CA renewal was interrupted between writing the two files
            authority._save()
        return authority

    # --- the CA itself ----------------------------------------------------------------------------------------------

    def add_ca(self, *, days: int, now: datetime, force: bool) -> None:
        """Create a new CA to issue all future certificates. The old CA remains in the bundle.

        Raises OperatorError if the previous CA rotation is incomplete, unless ``force`` is set.
        """
        if len(self.bundle) > 1 and not force:
            raise OperatorError(
                f"the previous CA rotation is incomplete: {self.directory}/ca.crt already contains {len(self.bundle)} "
                "CAs; renew the certificates issued by the old CA, copy them to their hosts, then run `replicad-cli "
                "pki renew ca --drop-old`"
            )
        name, _, _random_suffix = _common_name(self.bundle[0]).rpartition(" ")
        name = name or "replicad CA"
        key, certificate = _new_ca(name, days=days, now=now)
        self._key = key
        self.bundle = (certificate, *self.bundle)
        self._save()

    def drop_old_cas(self, *, force: bool) -> int:
        """Remove all but the newest CA from the bundle and return the number removed.

        Raises OperatorError if the directory still contains certificates issued by an old CA, unless ``force`` is set.
        """
        stale = [entry.name for entry in self.entries() if entry.kind != CA and not entry.current]
        if stale and not force:
            raise OperatorError(
                f"cannot remove the old CA, because it issued the current certificates for {', '.join(stale)}; renew "
                "these certificates with `replicad-cli pki renew`, copy them to their hosts, then retry"
            )
        dropped = len(self.bundle) - 1
        self.bundle = self.bundle[:1]
        self._save()
        return dropped

    def _save(self) -> None:
        """Write ca.key and then ca.crt.

        The order matters: if the process crashes between the writes, :meth:`open` can restore the newest CA certificate
        from ca.key.
        """
        key_pem = self._key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        _replace(self.directory / "ca.key", key_pem + _pem(self.bundle[0]), 0o600)
        _replace(self.directory / "ca.crt", b"".join(map(_pem, self.bundle)), 0o644)

    # --- nodes and clients ------------------------------------------------------------------------------------------

    def issue(
        self, name: str, *, kind: str, hosts: Sequence[str], days: int, now: datetime, force: bool
    ) -> tuple[StoredCertificate, bool]:
        """Issue a certificate with a new key, unless an equivalent, still valid certificate exists.

        Args:
            name: The base name of the files, and the certificate's first DNS name.
            kind: NODE, SERVER or CLIENT.
            hosts: Additional host names and IP addresses to include.
            days: The lifetime, capped at the CA's expiry.
            now: The current time.
            force: Whether to replace an existing certificate unconditionally.

        Returns:
            The certificate and whether it was newly issued.

        Raises:
            BadName: The name or a host is invalid.
            OperatorError: A different or outdated certificate exists, or the files cannot be written.
        """
        _check_leaf_name(name)
        if kind == NODE and name == GATEWAY_NAME:
            raise BadName(f"clients reject a node named {name}, which is reserved for gateways; use another name")
        names = [x509.DNSName(name), *(_general_name(host) for host in hosts if host.lower() != name)]
        names = list(dict.fromkeys(names))  # deduplicate
        old = self.find(name)
        if old is not None and not force:
            is_same = old.kind == kind and old.names == [str(alternative.value) for alternative in names]
            if is_same and old.expires_s > now.timestamp() and old.current:
                return old, False
            raise OperatorError(
                f"{old.file} already exists: {old.kind} certificate for {', '.join(old.names)}, valid until"
                f" {certificates.day(old.expires_s)}; renew it with `replicad-cli pki renew {name}`, or pass --force"
                " to replace it"
            )
        # A key without a certificate was left by an interrupted run, so reuse it instead of overwriting it.
        return self._write_certificate(name, kind, names, days=days, now=now, keep_key=old is None), True

    def renew(
        self, entry: StoredCertificate, *, days: int | None = None, now: datetime, keep_key: bool = False
    ) -> StoredCertificate:
        """Reissue a certificate using the newest CA, keeping its names and type (node, server or client).

        A new private key is generated unless ``keep_key`` is set. Raises OperatorError if the certificate has no
        subject alternative names.
        """
        if not entry.names:
            raise OperatorError(
                f"cannot renew {entry.file}: the certificate has no subject alternative names; issue a new "
                "certificate with --force"
            )
        days = days or self._renewal_days(entry)
        san = entry.certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return self._write_certificate(entry.name, entry.kind, list(san), days=days, now=now, keep_key=keep_key)

    def _renewal_days(self, entry: StoredCertificate) -> int:
        """Return the default lifetime of a renewal. A node or server keeps a lifetime that the operator chose."""
        if entry.kind == CLIENT:
            return CLIENT_DAYS
        path = certificates.path_of([entry.certificate], self.bundle)
        ends_before_ca = bool(path) and entry.expires_s < certificates.not_after_s(path[-1])
        if ends_before_ca and entry.lifetime_days != OLD_DEFAULT_DAYS:
            return entry.lifetime_days
        return MAX_DAYS

    def _record_retired_key(self, entry: StoredCertificate, now: datetime) -> None:
        """Save the fingerprint of a key that is about to be overwritten, which is needed to revoke it."""
        file = self.directory / RETIRED_KEYS
        try:
            text = file.read_text(encoding="utf-8") if exists(file) else "revoked_tls_keys:"
        except OSError as exc:
            raise _write_error(file, exc) from exc
        line = f"  - {certificates.key_fingerprint(entry.certificate)}  # {entry.name}, until {now:%Y-%m-%d}"
        _replace(file, f"{text.rstrip()}\n{line}\n".encode(), 0o644)

    def find(self, name: str) -> StoredCertificate | None:
        """Return the certificate for ``name``, or None if absent. Raises OperatorError if the file is invalid."""
        file = self.directory / f"{name}.crt"
        if not exists(file):
            return None
        try:
            certificate = certificates.parse_certificates(file.read_bytes())[0]
        except (OSError, ValueError, IndexError) as exc:
            raise OperatorError(f"{file}: file is corrupt or not a certificate; move it out of the directory") from exc
        current = certificates.path_of([certificate], self.bundle[:1]) != []
        return StoredCertificate(name, _kind(certificate), certificate, file, current)

    def entries(self) -> list[StoredCertificate]:
        """Return all certificates in the directory, CAs first."""
        cas = [
            StoredCertificate(_common_name(ca), CA, ca, self.directory / "ca.crt", ca is self.bundle[0])
            for ca in self.bundle
        ]
        names = sorted(file.stem for file in self.directory.glob("*.crt") if file.stem != CA)
        return cas + [entry for name in names if (entry := self.find(name)) is not None]

    def _write_certificate(
        self, name: str, kind: str, names: list[x509.GeneralName], *, days: int, now: datetime, keep_key: bool
    ) -> StoredCertificate:
        """Sign a certificate and save it with its private key. If ``keep_key`` is set, reuse any existing key."""
        key_file = self.directory / f"{name}.key"
        file = self.directory / f"{name}.crt"
        key = _existing_key(key_file) if keep_key and exists(key_file) else ec.generate_private_key(ec.SECP256R1())
        certificate = self._sign(name, kind, names, key, days=days, now=now)
        old = self.find(name)
        if old is not None and old.kind == NODE and not certificates.same_key(old.certificate, key.public_key()):
            self._record_retired_key(old, now)
        key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        _replace(key_file, key_pem, 0o600)
        _replace(file, _pem(certificate), 0o644)
        return StoredCertificate(name, kind, certificate, file, current=True)

    def _sign(
        self,
        name: str,
        kind: str,
        names: list[x509.GeneralName],
        key: ec.EllipticCurvePrivateKey,
        *,
        days: int,
        now: datetime,
    ) -> x509.Certificate:
        """Issue a certificate for ``key``, signed by the newest CA. Raises OperatorError if that CA has expired."""
        ca = self.bundle[0]
        ca_end = datetime.fromtimestamp(certificates.not_after_s(ca), UTC)
        if now >= ca_end:
            raise OperatorError(
                f"the CA expired on {certificates.day(ca_end.timestamp())}; run `replicad-cli pki renew ca`"
            )
        ca_key_id = ca.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        common_name = GATEWAY_NAME if kind == SERVER else name
        builder = (
            _builder(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)]), ca.subject, key)
            .not_valid_before(now - BACKDATED)
            .not_valid_after(min(now + timedelta(days=days), ca_end))
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage("digital_signature"), critical=True)
            .add_extension(x509.ExtendedKeyUsage(_USAGES[kind]), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(ca_key_id), critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
        )
        return builder.sign(self._key, hashes.SHA256())


def _new_ca(name: str, *, days: int, now: datetime) -> tuple[ec.EllipticCurvePrivateKey, x509.Certificate]:
    """Create a CA key and a self-signed certificate.

    A random suffix makes the CA's name unique, because TLS libraries look up issuers by name.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    unique = f"{name} {os.urandom(4).hex()}"
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, unique)])
    builder = (
        _builder(subject, subject, key)
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage("key_cert_sign", "crl_sign"), critical=True)
    )
    return key, builder.sign(key, hashes.SHA256())


def _builder(subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
    """Return a certificate builder with the fields common to CA and leaf certificates."""
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _key_usage(*granted: str) -> x509.KeyUsage:
    """Return a KeyUsage extension in which the ``granted`` flags are set and all others are cleared."""
    names = (
        "digital_signature",
        "content_commitment",
        "key_encipherment",
        "data_encipherment",
        "key_agreement",
        "key_cert_sign",
        "crl_sign",
        "encipher_only",
        "decipher_only",
    )
    return x509.KeyUsage(**{name: name in granted for name in names})


def _kind(certificate: x509.Certificate) -> str:
    """Classify a certificate as NODE, SERVER or CLIENT according to its extended key usage."""
    if not certificates.may_serve(certificate):
        return CLIENT
    return NODE if certificates.may_connect(certificate) else SERVER


def usages(certificate: x509.Certificate) -> list[str]:
    """Return a certificate's usages for display."""
    if certificates.is_ca(certificate):
        return ["issue"]
    kind = _kind(certificate)
    return [SERVER, CLIENT] if kind == NODE else [kind]


def _common_name(certificate: x509.Certificate) -> str:
    attributes = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(attributes[0].value) if attributes else certificate.subject.rfc4514_string()


def _check_ca_name(name: str) -> None:
    if not (1 <= len(name) <= CA_NAME_CHARS and name.isascii() and name.isprintable() and name.strip() == name):
        raise BadName(f"{name!a} is not a valid name for a CA; use 1 to {CA_NAME_CHARS} printable ASCII characters")


def _check_leaf_name(name: str) -> None:
    """Raise BadName for an invalid node, server or client name. The name "ca" is reserved for the CA's own files."""
    if not is_name(name) or name == CA:
        raise BadName(
            f"{name!a} is not a valid name; use 1 to 64 characters from a-z 0-9 . _ -, starting with a letter or digit"
            " ('ca' is reserved)"
        )


def _general_name(host: str) -> x509.GeneralName:
    """Convert a host to an IP address or DNS subject alternative name. Raises BadName."""
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    with contextlib.suppress(ValueError):
        address = ipaddress.ip_address(bare)
        # 0.0.0.0 and :: do not identify a host, and a certificate cannot include a scope such as %eth0.
        if not address.is_unspecified and "%" not in bare:
            return x509.IPAddress(address)
    # The last label cannot be numeric (RFC 1123, section 2.1), so 10.0.0.256 is a typo rather than a name.
    if _HOST.fullmatch(host) is None or host.rpartition(".")[2].isdigit():
        raise BadName(
            f"{host!a} is not a valid host name or IP address; use a value such as log.example.org or 192.0.2.1,"
            " without a user, port or trailing dot"
        )
    return x509.DNSName(host.lower())


def _existing_key(path: Path) -> ec.EllipticCurvePrivateKey:
    """Load a private key. Raises OperatorError unless it is of the type that this CA generates."""
    try:
        key = load_pem_private_key(path.read_bytes(), password=None)
    except (OSError, ValueError, TypeError):
        key = None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise OperatorError(
            f"{path} exists but is not a key generated by this CA; move the file elsewhere, or use another --dir"
        )
    return key


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(Encoding.PEM)


@contextlib.contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Hold an exclusive lock on the directory, blocking until it is available. Raises OperatorError."""
    try:
        descriptor = take_lock(directory / ".lock", protects=directory)
    except OSError as exc:
        raise _write_error(Path(exc.filename or directory), exc) from exc
    try:
        yield
    finally:
        os.close(descriptor)


def _no_ca_error(directory: Path) -> OperatorError:
    return OperatorError(
        f"{directory} contains no CA; pass the directory of your cluster's CA with --dir, or for a new cluster,"
        f" create one with `replicad-cli pki init --dir {directory}`"
    )


def _replace(path: Path, content: bytes, mode: int) -> None:
    try:
        replace_atomically(path, content, mode=mode)
    except OSError as exc:
        raise _write_error(path, exc) from exc


def _write_error(path: Path, exc: OSError) -> OperatorError:
    return OperatorError(unwritable(path, exc, remedy="use a --dir where you have write permission"))
