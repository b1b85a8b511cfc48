"""A node's signing key, and its private key file.

The file has an Ed25519 key in PEM (PKCS8), which other tools can read, and only its owner may read it. The public line
is before the PEM, as explanatory text (RFC 7468, section 2), because a key does not contain the node's name. Errors and
logs never contain key bytes.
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
    """Create a key for node ``name``, write the private key to ``path``, and return the public key as a vkey line.

    The file is created atomically, with ``mode`` and the user and group ``owner`` (default: those of the process).
    Raises KeyFileError if ``name`` is not a node name, or if the file cannot be written or exists: an overwritten key
    would be lost.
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
    path, create = Path(path), f"replicad-cli keys generate {name or 'NODE'}"
    pem = read_private(path, env=env, if_missing=f"create one: {create}, or correct `key` in the config")
    private = _parse_private(path, pem, create)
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
    """Return the signer for a node that may sign with ``public_keys`` from now on.

    This is the key in the file, or else the current ``signer`` with the error of the file. Raises KeyFileError if the
    node may sign with neither.
    """
    try:
        found = load_signer(path, signer.name)
        check_matches(found, public_keys)
    except KeyFileError as exc:
        if not _matches(signer, public_keys):
            raise
        return signer, exc
    return found, None


def _matches(signer: Signer, public_keys: Sequence[str]) -> bool:
    return any(parse_vkey(line) == signer.verifier for line in public_keys)


def _parse_private(path: Path, pem: bytes, create: str) -> Ed25519PrivateKey:
    remedy = f"move it away and create a new key: {create}"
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
