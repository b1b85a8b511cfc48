"""Timestamp records, which store an outside authority's token for a prefix of the log (docs/internals/formats.md)."""

from __future__ import annotations

import json
from hashlib import sha256
from typing import NamedTuple

from replicad.errors import VerificationError
from replicad.log.checkpoint import Checkpoint, cluster_of, from_base64, to_base64
from replicad.log.record import RESERVED_HEADER_PREFIX, TIMESTAMP_PREFIX, TYPE_HEADER, Messages, encode_headers

# These headers repeat what the token says, for `status` and for searches. Verifiers ignore them.
TIME_HEADER = f"{RESERVED_HEADER_PREFIX}time_ms"
AUTHORITY_HEADER = f"{RESERVED_HEADER_PREFIX}authority"

#: For tokens whose certificate the master did not trust. Verifiers read them like any other. Masters look for the
#: newest timestamp only among the IDs that sort before this prefix.
UNTRUSTED_PREFIX = f"{TIMESTAMP_PREFIX}~untrusted:"


def digest_of(origin: str, size: int, root: bytes) -> bytes:
    """Return what the authority signs: the SHA-256 of an unsigned checkpoint."""
    return sha256(Checkpoint(origin, size, root).text.encode()).digest()


class TimestampRecord(NamedTuple):
    """A token for the first ``size`` records. The root is omitted, so that verifiers have to compute it."""

    origin: str
    size: int
    token: bytes

    def message(self, *, time_ms: int, authority: str) -> Messages:
        """Return the message that the master posts."""
        return self._message(TIMESTAMP_PREFIX, {TIME_HEADER: str(time_ms), AUTHORITY_HEADER: authority})

    def untrusted_message(self) -> Messages:
        """Return the message for a token that anyone could have signed, whose headers therefore omit its claims."""
        return self._message(UNTRUSTED_PREFIX, {})

    def _message(self, prefix: str, claims: dict[str, str]) -> Messages:
        fields = {"origin": self.origin, "size": self.size, "token": to_base64(self.token)}
        payload = json.dumps(fields, separators=(",", ":")).encode()
        headers = encode_headers({TYPE_HEADER: "timestamp", **claims})
        return Messages([f"{prefix}{self.size:020}"], [payload], [headers], len(payload) + len(headers))


def parse_timestamp_record(payload: bytes) -> TimestampRecord:
    """Parse a payload without verifying its token. Raises VerificationError."""
    try:
        fields = json.loads(payload)
    except (ValueError, RecursionError):
        fields = None
    match fields:
        case {"origin": str(origin), "size": size, "token": str(token)}:
            if type(size) is int and size >= 0 and origin.isprintable() and cluster_of(origin):
                return TimestampRecord(origin, size, from_base64(token, "token"))
    raise VerificationError("format", "the record is malformed")
