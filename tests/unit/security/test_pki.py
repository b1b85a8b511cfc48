"""Tests for the private CA: certificate contents, idempotency, and protection against lost or overwritten files."""

from __future__ import annotations

import ipaddress
import os
import stat
from datetime import timedelta
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from replicad.errors import OperatorError
from replicad.files import take_lock
from replicad.security import certificates, pki
from replicad.security.pki import CLIENT, NODE, Authority, StoredCertificate
from replicad.security.signing_key import generate
from tests.support.certificates import now


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "pki"


@pytest.fixture
def ca(directory: Path) -> Authority:
    return Authority.create(directory, name="test CA", days=100, now=now())[0]


def issue(
    ca: Authority, name: str = "node-1", *, kind: str = NODE, hosts: tuple[str, ...] = ("h",)
) -> StoredCertificate:
    return ca.issue(name, kind=kind, hosts=hosts, days=30, now=now(), force=False)[0]


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def value(certificate: x509.Certificate, kind: type[x509.ExtensionType]) -> tuple[object, bool]:
    extension = certificate.extensions.get_extension_for_class(kind)
    return extension.value, extension.critical


def test_a_ca_may_issue_only_leaves(ca: Authority) -> None:
    (certificate,) = ca.bundle
    assert value(certificate, x509.BasicConstraints) == (x509.BasicConstraints(ca=True, path_length=0), True)
    usage, critical = value(certificate, x509.KeyUsage)
    assert isinstance(usage, x509.KeyUsage)
    assert (usage.key_cert_sign, usage.crl_sign, usage.digital_signature, critical) == (True, True, False, True)


