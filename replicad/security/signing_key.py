"""A node's signing key or an erasure key, and its private key file.

The file contains an Ed25519 key in standard PEM (PKCS8) format and must be readable only by its owner. Because PKCS8
does not store the node name, the public key precedes the PEM block as explanatory text (RFC 7468, section 2), in the
NAME+ID+KEY form that the config uses. Errors and logs never contain key material.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from cryptography.exceptions import InternalError, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)

from replicad.config.values import is_name
from replicad.errors import KeyFileError
from replicad.log.order_book import KEY_NAME
from replicad.log.public_key import make_verifier, parse_vkey
from replicad.security.key_files import FILE_BYTES, read_private, write_private


class Signer:
    """A node's private key and name. It cannot be pickled, and its repr does not contain the private key."""

    __slots__ = ("_private", "name", "verifier")

    def __init__(self, name: str, private: Ed25519PrivateKey) -> None:
        self.name = name
        self.verifier = make_verifier(name, private.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw))
        self._private = private

    def __repr__(self) -> str:
        return f"Signer({self.verifier.line})"

    def __reduce__(self) -> NoReturn:
        raise TypeError("a signer cannot be pickled")

    @property
    def key_id(self) -> str:
        """The key ID in hex."""
        return self.verifier.key_id.hex()

    def sign(self, statement: bytes) -> bytes:
        """Return the 64-byte Ed25519 signature (RFC 8032) of ``statement``."""
        return self._private.sign(statement)


def generate(name: str, path: str | Path, *, owner: tuple[int, int] | None = None, mode: int = 0o600) -> str:
    """Generate a key, write it atomically to a new file and return the public key as NAME+ID+KEY.

    Args:
        name: The node name.
        path: The file to create. An existing file is never overwritten, because its key would be lost.
        owner: The file's UID and GID. Defaults to the process's own.
        mode: The file's permissions.

    Raises:
        KeyFileError: The name is invalid, or the file already exists or cannot be written.
    """
    path = Path(path)
    if not is_name(name):
        raise KeyFileError(
            f"{name!r} is not a valid node name; use 1 to 64 characters from a-z 0-9 . _ -, starting with a letter or"
            " digit"
        )
    private = Ed25519PrivateKey.generate()
    pem = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    line = Signer(name, private).verifier.line
    write_private(path, f"{line}\n".encode() + pem, if_exists="move the file away", owner=owner, mode=mode)
    return line


def load_signer(path: str | Path, name: str | None, *, env: Mapping[str, str] = os.environ) -> Signer:
    """Load the signing key of node ``name``. If ``name`` is None, it is read from the file.

    Raises KeyFileError if the file is invalid or accessible by group or others.
    """
    path = Path(path)
    create_command = f"replicad-cli keys generate {name or 'NODE'}"
    pem = read_private(path, env=env, if_missing=f"create one with `{create_command}`, or correct `key` in the config")
    private = _parse_private(path, pem, create_command)
    return Signer(_name_in(path, pem) if name is None else name, private)


def load_erasure_signer(path: Path) -> Signer:
    """Load an erasure key from a file, or from a pipe so that it can be stored encrypted. Raises KeyFileError."""
    create_command = "replicad-cli keys generate-erasure"
    if path.is_fifo():
        with path.open("rb") as pipe:
            pem = pipe.read(FILE_BYTES)
    else:
        pem = read_private(path, if_missing=f"check the path, or create a key with `{create_command}`")
    if pem.startswith(b"$ANSIBLE_VAULT"):
        raise KeyFileError(f"{path}: key is encrypted; specify it as <(ansible-vault view {path})")
    if b"ENCRYPTED PRIVATE KEY" in pem:
        raise KeyFileError(f"{path}: key is encrypted; specify it as <(openssl pkey -in {path})")
    if b"PRIVATE KEY" not in pem:
        raise KeyFileError(f"{path}: no private key found; specify the file that `{create_command}` wrote")
    name = KEY_NAME
    with suppress(KeyFileError):  # a key from another tool has no name
        name = _name_in(path, pem)
    if name != KEY_NAME:
        raise KeyFileError(f"{path} is the key of node {name}; specify the file that `{create_command}` wrote")
    return Signer(KEY_NAME, _parse_private(path, pem, create_command))


def _name_in(path: Path, pem: bytes) -> str:
    """Return the node name from the public key that precedes the PEM block. Raises KeyFileError if it is missing."""
    try:
        return parse_vkey(pem.partition(b"\n")[0].decode()).name
    except (KeyFileError, UnicodeDecodeError) as exc:  # openssl does not write this line
        raise KeyFileError(f"{path}: file does not contain the node's name; add --node NAME") from exc


def check_matches(signer: Signer, public_keys: Sequence[str]) -> None:
    """Raise KeyFileError unless the signer's key is among the node's allowed ``public_keys``."""
    if not _matches(signer, public_keys):
        raise KeyFileError(
            f"the key file for node {signer.name} has public key {signer.verifier.line}, but the config lists "
            f"{' or '.join(line.strip() for line in public_keys)}; add the file's public key to every node's "
            "config, or restore the correct key file"
        )


def read_on_reload(signer: Signer, path: str | Path, public_keys: Sequence[str]) -> tuple[Signer, KeyFileError | None]:
    """Choose the node's signing key after a reload.

    Args:
        signer: The key currently in use.
        path: The key file, which a key rotation may have replaced.
        public_keys: The public keys that the new config allows for the node.

    Returns:
        ``(key, None)`` if the key in the file is readable and allowed, and ``(signer, error)`` otherwise.

    Raises:
        KeyFileError: Neither the key in the file nor the current key can be used.
    """
    try:
        signer_in_file = load_signer(path, signer.name)
        check_matches(signer_in_file, public_keys)
    except KeyFileError as exc:
        if not _matches(signer, public_keys):
            raise
        return signer, exc
    return signer_in_file, None


def _matches(signer: Signer, public_keys: Sequence[str]) -> bool:
    return any(parse_vkey(line) == signer.verifier for line in public_keys)


def _parse_private(path: Path, pem: bytes, create_command: str) -> Ed25519PrivateKey:
    """Parse a private key. Raises KeyFileError; ``path`` and ``create_command`` are used only in the message."""
    remedy = f"move the file away and create a new key with `{create_command}`"
    try:
        private = load_pem_private_key(pem, password=None)
    except TypeError as exc:
        raise KeyFileError(
            f"{path}: key is encrypted, and the daemon cannot prompt for a passphrase;"
            f" decrypt it with `openssl pkey`, or {remedy}"
        ) from exc
    except (ValueError, UnsupportedAlgorithm, InternalError) as exc:  # InternalError: a 32-byte X448 key
        raise KeyFileError(f"{path}: file is corrupt or not a PEM private key (PKCS8); {remedy}") from exc
    if not isinstance(private, Ed25519PrivateKey):
        raise KeyFileError(f"{path}: file is not an Ed25519 key; {remedy}")
    return private
