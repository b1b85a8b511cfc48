"""Tests for signing key files and vkey lines: the published example, file permissions and error messages."""

from __future__ import annotations

import base64
import os
import pickle
import stat
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from hypothesis import given
from hypothesis import strategies as st

from replicad.errors import KeyFileError
from replicad.log.public_key import make_verifier, parse_vkey
from replicad.security.signing_key import Signer, check_matches, generate, load_signer
from tests.support.directories import share_with_group

# The example from the documentation of golang.org/x/mod/sumdb/note, which implements C2SP's signed-note.
NOTE_VKEY = "PeterNeumann+c74f20a3+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW"
NOTE_SEED = base64.b64decode("AYEKFALVFGyNhPJEMzD1QIDr+Y7hfZx09iUvxdXHKDFz")[1:]
NOTE_TEXT = b"If you think cryptography is the answer to your problem,\nthen you don't know what your problem is.\n"
NOTE_SIGNATURE = base64.b64decode(
    "x08go/ZJkuBS9UG/SffcvIAQxVBtiFupLLr8pAcElZInNIuGUgYN1FFYC2pZSNXgKvqfqdngotpRZb6KE6RyyBwJnAM="
)


def refusal(action: Callable[[], object]) -> str:
    with pytest.raises(KeyFileError) as caught:
        action()
    return str(caught.value)


# --- vkey lines -------------------------------------------------------------------------------------------------


def test_the_published_line_is_read_and_verifies_its_published_signature() -> None:
    verifier = parse_vkey(NOTE_VKEY)
    assert (verifier.name, verifier.line) == ("PeterNeumann", NOTE_VKEY)
    assert verifier.key_id == bytes.fromhex("c74f20a3") == NOTE_SIGNATURE[:4]
    assert verifier.verify(NOTE_SIGNATURE[4:], NOTE_TEXT)


def test_the_published_private_key_gives_the_published_line_and_signature() -> None:
    signer = Signer("PeterNeumann", ed25519.Ed25519PrivateKey.from_private_bytes(NOTE_SEED))
    assert signer.verifier == parse_vkey(NOTE_VKEY)
    assert signer.sign(NOTE_TEXT) == NOTE_SIGNATURE[4:]


@given(st.integers(0, 63), st.integers(1, 255), st.integers(0, len(NOTE_TEXT) - 1))
def test_any_changed_byte_of_signature_or_statement_fails_verification(
    in_signature: int, change: int, in_text: int
) -> None:
    verifier = parse_vkey(NOTE_VKEY)
    signature, text = bytearray(NOTE_SIGNATURE[4:]), bytearray(NOTE_TEXT)
    signature[in_signature] ^= change
    text[in_text] ^= change
    assert not verifier.verify(bytes(signature), NOTE_TEXT)
    assert not verifier.verify(NOTE_SIGNATURE[4:], bytes(text))


@pytest.mark.parametrize("length", [0, 1, 63, 65, 1000])
def test_a_signature_of_another_length_does_not_verify_and_does_not_raise(length: int) -> None:
    assert not parse_vkey(NOTE_VKEY).verify(bytes(length), NOTE_TEXT)


@given(st.integers(0, len(NOTE_VKEY) - 1), st.characters(codec="utf-8"))
def test_any_changed_character_of_a_line_is_rejected(at: int, character: str) -> None:
    changed = NOTE_VKEY[:at] + character + NOTE_VKEY[at + 1 :]
    try:
        line = parse_vkey(changed).line
    except KeyFileError:
        return
    assert line == NOTE_VKEY == changed.strip()


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("", "NAME+HHHHHHHH+BASE64"),
        ("node-1", "NAME+HHHHHHHH+BASE64"),
        ("+c74f20a3+ARpc", "NAME+HHHHHHHH+BASE64"),
        (NOTE_VKEY + "A" * 600, "NAME+HHHHHHHH+BASE64"),
        ("a+c74f20a3+not base64!", "is not base64"),
        ("a+c74f20a3+\u00e9\u00e9\u00e9\u00e9", "is not base64"),
        ("a+c74f20a3+" + base64.b64encode(b"\x04" + bytes(32)).decode(), "unsupported key type: expected 0x01"),
        (
            "a+c74f20a3+" + base64.b64encode(b"\x01" + bytes(31)).decode(),
            "not an Ed25519 public key: expected 32 bytes, got 31",
        ),
        (NOTE_VKEY.replace("c74f20a3", "C74F20A3"), "a character is missing or wrong"),
        (NOTE_VKEY.replace("PeterNeumann", "EnochRoot"), "does not match the name and key"),
        ("a b" + NOTE_VKEY, "must not be empty or contain spaces"),
        ("PRIVATE+KEY+PeterNeumann+c74f20a3+AYEK", "this is a private key"),
    ],
)
def test_invalid_key_line_is_rejected_and_not_echoed(line: str, words: str) -> None:
    text = refusal(lambda: parse_vkey(line))
    assert words in text
    assert "AYEK" not in text


