"""Receipts: text proofs that a record is in a log (docs/use/receipts.md).

A receipt contains the record's leaf, a signed checkpoint, and an inclusion proof that links the two. The digests in the
leaf are salted. A *bare* receipt omits the salt so that its holder cannot confirm guesses about the content.

The format follows C2SP tlog-proof at commit 5ba5ee8, with the leaf and then the salt in the ``extra`` line. Keep this
module in sync with the browser implementation in replicad/gateway/static/receipt.js.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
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
MAX_RECEIPTS = 256  # per request

_shared_checkpoint = lru_cache(maxsize=4)(parse_checkpoint)  # the receipts of an export share a few checkpoints


class Verified(NamedTuple):
    """The facts that a receipt proves.

    For ``id``, ``author`` and ``time_ms``, the receipt proves only that the master recorded these values.
    """

    origin: str
    offset: int
    id: str
    author: str
    time_ms: int  # Unix time
    size: int  # log size in the receipt's checkpoint
    cosigners: Mapping[str, int]  # node name -> Unix time (seconds) at which it had the record on disk
    nodes: int  # number of nodes in the policy
    payload_checked: bool
    headers_checked: bool  # also True if the record has no headers


@dataclass(frozen=True, slots=True)
class RecordProof:
    """A parsed receipt. ``leaf`` is well formed, and ``salt`` is 16 bytes long, or empty for a bare receipt."""

    leaf: bytes
    salt: bytes
    index: int  # the record's offset
    hashes: tuple[bytes, ...]  # the inclusion proof
    checkpoint: Checkpoint

    def encode(self, *, bare: bool = False) -> str:
        """Return the receipt text, omitting the salt if ``bare`` is set."""
        extra = to_base64(self.leaf + (b"" if bare else self.salt))
        lines = (FIRST_LINE, f"extra {extra}", f"index {self.index}", *map(to_base64, self.hashes), "")
        return "".join(f"{line}\n" for line in lines) + self.checkpoint.note

    def check(self, *, payload: bytes | None = None, headers: Mapping[str, str] | None = None) -> Leaf:
        """Verify everything except the signatures and return the parsed leaf.

        Raises VerificationError with check "inclusion", "offset", "salt", "payload" or "headers".
        """
        size = self.checkpoint.size
        leaf = parse_leaf(self.leaf)
        if not is_included(self.leaf, self.hashes, index=self.index, size=size, root=self.checkpoint.root):
            text = f"the inclusion proof for offset {self.index} does not match the checkpoint of {size} records"
            raise VerificationError("inclusion", text)
        if leaf.offset != self.index:
            raise VerificationError("offset", f"the record at offset {self.index} claims to be at offset {leaf.offset}")
        has_salted_headers = bool(headers) and leaf.version > 1
        if not self.salt and (payload is not None or has_salted_headers):
            raise VerificationError(
                "salt", "a bare receipt cannot prove the payload or headers; request a full receipt"
            )
        if payload is not None:
            self._check_payload(leaf, payload)
        if headers is not None and not self._has_headers(leaf, headers):
            text = "the headers do not match the record; specify all headers with their exact values"
            raise VerificationError("headers", text)
        return leaf

    def _check_payload(self, leaf: Leaf, payload: bytes) -> None:
        if len(payload) != leaf.payload_length:
            text = f"the payload does not match the record: expected {leaf.payload_length} bytes, got {len(payload)}"
            raise VerificationError("payload", text)
        if payload_digest(self.salt, payload) != leaf.payload_digest:
            raise VerificationError("payload", "the payload does not match the hash in the record")

    def _has_headers(self, leaf: Leaf, headers: Mapping[str, str]) -> bool:
        try:
            return headers_digest(leaf.version, self.salt, encode_headers(headers)) == leaf.headers_digest
        except ValueError:  # invalid headers cannot match any record
            return False


def parse_receipt(receipt: str | bytes) -> RecordProof:
    """Parse a receipt without verifying it. Raises VerificationError with check "format"."""
    head, _, note = checked_text(receipt, "receipt").partition("\n\n")
    match head.split("\n"):
        case [first, extra, index, *hashes] if (
            first == FIRST_LINE and extra.startswith("extra ") and index.startswith("index ")
        ):
            leaf, salt = _leaf_and_salt(from_base64(extra.removeprefix("extra "), "`extra` line"))
            offset = parse_number(index.removeprefix("index "), "index")
            path = tuple(parse_hash(line) for line in hashes)
            return RecordProof(leaf, salt, offset, path, _shared_checkpoint(note))
    raise VerificationError("format", f"not a receipt: it must start with the lines {FIRST_LINE}, extra and index")


def _leaf_and_salt(extra: bytes) -> tuple[bytes, bytes]:
    """Split the decoded ``extra`` line into leaf and salt. Raises VerificationError."""
    id_and_author_bytes = sum(extra[ID_LENGTH_AT:ID_AT])  # slicing tolerates a truncated `extra`
    end = ID_AT + id_and_author_bytes
    leaf = extra[:end]
    salt = extra[end:]
    try:
        parse_leaf(leaf)
    except ValueError as exc:
        raise VerificationError("format", f"the `extra` line does not start with a valid leaf: {exc}") from exc
    if len(salt) not in (0, SALT_BYTES):
        raise VerificationError("format", f"the salt in the `extra` line is {len(salt)} bytes long, not {SALT_BYTES}")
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
        receipt: The ``text`` attribute of a receipt returned by the client's ``receipt()`` method.
        policy: The policy text returned by the client's ``policy()`` method.
        payload: The payload to verify. Strings are encoded as UTF-8. For an encrypted record, pass the ciphertext.
        headers: The headers to verify, which must include all of the record's headers.

    Returns:
        The facts that the receipt proves.

    Raises:
        VerificationError: Verification failed. The ``check`` attribute identifies the failed check.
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
