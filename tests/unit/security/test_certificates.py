"""Tests for certificate loading: consistent files are accepted, and each mismatch is reported with a remedy."""

from __future__ import annotations

import ssl
import time
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from inspect import signature
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from replicad.errors import ConfigError
from replicad.security import certificates
from replicad.security.certificates import Files
from tests.support.certificates import TlsIdentity, identity_of, issue_client, issue_node, new_ca, now
from tests.support.commandline import CommandLine
from tests.support.directories import share_with_group

NOW = datetime.now(UTC)


@pytest.fixture
def shown(tmp_path: Path) -> TlsIdentity:
    return issue_node(new_ca(tmp_path / "pki"), "node-1")


def files(shown: TlsIdentity) -> Files:
    return Files(str(shown.certificate), str(shown.key), str(shown.ca))


def faults(shown: TlsIdentity, name: str = "node-1", **more: object) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        certificates.load(files(shown), name=name, now_s=time.time(), **more)  # type: ignore[arg-type]
    assert all("PRIVATE" not in fault for fault in caught.value.faults)
    return caught.value.faults


def paths(shown: TlsIdentity) -> tuple[Path, Path, Path]:
    assert shown.certificate
    assert shown.key
    return shown.certificate, shown.key, shown.ca


def test_an_empty_key_file_is_an_error_for_nodes_and_clients(shown: TlsIdentity) -> None:
    """A renewal may have emptied the file before it writes the new key. gRPC ends the process for an empty key."""
    assert shown.key is not None
    shown.key.write_bytes(b"")
    assert any(f"{shown.key}: file is corrupt or not a PEM private key" in fault for fault in faults(shown))
    with pytest.raises(ConfigError, match="is corrupt or not a PEM private key"):
        certificates.load_client(str(shown.ca), str(shown.certificate), str(shown.key), now_s=time.time())


def test_matching_files_are_loaded_with_their_expiry(shown: TlsIdentity) -> None:
    identity = certificates.load(files(shown), name="node-1", now_s=time.time())
    assert abs(identity.expires_s - (time.time() + 30 * 86_400)) < 5
    assert "PRIVATE" not in repr(identity)


def test_the_expiry_is_the_earliest_in_the_chain(tmp_path: Path) -> None:
    ca = new_ca(tmp_path / "pki", days=10)
    shown = issue_node(ca, "node-1", days=300)
    identity = certificates.load(files(shown), name="node-1", now_s=time.time())
    assert identity.expires_s <= time.time() + 10 * 86_400


def test_all_errors_are_reported_together_with_their_config_keys(shown: TlsIdentity, tmp_path: Path) -> None:
    certificate, key, ca = paths(shown)
    certificate.write_text("nothing of the kind")
    key.unlink()
    ca.write_bytes(ca.read_bytes()[:200])
    told = faults(shown)
    assert [fault.split(": ")[0] for fault in told] == ["tls.certificate", "tls.key", "tls.ca"]
    assert "contains no PEM certificate" in told[0]
    assert "no such key file; create a certificate with `replicad-cli pki issue node node-1" in told[1]
    assert "corrupt or incomplete" in told[2]


@pytest.mark.parametrize(
    ("which", "there", "instead"),
    [
        pytest.param(0, "2a8648ce3d030107", "2a8648ce3d030106", id="the node's is of an unknown curve"),
        pytest.param(2, "2a8648ce3d030107", "2a8648ce3d030106", id="the CA's is of an unknown curve"),
        pytest.param(0, "2a8648ce3d040302", "2a8648ce3d04037f", id="the node's is signed in an unknown way"),
        pytest.param(0, "a003020102", "a003020122", id="the node's is of an unknown version"),
        pytest.param(0, "06035504030c", "0603550403ff", id="the node's has names of an unknown type"),
        pytest.param(2, "06035504030c", "0603550403ff", id="the CA's has names of an unknown type"),
        pytest.param(0, "0603551d0e", "0603551d0f", id="the node's has an extension twice"),
        pytest.param(2, "0603551d0e", "0603551d0f", id="the CA's has an extension twice"),
        pytest.param(0, "0603551d13", "0603551d11", id="the node's has an extension of other content"),
        pytest.param(2, "0603551d13", "0603551d11", id="the CA's has an extension of other content"),
    ],
)
def test_an_unparsable_certificate_is_a_normal_error(shown: TlsIdentity, which: int, there: str, instead: str) -> None:
    """Otherwise such a file would crash every node that reads it."""
    path = paths(shown)[which]
    der = x509.load_pem_x509_certificate(path.read_bytes()).public_bytes(Encoding.DER)
    assert bytes.fromhex(there) in der
    path.write_text(ssl.DER_cert_to_PEM_cert(der.replace(bytes.fromhex(there), bytes.fromhex(instead))))
    assert faults(shown)