@pytest.mark.parametrize("name", ["", "a+b", "a b", "a\nb", "a\u00a0b"])
def test_name_that_would_break_the_line_is_rejected(name: str) -> None:
    assert "must not be empty or contain spaces or '+'" in refusal(lambda: make_verifier(name, bytes(32)))


# --- making a key -----------------------------------------------------------------------------------------------


def test_a_generated_key_signs_what_its_line_verifies(tmp_path: Path) -> None:
    path = tmp_path / "node.key"
    line = generate("node-1", path)
    signer = load_signer(path, "node-1", env={})
    assert (signer.name, signer.verifier.line) == ("node-1", line)
    assert parse_vkey(line).verify(signer.sign(b"statement"), b"statement")
    check_matches(signer, [f"{line}\n"])


def test_a_generated_file_is_private_standard_pem_under_any_umask(tmp_path: Path) -> None:
    path = tmp_path / "node.key"
    before = os.umask(0)
    try:
        generate("node-1", path)
    finally:
        os.umask(before)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert isinstance(load_pem_private_key(path.read_bytes(), None), ed25519.Ed25519PrivateKey)
    assert os.listdir(tmp_path) == ["node.key"], "nothing is left behind"  # noqa: PTH208


def test_two_generated_keys_differ(tmp_path: Path) -> None:
    assert generate("node-1", tmp_path / "a") != generate("node-1", tmp_path / "b")


@pytest.mark.parametrize("what", ["file", "dangling link", "directory"])
def test_existing_files_are_never_overwritten(what: str, tmp_path: Path) -> None:
    path = tmp_path / "node.key"
    if what == "file":
        path.write_text("precious")
    elif what == "dangling link":
        path.symlink_to(tmp_path / "elsewhere")
    else:
        path.mkdir()
    assert "already exists and was not overwritten; use another path" in refusal(lambda: generate("node-1", path))
    assert os.listdir(tmp_path) == ["node.key"]  # noqa: PTH208
    assert what != "file" or path.read_text() == "precious"


def test_a_missing_directory_is_reported_with_the_command_to_create_it(tmp_path: Path) -> None:
    text = refusal(lambda: generate("node-1", tmp_path / "no" / "node.key"))
    assert text.endswith(f"parent directory does not exist; create it with `mkdir -p {tmp_path}/no`")


def test_an_unwritable_path_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert "cannot be written (Not a directory)" in refusal(lambda: generate("node-1", tmp_path / "file" / "node.key"))


@pytest.mark.parametrize("name", ["", "Node", "a+b", "../x", "a" * 65])
def test_a_key_is_generated_only_for_a_valid_node_name(name: str, tmp_path: Path) -> None:
    assert "is not a valid node name; use 1 to 64" in refusal(lambda: generate(name, tmp_path / "node.key"))
    assert not list(tmp_path.iterdir())


# --- loading a key ----------------------------------------------------------------------------------------------


def make_file(path: Path, content: bytes, mode: int = 0o600) -> Path:
    path.write_bytes(content)
    path.chmod(mode)
    return path


def pem_of(key: ed25519.Ed25519PrivateKey | ec.EllipticCurvePrivateKey, passphrase: bytes = b"") -> bytes:
    encryption = BestAvailableEncryption(passphrase) if passphrase else NoEncryption()
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption)


def test_a_missing_key_is_reported_with_the_command_to_create_it(tmp_path: Path) -> None:
    text = refusal(lambda: load_signer(tmp_path / "node.key", "node-1", env={}))
    assert "no such key file; create one with `replicad-cli keys generate node-1" in text


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o660, 0o644, 0o620, 0o601, 0o440])
def test_key_accessible_to_others_is_rejected(mode: int, tmp_path: Path) -> None:
    path = tmp_path / "node.key"
    generate("node-1", path)
    share_with_group(path, mode)
    text = refusal(lambda: load_signer(path, "node-1", env={}))
    assert f"(mode {mode:04o}); run `chmod 600 {path}`, and create a new key if this one may have been exposed" in text


