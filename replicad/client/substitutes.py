"""Substitute IDs for messages whose ID has been taken by another writer.

All writers share one ID space, some IDs are predictable, and the log rejects a different message with an existing ID.
Without substitutes, a malicious writer could suppress an event by posting something else under its ID first. Used by
the logging handler and ``post --lines``.
"""

from __future__ import annotations

import secrets
from hashlib import blake2s

_KEY = secrets.token_bytes(32)


def substitute_id(taken: str) -> str:
    """Return an ID that starts with ``taken`` and that other programs cannot predict.

    The result is stable within this process, so retries are deduplicated.
    """
    return f"{taken}.{blake2s(taken.encode(), key=_KEY, digest_size=12).hexdigest()}"
