"""The erasure key on the controller, in the format of replicad/security/signing_key.py.

The playbooks do not require replicad on the controller, so this uses only the cryptography package, as Ansible does.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from ..module_utils.erasures import PUBLIC_KEY
from . import fleet

KEY_FILE = "erasure.key"
ORDERS_FILE = "erasure.orders"
_ED25519 = b"\x01"


def key_line(name: str, typed_key: bytes) -> str:
    """Format a public key as NAME+ID+KEY (C2SP signed-note)."""
    key_id = sha256(f"{name}\n".encode() + typed_key).hexdigest()[:8]
    return f"{name}+{key_id}+{b64encode(typed_key).decode()}"


def signers_by_order(text: str) -> dict[str, set[str]]:
    """Return the IDs of the keys that each saved order names as its signers. The nodes verify the signatures."""
    signers: dict[str, set[str]] = {}
    for line in text.splitlines():
        with suppress(ValueError, TypeError, KeyError, AttributeError):  # the nodes report an invalid line
            fields = json.loads(line)
            key_ids = {signature.partition(":")[0] for signature in fields["signatures"]}
            signers.setdefault(fields["order"], set()).update(key_ids)
    return signers


def is_public_key(line: object) -> bool:
    """Return whether this is a public erasure key whose ID matches its data."""
    match = PUBLIC_KEY.fullmatch(str(line))
    return match is not None and key_line("erasure", b64decode(match[1])) == line


def generate(path: Path) -> None:
    """Generate a key file, unless it exists. Its first line is the public key."""
    private = Ed25519PrivateKey.generate()
    line = key_line("erasure", _ED25519 + private.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw))
    pem = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    fleet.write_file(path, f"{line}\n{pem}", 0o600, replace=False)
