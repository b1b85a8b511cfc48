"""New ids for messages whose id another writer has taken: all writers share the ids, and can predict some.

The log refuses a second message with the same id. Without a substitute, a hostile writer could keep an event out of the
log by posting something else under its id first. The logging handler and ``post --lines`` use this.
"""

from __future__ import annotations

import secrets
from hashlib import blake2s

_KEY = secrets.token_bytes(32)


def substitute_id(taken: str) -> str:
    """Return an id that begins with ``taken``, and that no other program can predict.

    It is the same each time in this process, so that a retry is a duplicate.
    """
    return f"{taken}.{blake2s(taken.encode(), key=_KEY, digest_size=12).hexdigest()}"
