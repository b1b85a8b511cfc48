"""The ID key fingerprint, copied from replicad/security/id_key.py because the controller may not have replicad."""

from __future__ import annotations

from hashlib import sha256

GATEWAY_ID_KEY = "/etc/replicad-gateway/id.key"


def id_key_fingerprint(text: str) -> str:
    """Return the fingerprint of a key file's contents, or "" if they are empty."""
    return f"sha256:{sha256(text.strip().encode()).hexdigest()[:16]}" if text else ""