@pytest.mark.parametrize("which", [0, 1, 2])
def test_a_directory_in_place_of_a_file_is_reported(shown: TlsIdentity, which: int) -> None:
    path = paths(shown)[which]
    path.unlink()
    path.mkdir(mode=0o700)
    assert "not a regular file" in faults(shown)[0]


def test_a_dead_end_intermediate_does_not_hide_a_valid_chain(tmp_path: Path) -> None:
    """Two CAs have certified one intermediate, and the bundle has only the second."""
    key, intermediate = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    roots = [(ca_name(name), ec.generate_private_key(ec.SECP256R1())) for name in ("gone", "here")]
    here = certificate(*roots[1], roots[1][0], roots[1][1].public_key(), ca=True)
    middles = [certificate(name, by, ca_name("middle"), intermediate.public_key(), ca=True) for name, by in roots]
    leaf = certificate(ca_name("middle"), intermediate, ca_name("leaf"), key.public_key(), ca=False)
    assert certificates.path_of([leaf, *middles], [here]) == [leaf, middles[1], here]


@pytest.mark.skipif(
    "rsa_padding" not in signature(x509.CertificateBuilder.sign).parameters,
    reason="this release of cryptography makes no such signature, nor reads one",
)
def test_a_ca_that_signs_with_rsassa_pss_is_accepted() -> None:
    """TLS accepts such a CA, so it must not prevent a node from starting."""
    ca, key = rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP256R1())
    builder = x509.CertificateBuilder().issuer_name(ca_name("ca")).not_valid_before(NOW)
    builder = builder.not_valid_after(NOW + timedelta(days=1)).serial_number(x509.random_serial_number())
    made = []
    for name, public_key, is_ca in (("leaf", key.public_key(), False), ("ca", ca.public_key(), True)):
        one = builder.subject_name(ca_name(name)).public_key(public_key)
        one = one.add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        made.append(one.sign(ca, hashes.SHA256(), rsa_padding=padding.PSS(padding.MGF1(hashes.SHA256()), 32)))
    assert certificates.path_of(made[:1], made[1:]) == made


def ca_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def certificate(
    issuer: x509.Name, by: ec.EllipticCurvePrivateKey, subject: x509.Name, key: ec.EllipticCurvePublicKey, *, ca: bool
) -> x509.Certificate:
    builder = x509.CertificateBuilder().issuer_name(issuer).subject_name(subject).public_key(key)
    builder = builder.serial_number(x509.random_serial_number())
    builder = builder.not_valid_before(NOW).not_valid_after(NOW + timedelta(days=1))
    return builder.add_extension(x509.BasicConstraints(ca=ca, path_length=None), critical=True).sign(
        by, hashes.SHA256()
    )


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o666])
def test_key_readable_by_others_is_rejected_unless_it_is_a_credential(shown: TlsIdentity, mode: int) -> None:
    key = paths(shown)[1]
    share_with_group(key, mode)
    (fault,) = faults(shown)
    assert f"mode {mode:04o}); run `chmod 600 {key}" in fault
    if mode == 0o640:
        env = {"CREDENTIALS_DIRECTORY": str(key.parent)}
        certificates.load(files(shown), name="node-1", now_s=time.time(), env=env)


def test_mismatched_encrypted_and_invalid_keys_have_distinct_errors(shown: TlsIdentity) -> None:
    key = paths(shown)[1]
    private = ec.generate_private_key(ec.SECP256R1())
    key.write_bytes(private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    assert "does not match the certificate" in faults(shown)[0]
    key.write_bytes(private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"x")))
    assert "is encrypted" in faults(shown)[0]
    key.write_text("no key")
    assert "is corrupt or not a PEM private key" in faults(shown)[0]


