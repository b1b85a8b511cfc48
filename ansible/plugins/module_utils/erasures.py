"""Compare erasure order files by the same hash chain as replicad/log/erasure.py."""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

FILE_NAME = "erasures.jsonl"
NODE_ERASURES = f"/etc/replicad/{FILE_NAME}"
ARCHIVER_ERASURES = f"/etc/replicad-archive/{FILE_NAME}"


def order_digests(lines: Iterable[str]) -> list[str]:
    """Return the digest of each prefix of the orders, starting with "" for no orders."""
    digests = [""]
    for line in filter(None, map(str.strip, lines)):
        digests.append(sha256((digests[-1] + line).encode()).hexdigest())
    return digests