@pytest.mark.parametrize("mode", [0o600, 0o400, 0o700])
def test_an_owner_only_key_is_accepted(mode: int, tmp_path: Path) -> None:
    path = tmp_path / "node.key"
    line = generate("node-1", path)
    path.chmod(mode)
    assert load_signer(path, "node-1", env={}).verifier.line == line


def test_a_systemd_credential_may_be_group_readable_but_no_more(tmp_path: Path) -> None:
    path = tmp_path / "node.key"
    line = generate("node-1", path)
    env = {"CREDENTIALS_DIRECTORY": str(tmp_path)}
    share_with_group(path, 0o440)
    assert load_signer(path, "node-1", env=env).verifier.line == line
    for mode in (0o444, 0o460):
        path.chmod(mode)
        assert "is accessible by group or others" in refusal(lambda: load_signer(path, "node-1", env=env))


def test_a_file_beside_the_credentials_directory_is_not_a_credential(tmp_path: Path) -> None:
    (tmp_path / "credentials").mkdir()
    path = tmp_path / "node.key"
    generate("node-1", path)
    share_with_group(path, 0o440)
    (tmp_path / "credentials" / "link").symlink_to(path)
    env = {"CREDENTIALS_DIRECTORY": str(tmp_path / "credentials")}
    for way in (path, tmp_path / "credentials" / ".." / "node.key", tmp_path / "credentials" / "link"):
        assert "is accessible by group or others" in refusal(lambda way=way: load_signer(way, "node-1", env=env))  # type: ignore[misc]


def test_anything_but_an_unencrypted_ed25519_key_is_rejected_with_a_remedy(tmp_path: Path) -> None:
    good = pem_of(ed25519.Ed25519PrivateKey.from_private_bytes(NOTE_SEED))
    for content, words in {
        b"": "is corrupt or not a PEM private key",
        b"hello": "is corrupt or not a PEM private key",
        NOTE_VKEY.encode(): "is corrupt or not a PEM private key",
        good[: len(good) // 2]: "is corrupt or not a PEM private key (PKCS8)",
        os.urandom(100_000): "bytes; check the path, or",
        pem_of(ec.generate_private_key(ec.SECP256R1())): "is not an Ed25519 key",
        pem_of(ed25519.Ed25519PrivateKey.generate(), b"passphrase"): "is encrypted",
    }.items():
        path = make_file(tmp_path / "node.key", content)
        text = refusal(lambda path=path: load_signer(path, "node-1", env={}))  # type: ignore[misc]
        assert words in text
        assert "replicad-cli keys generate node-1" in text


def test_directory_or_a_fifo_is_rejected_immediately(tmp_path: Path) -> None:
    (tmp_path / "directory").mkdir(mode=0o700)
    os.mkfifo(tmp_path / "fifo", 0o600)
    for name in ("directory", "fifo"):
        assert "not a regular file" in refusal(lambda name=name: load_signer(tmp_path / name, "node-1", env={}))  # type: ignore[misc]


def test_a_path_through_a_file_is_unreadable(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    text = refusal(lambda: load_signer(tmp_path / "file" / "node.key", "node-1", env={}))
    assert "cannot be read (Not a directory); check the path" in text


def test_a_key_that_differs_from_the_config_is_reported_with_both_lines(tmp_path: Path) -> None:
    line = generate("node-1", tmp_path / "a")
    other = generate("node-1", tmp_path / "b")
    signer = load_signer(tmp_path / "a", "node-1", env={})
    text = refusal(lambda: check_matches(signer, [other]))
    assert line in text
    assert other in text
    assert "to every node's config, or restore the correct key file" in text


def test_a_signer_does_not_leak_its_key(tmp_path: Path) -> None:
    generate("node-1", tmp_path / "node.key")
    signer = load_signer(tmp_path / "node.key", "node-1", env={})
    assert repr(signer) == f"Signer({signer.verifier.line})"
    with pytest.raises(TypeError, match="cannot be pickled"):
        pickle.dumps(signer)