def test_a_certificate_identifies_a_node_only_by_dns_name(shown: TlsIdentity) -> None:
    (fault,) = faults(shown, "node-2")
    assert "is not valid for node-2 (DNS names: localhost, node-1)" in fault
    (fault,) = faults(shown, "127.0.0.1")  # that is an IP address among the names
    assert "is not valid for 127.0.0.1" in fault


def test_a_certificate_without_alternative_names_identifies_no_node(shown: TlsIdentity) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    bare = certificate(ca_name("node-1"), key, ca_name("node-1"), key.public_key(), ca=False)
    paths(shown)[0].write_bytes(bare.public_bytes(Encoding.PEM))
    assert any("is not valid for node-1 (DNS names: none)" in fault for fault in faults(shown))
    assert certificates.names_in(bare.public_bytes(Encoding.PEM)) == frozenset()
    assert certificates.alternative_names(bare) == []


def test_certificate_is_rejected_outside_its_validity_period(tmp_path: Path) -> None:
    ca = new_ca(tmp_path / "pki", at=now() - timedelta(days=50))
    (fault,) = faults(issue_node(ca, "node-1", days=1, at=now() - timedelta(days=2)))
    assert "'CN=node-1' expired on " in fault
    (fault,) = faults(issue_node(ca, "node-1", days=1, at=now() + timedelta(days=2)))
    assert "is not valid before" in fault


def test_an_expired_ca_is_reported(tmp_path: Path) -> None:
    ca = new_ca(tmp_path / "pki", days=5, at=now() - timedelta(days=10))
    told = faults(issue_node(ca, "node-1", days=300, at=now() - timedelta(days=9)))
    assert any("'CN=test CA" in fault and "expired on" in fault for fault in told)


def test_a_bundle_of_two_cas_accepts_both_issuers_and_a_single_ca_does_not(tmp_path: Path) -> None:
    first, second = new_ca(tmp_path / "a"), new_ca(tmp_path / "b")
    mine, other = issue_node(first, "node-1"), issue_node(second, "node-2")
    pem = paths(other)[0].read_bytes()
    alone = certificates.load(files(mine), name="node-1", now_s=time.time())
    assert alone.valid_until_s(pem, now_s=time.time()) == 0
    mine.ca.write_bytes(mine.ca.read_bytes() + other.ca.read_bytes())
    both = certificates.load(files(mine), name="node-1", now_s=time.time())
    assert len(both.cas) == 2
    until_s = both.valid_until_s(pem, now_s=time.time())
    assert abs(until_s - (time.time() + 30 * 86_400)) < 5
    assert both.valid_until_s(pem, now_s=until_s + 1) == 0
    assert both.valid_until_s(pem[:100], now_s=time.time()) == 0


def test_another_ca_of_the_same_name_is_not_the_issuer(tmp_path: Path) -> None:
    """Anyone could create a CA with the same name."""
    shown = issue_node(new_ca(tmp_path / "a"), "node-1")
    leaf = certificates.parse_certificates(paths(shown)[0].read_bytes())[0]
    key = ec.generate_private_key(ec.SECP256R1())
    shown.ca.write_bytes(ca_certificate(leaf.issuer, leaf.issuer, key.public_key(), key).public_bytes(Encoding.PEM))
    (fault,) = faults(shown)
    assert "is not signed by any CA in the bundle" in fault


def test_a_leaf_is_not_accepted_as_a_ca(tmp_path: Path) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "leaf")])
    leaf = ca_certificate(name, name, key.public_key(), key, ca=False)
    child = ca_certificate(x509.Name([]), name, key.public_key(), key, ca=False)
    assert certificates.path_of([child], [leaf]) == []


@pytest.mark.parametrize("kind", ["rsa", "ec", "ed25519"])
def test_a_chain_through_an_intermediate_works_with_all_common_key_types(kind: str) -> None:
    def new_key() -> rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey:
        if kind == "rsa":
            return rsa.generate_private_key(65537, 2048)
        return ec.generate_private_key(ec.SECP384R1()) if kind == "ec" else ed25519.Ed25519PrivateKey.generate()

    keys = [new_key() for _ in range(3)]
    names = [x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, n)]) for n in ("root", "between", "leaf")]
    root = ca_certificate(names[0], names[0], keys[0].public_key(), keys[0])
    between = ca_certificate(names[1], names[0], keys[1].public_key(), keys[0])
    leaf = ca_certificate(names[2], names[1], keys[2].public_key(), keys[1], ca=False)
    assert certificates.path_of([leaf, between], [root]) == [leaf, between, root]
    assert certificates.path_of([leaf], [root]) == []


