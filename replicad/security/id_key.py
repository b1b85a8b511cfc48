"""The id key: the secret with which all gateways of a cluster hash events into ids (docs/understand/adr/0050).

Its file has 64 hex digits. Nodes never get the key; their config has its fingerprint.

A log shipper may send an event again, also to another gateway. With the same key, the event gets the same id there, and
is stored only once. So each gateway compares its key with the fingerprint.
"""

from __future__ import annotations

import re
import secrets
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

from replicad.errors import KeyFileError
from replicad.security.key_files import read_private, write_private

FILE_NAME = "id.key"
KEY_BYTES = 32

_REMEDY = "copy the cluster's id key from another gateway, or from your backup"


@dataclass(frozen=True, slots=True)
class IdKey:
    """A key for HMAC-SHA256 with KEY_BYTES bytes."""

    secret: bytes = field(repr=False)

    @property
    def fingerprint(self) -> str:
        """The value for ``id_key_fingerprint`` in the nodes' config. It is not secret."""
        return f"sha256:{sha256(self.secret.hex().encode()).hexdigest()[:16]}"


def generate_id_key(path: Path) -> IdKey:
    """Write a random key to a new file with mode 0600, and return it.

    Raises:
        KeyFileError: The file exists, or cannot be written.
    """
    key = IdKey(secrets.token_bytes(KEY_BYTES))
    write_private(path, f"{key.secret.hex()}\n".encode(), if_exists="keep this key: another one changes all new ids")
    return key


def load_id_key(path: Path) -> IdKey:
    """Return the key in a file.

    Raises:
        KeyFileError: The file is missing, has no id key, or other users can read it.
    """
    digits = read_private(path, if_missing=_REMEDY).strip()
    if not re.fullmatch(b"[0-9a-f]{64}", digits):
        raise KeyFileError(f"{path}: is not an id key, which has 64 of 0-9 a-f; {_REMEDY}")
    return IdKey(bytes.fromhex(digits.decode()))
