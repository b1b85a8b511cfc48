"""Receipts: the proof that one record is in a log, as a text (docs/use/receipts.md).

A receipt has the record's *leaf* (its metadata and digests), a signed checkpoint of the log, and the hashes that lead
from the leaf to the checkpoint's root. The digests include a random *salt*. A *bare* receipt lacks it, so its reader
cannot test guesses of the content.

Source: C2SP tlog-proof at commit 5ba5ee8. Its line ``extra`` has the record's leaf, and then its salt.
Browsers have the same checks in replicad/gateway/static/receipt.js; change both together.

A *checkpoint* is a size and Merkle root of the log that the nodes have signed. A *policy* has the public keys that the
user trusts. An *origin* is the name of a log in checkpoints; a restore changes it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from replicad.errors import VerificationError
from replicad.log.checkpoint import (
    Checkpoint,
    checked_text,
    from_base64,
    parse_checkpoint,
    parse_hash,
    parse_number,
    to_base64,
)
from replicad.log.policy import Policy, parse_policy
from replicad.log.record import (
    ID_AT,
    ID_LENGTH_AT,
    NO_HEADERS_DIGEST,
    SALT_BYTES,
    Leaf,
    encode_headers,
    headers_digest,
    parse_leaf,
    payload_digest,
)
from replicad.log.tree import is_included

FIRST_LINE = "c2sp.org/tlog-proof@v1"


class Verified(NamedTuple):
    """What a receipt has proved. ``id``, ``author`` and ``time_ms`` are statements of the master."""

    origin: str
    offset: int
    id: str
    author: str
    time_ms: int  # since 1970 UTC
    size: int  # of the log, in the receipt's checkpoint
    cosigners: Mapping[str, int]  # by node: when it had the record on disk, in seconds since 1970 UTC
    nodes: int  # in the policy
    payload_checked: bool
    headers_checked: bool  # also True if the record has none


@dataclass(frozen=True, slots=True)
class RecordProof:
    """The content of a receipt. ``leaf`` is valid; ``salt`` has 16 bytes, or none in a bare receipt."""

    leaf: bytes
    salt: bytes
    index: int  # the record's offset
    hashes: tuple[bytes, ...]  # the inclusion proof
    checkpoint: Checkpoint

    def encode(self, *, bare: bool = False) -> str:
        """Return the receipt; with ``bare``, without the salt."""
        extra = to_base64(self.leaf + (b"" if bare else self.salt))
        lines = (FIRST_LINE, f"extra {extra}", f"index {self.index}", *map(to_base64, self.hashes), "")
        return "".join(f"{line}\n" for line in lines) + self.checkpoint.note

    def check(self, *, payload: bytes | None = None, headers: Mapping[str, str] | None = None) -> Leaf:
        """Check all but the signatures, and return the leaf.

        Raises VerificationError for the check inclusion, offset, salt, payload or headers.
        """
        size = self.checkpoint.size
        leaf = parse_leaf(self.leaf)
        if not is_included(self.leaf, self.hashes, index=self.index, size=size, root=self.checkpoint.root):
            text = f"the proof does not show this record at offset {self.index} in the checkpoint's {size} records"
            raise VerificationError("inclusion", text)
        if leaf.offset != self.index:
            raise VerificationError("offset", f"the record at offset {self.index} claims the offset {leaf.offset}")
        has_salted_headers = bool(headers) and leaf.version > 1
        if not self.salt and (payload is not None or has_salted_headers):
            raise VerificationError("salt", "a bare receipt cannot prove payload or headers; get one that is not bare")
        if payload is not None:
            self._check_payload(leaf, payload)
        if headers is not None and not self._has_headers(leaf, headers):
            text = "these are not the headers of the record; give all of them, each with its exact value"
            raise VerificationError("headers", text)
        return leaf

    def _check_payload(self, leaf: Leaf, payload: bytes) -> None:
        if len(payload) != leaf.payload_length:
            text = f"this is not the payload of the record: it has {len(payload)} bytes, not {leaf.payload_length}"
            raise VerificationError("payload", text)
        if payload_digest(self.salt, payload) != leaf.payload_digest:
            raise VerificationError("payload", "this is not the payload of the record: its hash differs")

    def _has_headers(self, leaf: Leaf, headers: Mapping[str, str]) -> bool:
        try:
            return headers_digest(leaf.version, self.salt, encode_headers(headers)) == leaf.headers_digest
        except ValueError:  # no record can have them
            return False


def parse_receipt(receipt: str | bytes) -> RecordProof:
    """Parse a receipt, without verifying it. Raises VerificationError for the check format."""
    head, _, note = checked_text(receipt, "receipt").partition("\n\n")
    match head.split("\n"):
        case [first, extra, index, *hashes] if (
            first == FIRST_LINE and extra.startswith("extra ") and index.startswith("index ")
        ):
            leaf, salt = _leaf_and_salt(from_base64(extra.removeprefix("extra "), "line extra"))
            offset = parse_number(index.removeprefix("index "), "index")
            path = tuple(parse_hash(line) for line in hashes)
            return RecordProof(leaf, salt, offset, path, parse_checkpoint(note))
    raise VerificationError("format", f"not a receipt: it must begin with the lines {FIRST_LINE}, extra and index")


def _leaf_and_salt(extra: bytes) -> tuple[bytes, bytes]:
    """Split the content of the line ``extra``. Raises VerificationError."""
    id_and_author_bytes = sum(extra[ID_LENGTH_AT:ID_AT])  # a slice, because `extra` may be too short
    end = ID_AT + id_and_author_bytes
    leaf = extra[:end]
    salt = extra[end:]
    try:
        parse_leaf(leaf)
    except ValueError as exc:
        raise VerificationError("format", f"the line extra does not begin with a leaf: {exc}") from exc
    if len(salt) not in (0, SALT_BYTES):
        raise VerificationError("format", f"the salt in the line extra has {len(salt)} bytes, not {SALT_BYTES}")
    return leaf, salt


def verify_receipt(
    receipt: str | bytes,
    policy: str | bytes | Policy,
    *,
    payload: bytes | str | None = None,
    headers: Mapping[str, str] | None = None,
) -> Verified:
    """Verify a receipt offline.

    Args:
        receipt: The ``text`` from ``receipt()`` of a client.
        policy: The text from ``policy()`` of a client.
        payload: The payload to prove; text is encoded as UTF-8. For an encrypted record it is the ciphertext.
        headers: All headers of the record, to prove them.

    Returns:
        What the receipt proves.

    Raises:
        VerificationError: Verification failed. The error's ``check`` names the check that failed.
        KeyFileError: The policy is invalid.

    Example:
        >>> policy = await client.policy()
        >>> posted = await client.post("contract signed")
        >>> receipt = await client.receipt(posted.id)
        >>> verified = verify_receipt(receipt.text, policy, payload="contract signed")
        >>> verified.id == posted.id, verified.payload_checked
        (True, True)
    """
    trusted = policy if isinstance(policy, Policy) else parse_policy(policy)
    proof = parse_receipt(receipt)
    checkpoint, cosigners, nodes = trusted.verify(proof.checkpoint)
    leaf = proof.check(payload=payload.encode() if isinstance(payload, str) else payload, headers=headers)
    return Verified(
        origin=checkpoint.origin,
        offset=leaf.offset,
        id=leaf.id,
        author=leaf.author,
        time_ms=leaf.time_ms,
        size=checkpoint.size,
        cosigners=cosigners,
        nodes=nodes,
        payload_checked=payload is not None,
        headers_checked=headers is not None or leaf.headers_digest == NO_HEADERS_DIGEST,
    )