@pytest.mark.parametrize(
    ("kind", "usages"),
    [
        (NODE, [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
        (CLIENT, [ExtendedKeyUsageOID.CLIENT_AUTH]),
    ],
)
def test_a_leaf_states_its_usage_and_refers_to_its_ca(
    ca: Authority, kind: str, usages: list[x509.ObjectIdentifier]
) -> None:
    certificate = issue(ca, kind=kind).certificate
    assert value(certificate, x509.BasicConstraints) == (x509.BasicConstraints(ca=False, path_length=None), True)
    assert list(value(certificate, x509.ExtendedKeyUsage)[0]) == usages  # type: ignore[call-overload]
    authority_key, _ = value(certificate, x509.AuthorityKeyIdentifier)
    ca_key, _ = value(ca.bundle[0], x509.SubjectKeyIdentifier)
    assert authority_key.key_identifier == ca_key.digest  # type: ignore[attr-defined]
    assert certificates.path_of([certificate], ca.bundle) == [certificate, ca.bundle[0]]


def test_hosts_become_typed_alternative_names_after_the_node_name(ca: Authority) -> None:
    entry = issue(ca, hosts=("Log-1.example.org", "192.0.2.1", "[2001:db8::1]", "node-1", "192.0.2.1"))
    san, _ = value(entry.certificate, x509.SubjectAlternativeName)
    assert list(san) == [  # type: ignore[call-overload]
        x509.DNSName("node-1"),
        x509.DNSName("log-1.example.org"),
        x509.IPAddress(ipaddress.ip_address("192.0.2.1")),
        x509.IPAddress(ipaddress.ip_address("2001:db8::1")),
    ]


@pytest.mark.parametrize("host", ["", "a b", "host:50052", "https://host", "-x", "a..b", "ö.example"])
def test_invalid_host_is_rejected(ca: Authority, host: str) -> None:
    with pytest.raises(OperatorError, match="not a valid host name or IP address"):
        issue(ca, hosts=(host,))


@pytest.mark.parametrize("name", ["", "ca", "Node", "../x", "a" * 65])
def test_invalid_name_is_rejected(ca: Authority, name: str) -> None:
    with pytest.raises(OperatorError, match="is not a valid name"):
        issue(ca, name)


def test_keys_are_readable_only_by_their_owner(ca: Authority, directory: Path) -> None:
    issue(ca)
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in directory.iterdir()}
    assert modes == {".lock": 0o600, "ca.key": 0o600, "ca.crt": 0o644, "node-1.key": 0o600, "node-1.crt": 0o644}
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700


def test_a_leaf_never_outlives_its_ca(ca: Authority) -> None:
    entry, _ = ca.issue("node-1", kind=NODE, hosts=(), days=5000, now=now(), force=False)
    assert entry.expires_s == certificates.not_after_s(ca.bundle[0])


def test_every_step_is_idempotent(ca: Authority, directory: Path) -> None:
    issue(ca)
    before = contents(directory)
    again, made = Authority.create(directory, name="another name", days=1, now=now())
    assert not made
    assert again.issue("node-1", kind=NODE, hosts=("h",), days=30, now=now(), force=False)[1] is False
    assert contents(directory) == before


def test_concurrent_creation_yields_one_ca(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise both would write their files, leaving the key of one and the bundle of the other."""
    new_ca, made = pki._new_ca, list[bool]()

    def create() -> None:
        made.append(Authority.create(directory, name="test CA", days=100, now=now())[1])

    def new_ca_while_another_comes(*arguments: Any, **named: Any) -> Any:
        monkeypatch.setattr(pki, "_new_ca", new_ca)
        other.start()
        other.join(0.5)  # long enough for the unwanted event to occur
        assert made == []
        return new_ca(*arguments, **named)

    other = Thread(target=create)
    monkeypatch.setattr(pki, "_new_ca", new_ca_while_another_comes)
    create()
    other.join()
    assert sorted(made) == [False, True]  # the second may report first
    assert len(Authority.open(directory).bundle) == 1


def test_opening_a_ca_for_a_change_waits_for_other_writers(ca: Authority, directory: Path) -> None:
    done: list[str] = []

    def renew() -> None:
        with Authority.changing(directory) as ours:
            ours.add_ca(days=100, now=now(), force=False)
            done.append("renewed")

    other = Thread(target=renew)
    with Authority.changing(directory) as authority:
        other.start()
        other.join(0.5)  # long enough for the unwanted event to occur
        assert done == []
        issue(authority)
    other.join()
    assert done == ["renewed"]
    entry = Authority.open(directory).find("node-1")
    assert entry is not None
    assert not entry.current


def test_a_differing_certificate_is_replaced_only_with_force(ca: Authority, directory: Path) -> None:
    issue(ca)
    before = contents(directory)
    for kind, hosts in ((NODE, ("other",)), (CLIENT, ())):
        with pytest.raises(
            OperatorError, match=r"node-1\.crt already exists: node certificate for node-1, h, valid until .*--force"
        ):
            ca.issue("node-1", kind=kind, hosts=hosts, days=30, now=now(), force=False)
    assert contents(directory) == before
    entry, made = ca.issue("node-1", kind=NODE, hosts=("other",), days=30, now=now(), force=True)
    assert made
    assert entry.names == ["node-1", "other"]
    assert (directory / "node-1.key").read_bytes() != before["node-1.key"]


def test_an_interrupted_issue_resumes_with_its_key(ca: Authority, directory: Path) -> None:
    issue(ca)
    key = (directory / "node-1.key").read_bytes()
    (directory / "node-1.crt").unlink()
    entry = issue(ca)
    assert (directory / "node-1.key").read_bytes() == key
    assert entry.certificate == certificates.parse_certificates((directory / "node-1.crt").read_bytes())[0]


def test_a_node_signing_key_is_never_reused_or_overwritten(ca: Authority, directory: Path) -> None:
    generate("node-1", directory / "node-1.key")
    before = contents(directory)
    with pytest.raises(OperatorError, match=r"node-1\.key exists but is not a key generated by this CA"):
        issue(ca)
    assert contents(directory) == before


def test_a_renewal_has_the_same_names_with_a_new_key_or_the_old_one(ca: Authority, directory: Path) -> None:
    entry = issue(ca, hosts=("192.0.2.1", "x.example"))
    key = (directory / "node-1.key").read_bytes()
    kept = ca.renew(entry, days=60, now=now(), keep_key=True)
    assert (directory / "node-1.key").read_bytes() == key
    renewed = ca.renew(entry, days=60, now=now())
    assert (directory / "node-1.key").read_bytes() != key
    for each in (kept, renewed):
        assert (each.names, each.kind) == (entry.names, NODE)
        assert each.expires_s > entry.expires_s
        assert each.certificate.serial_number != entry.certificate.serial_number


def test_the_old_ca_is_kept_until_no_local_certificate_depends_on_it(ca: Authority, directory: Path) -> None:
    entry = issue(ca)
    ca.add_ca(days=100, now=now(), force=False)
    ca = Authority.open(directory)
    new, old = ca.bundle
    assert new.subject != old.subject
    found = ca.find("node-1")
    assert found
    assert not found.current
    assert certificates.path_of([found.certificate], ca.bundle)
    with pytest.raises(OperatorError, match="already contains 2 CAs"):
        ca.add_ca(days=100, now=now(), force=False)
    with pytest.raises(OperatorError, match="it issued the current certificates for node-1"):
        ca.drop_old_cas(force=False)

    renewed = ca.renew(entry, days=30, now=now())
    assert certificates.path_of([renewed.certificate], [new])
    assert ca.drop_old_cas(force=False) == 1
    assert Authority.open(directory).bundle == (new,)
    assert Authority.open(directory).drop_old_cas(force=False) == 0


def test_an_interrupted_ca_renewal_is_completed(ca: Authority, directory: Path) -> None:
    bundle = (directory / "ca.crt").read_bytes()
    ca.add_ca(days=100, now=now(), force=False)
    both = (directory / "ca.crt").read_bytes()
    (directory / "ca.crt").write_bytes(bundle)  # as it was: ca.key alone was written
    assert len(Authority.open(directory).bundle) == 2
    assert (directory / "ca.crt").read_bytes() == both


def test_corrupt_or_missing_ca_is_reported_and_never_recreated(directory: Path, ca: Authority) -> None:
    key = (directory / "ca.key").read_bytes()
    (directory / "ca.key").write_bytes(key[:100])
    with pytest.raises(OperatorError, match="is corrupt"):
        Authority.open(directory)
    (directory / "ca.key").unlink()
    with pytest.raises(OperatorError, match="contains no CA; pass the directory of your cluster's CA with --dir"):
        Authority.open(directory)
    with pytest.raises(OperatorError, match=r"exists, but ca\.key is missing"):
        Authority.create(directory, name="x", days=1, now=now())


def test_an_expired_ca_issues_nothing(directory: Path) -> None:
    ca, _ = Authority.create(directory, name="test CA", days=1, now=now() - timedelta(days=5))
    with pytest.raises(OperatorError, match=r"the CA expired on .*pki renew ca"):
        issue(ca)


def test_usages_have_readable_names(ca: Authority) -> None:
    said = [pki.usages(each.certificate) for each in (issue(ca), issue(ca, "c", kind=CLIENT), *ca.entries()[:1])]
    assert said == [["server", "client"], ["client"], ["issue"]]


def test_a_directory_without_a_ca_gets_no_lock_file(tmp_path: Path) -> None:
    with pytest.raises(OperatorError, match="contains no CA"), Authority.changing(tmp_path):
        pass
    assert not list(tmp_path.iterdir())


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")
def test_a_lock_created_by_root_gets_the_directory_owner(tmp_path: Path) -> None:
    os.chown(tmp_path, 65534, 65534)
    os.close(take_lock(tmp_path / ".lock", protects=tmp_path))
    found = (tmp_path / ".lock").stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o777) == (65534, 65534, 0o600)
    os.close(take_lock(tmp_path / ".lock", protects=tmp_path))


def test_a_certificate_without_names_is_not_renewed(ca: Authority, directory: Path) -> None:
    (directory / "foreign.crt").write_bytes((directory / "ca.crt").read_bytes())
    entry = ca.find("foreign")
    assert entry is not None
    with pytest.raises(OperatorError, match="has no subject alternative names"):
        ca.renew(entry, days=30, now=now())
