"""The ID key, a secret that a cluster's gateways use to derive record IDs from events (docs/internals/adr/0044).

A log shipper may resend an event to a different gateway. The event is deduplicated only if both gateways derive the
same ID, so each gateway checks its key against the fingerprint in the nodes' config. Nodes never see the key itself.

The key file contains 64 hex digits.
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

_REMEDY = "copy the cluster's ID key from another gateway or from a backup"


@dataclass(frozen=True, slots=True)
class IdKey:
    """An HMAC-SHA256 key of KEY_BYTES bytes."""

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
    write_private(path, f"{key.secret.hex()}\n".encode(), if_exists="keep this key: replacing it changes all new IDs")
    return key


def load_id_key(path: Path) -> IdKey:
    """Load the ID key from a file.

    Raises:
        KeyFileError: The file is missing, invalid or readable by other users.
    """
    digits = read_private(path, if_missing=_REMEDY).strip()
    if not re.fullmatch(b"[0-9a-f]{64}", digits):
        raise KeyFileError(f"{path}: file is not an ID key (64 lowercase hex digits); {_REMEDY}")
    return IdKey(bytes.fromhex(digits.decode()))
