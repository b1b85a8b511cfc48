"""Generate a substitute ID when another writer has already used a message's ID.

All writers share one ID space, and the log rejects a message whose ID is already in use for different content. Without
substitute IDs, a malicious writer could therefore suppress an event by predicting its ID and posting something else
under that ID first.

This module is used by the logging handler and ``post --lines``.
"""

from __future__ import annotations

import secrets
from hashlib import blake2s

_KEY = secrets.token_bytes(32)


def substitute_id(taken: str) -> str:
    """Return a replacement ID, consisting of ``taken`` and a suffix that other programs cannot predict.

    Within one process, the same ID always produces the same replacement, so retries are still deduplicated.
    """
    return f"{taken}.{blake2s(taken.encode(), key=_KEY, digest_size=12).hexdigest()}"


def author_id(taken: str, *, author: str) -> str:
    """Return the replacement ID that ``author`` uses in every run, and that no other honest writer uses."""
    return f"{taken}.{blake2s(author.encode(), digest_size=8).hexdigest()}"