def test_key_types_that_fail_grpc_handshakes_are_rejected(tmp_path: Path) -> None:
    cases: list[tuple[rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey, bool]] = [
        (rsa.generate_private_key(65537, 2048), True),
        (ec.generate_private_key(ec.SECP256R1()), True),
        (ec.generate_private_key(ec.SECP384R1()), True),
        (ec.generate_private_key(ec.SECP521R1()), False),
        (ed25519.Ed25519PrivateKey.generate(), False),
    ]
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "client")])
    file = tmp_path / "client.pem"
    file.touch(0o600)
    for key, is_usable in cases:
        pem = ca_certificate(name, name, key.public_key(), key).public_bytes(Encoding.PEM)
        file.write_bytes(pem + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        with nullcontext() if is_usable else pytest.raises(ConfigError, match="not supported by gRPC"):
            certificates.load_client(str(file), str(file), str(file), now_s=NOW.timestamp())


def test_names_are_selected_by_type_and_optionally_only_for_servers(tmp_path: Path) -> None:
    ca = new_ca(tmp_path / "pki")
    node, client = (paths(each)[0].read_bytes() for each in (issue_node(ca, "node-1"), issue_client(ca, "billing")))
    assert certificates.names_in(node) == {"node-1", "localhost"}
    assert certificates.names_in(node, of_server=True) == {"node-1", "localhost"}
    assert certificates.names_in(client) == {"billing"}
    assert certificates.names_in(client, of_server=True) == frozenset()
    assert certificates.names_in(b"junk") == certificates.names_in(node[:80]) == frozenset()


def test_client_files_are_checked_too(tmp_path: Path) -> None:
    ca = new_ca(tmp_path / "pki")
    certificate, key, bundle = paths(issue_client(ca, "billing"))
    loaded = certificates.load_client(str(bundle), str(certificate), str(key), now_s=time.time())
    assert loaded == (bundle.read_bytes(), certificate.read_bytes(), key.read_bytes())
    assert certificates.load_client(str(bundle), "", "", now_s=time.time()) == (bundle.read_bytes(), b"", b"")
    with pytest.raises(ConfigError, match=r"expired on"):
        certificates.load_client(str(bundle), str(certificate), str(key), now_s=time.time() + 31 * 86_400)
    other = paths(issue_client(ca, "other"))[1]
    with pytest.raises(ConfigError, match=r"^key: .* does not match the certificate"):
        certificates.load_client(str(bundle), str(certificate), str(other), now_s=time.time())
    with pytest.raises(ConfigError, match=r"^ca: .*no such file"):
        certificates.load_client(str(tmp_path / "none"), "", "", now_s=time.time())


def ca_certificate(
    subject: x509.Name, issuer: x509.Name, public_key: object, signing_key: object, *, ca: bool = True
) -> x509.Certificate:
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public_key)  # type: ignore[arg-type]
        .serial_number(x509.random_serial_number())
        .not_valid_before(NOW - timedelta(days=1))
        .not_valid_after(NOW + timedelta(days=9))
        .add_extension(x509.BasicConstraints(ca=ca, path_length=None), critical=True)
    )
    digest = None if isinstance(signing_key, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    return builder.sign(signing_key, digest)  # type: ignore[arg-type]


def test_a_flawed_public_ca_causes_no_warning_output(tmp_path: Path) -> None:
    """cryptography warns about serial numbers that are not positive. Uses a subprocess, as pytest captures warnings."""
    der = bytearray(new_ca(tmp_path / "pki").bundle[0].public_bytes(Encoding.DER))
    version_and_integer = b"\xa0\x03\x02\x01\x02\x02"
    der[der.index(version_and_integer) + len(version_and_integer) + 1] = 0x80  # behind the length: now it is negative
    bundle = tmp_path / "ca.crt"
    bundle.write_text(ssl.DER_cert_to_PEM_cert(bytes(der)))
    cli = CommandLine({"REPLICAD_CA": str(bundle)})
    assert cli.fails(7, "post", "x", "--timeout", "100ms", "--address", "127.0.0.1:1")["name"] == "UNAVAILABLE"


def test_files_of_finds_the_issued_files(shown: TlsIdentity) -> None:
    assert shown == identity_of(new_ca(shown.ca.parent), "node-1")
