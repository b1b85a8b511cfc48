"""A node's signing key, and its private key file.

The file has an Ed25519 key in PEM (PKCS8), which other tools can read, and only its owner may read it. The public line
is before the PEM, as explanatory text (RFC 7468, section 2), because a key does not contain the node's name. Errors and
logs never contain key bytes.

The *public line* is the public key as NAME+ID+KEY, the form in which the config has it.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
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
from replicad.log.public_key import make_verifier, parse_vkey
from replicad.security.key_files import read_private, write_private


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
        """The key id in hex."""
        return self.verifier.key_id.hex()

    def sign(self, statement: bytes) -> bytes:
        """Return the 64-byte Ed25519 signature (RFC 8032) of ``statement``."""
        return self._private.sign(statement)


def generate(name: str, path: str | Path, *, owner: tuple[int, int] | None = None, mode: int = 0o600) -> str:
    """Create a key, write it atomically to a new file, and return its public line.

    Args:
        name: The node's name.
        path: The file. It is never overwritten, because the key in it would be lost.
        owner: The file's user id and group id; by default those of the process.
        mode: The file's permissions.

    Raises:
        KeyFileError: The name is not valid, or the file exists or cannot be written.
    """
    path = Path(path)
    if not is_name(name):
        raise KeyFileError(f"{name!r} is not a node name; use 1 to 64 of a-z 0-9 . _ -, a letter or digit first")
    private = Ed25519PrivateKey.generate()
    pem = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    line = Signer(name, private).verifier.line
    write_private(path, f"{line}\n".encode() + pem, if_exists="move the file away", owner=owner, mode=mode)
    return line


def load_signer(path: str | Path, name: str | None, *, env: Mapping[str, str] = os.environ) -> Signer:
    """Return the signer of node ``name``, or of the node that the file names if it is None.

    Raises KeyFileError if the file is not valid, or if its group or others have permissions for it.
    """
    path = Path(path)
    create_command = f"replicad-cli keys generate {name or 'NODE'}"
    pem = read_private(path, env=env, if_missing=f"create one: {create_command}, or correct `key` in the config")
    private = _parse_private(path, pem, create_command)
    return Signer(_name_in(path, pem) if name is None else name, private)


def _name_in(path: Path, pem: bytes) -> str:
    """Return the name in the public line before the PEM. Raises KeyFileError if the file has none."""
    try:
        return parse_vkey(pem.partition(b"\n")[0].decode()).name
    except (KeyFileError, UnicodeDecodeError) as exc:  # release 0.2 and openssl write none
        raise KeyFileError(f"{path}: does not contain the node's name; add --node NAME") from exc


def check_matches(signer: Signer, public_keys: Sequence[str]) -> None:
    """Raise KeyFileError if the signer's key is not in ``public_keys``, the keys that its node may sign with."""
    if not _matches(signer, public_keys):
        raise KeyFileError(
            f"the key file of {signer.name} has the public key {signer.verifier.line}, but the config has"
            f" {' or '.join(line.strip() for line in public_keys)};"
            " put the first one into the config of every node, or restore the right key file"
        )


def read_on_reload(signer: Signer, path: str | Path, public_keys: Sequence[str]) -> tuple[Signer, KeyFileError | None]:
    """Choose the key with which a node signs after a reload.

    Args:
        signer: The key that the node has used so far.
        path: Its key file, which a key rotation may have replaced.
        public_keys: The public lines that the new config allows for the node.

    Returns:
        The key in the file, and None. If that key cannot be read or is not allowed: ``signer``, and the reason.

    Raises:
        KeyFileError: The node may sign with neither key.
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
    """Return the key in the content of a key file. Raises KeyFileError; the other arguments are for its text."""
    remedy = f"move it away and create a new key: {create_command}"
    try:
        private = load_pem_private_key(pem, password=None)
    except TypeError as exc:
        raise KeyFileError(
            f"{path}: is encrypted, and the daemon cannot ask for the passphrase;"
            f" decrypt it (openssl pkey), or {remedy}"
        ) from exc
    except (ValueError, UnsupportedAlgorithm, InternalError) as exc:  # InternalError: an X448 key of 32 bytes
        raise KeyFileError(f"{path}: is not a private key in PEM (PKCS8), or is damaged; {remedy}") from exc
    if not isinstance(private, Ed25519PrivateKey):
        raise KeyFileError(f"{path}: is not an Ed25519 key; {remedy}")
    return private
