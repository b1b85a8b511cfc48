"""The fingerprint of the gateways' id key, as in replicad/security/id_key.py. The controller need not have replicad."""

from __future__ import annotations

from hashlib import sha256

GATEWAY_ID_KEY = "/etc/replicad-gateway/id.key"


def id_key_fingerprint(text):
    """Return the fingerprint of the key in the text of a key file; "" for no text."""
    return f"sha256:{sha256(text.strip().encode()).hexdigest()[:16]}" if text else ""
