"""Verify batches received from a peer or read from disk before they are used.

The checks form a chain of trust: the signature covers the Merkle root, the root covers every leaf, and each leaf
contains the digests of its record's payload and headers (:mod:`replicad.log.record`).
"""

from __future__ import annotations

from hashlib import sha256

from replicad.errors import PeerError
from replicad.log.batch import Append, Batch, signed_bytes
from replicad.log.body import decode_records
from replicad.log.erasure import ERASURE_PREFIX, erased_leaves, order_in_record
from replicad.log.keyring import Keyring
from replicad.log.record import (
    LEAF_HEAD,
    LEAF_POSITION,
    NO_HEADERS,
    NO_HEADERS_DIGEST,
    SALT_BYTES,
    Records,
    epoch_record_id,
    erased_digests,
    headers_digest,
)
from replicad.log.tree import Tree, leaf_hashes
from replicad.log.voters import EpochLists, parse_lists


def check_batch(
    batch: Batch,
    *,
    tree: Tree,
    last_epoch: int,
    cluster: str,
    keyring: Keyring,
) -> tuple[Append, Tree]:
    """Verify that a batch extends ``tree``. Return its Append and a new tree, leaving ``tree`` unchanged.

    The checks are ordered so that forged batches are cheap to reject:

    1. The batch starts at the end of the log.
    2. Its epoch is at least the last record's epoch.
    3. It is signed by a configured node, with a key that is valid at these offsets.
    4. Each leaf matches its record's position, payload and headers, and a trusted order authorizes any erasure.
    5. If the batch starts an epoch, its voter lists are valid.
    6. Appending the records to the tree produces the signed root.

    Raises PeerError with reason gap, epoch, signer, signature, revoked, malformed, leaf, payload, headers, erased
    or root.
    """
    if batch.first_offset != tree.size:
        raise PeerError("gap", f"the batch starts at offset {batch.first_offset}, but the log ends at {tree.size}")
    if batch.epoch < last_epoch or batch.epoch < 1:
        raise PeerError("epoch", f"a batch from epoch {batch.epoch} cannot follow a record from epoch {last_epoch}")
    keyring.check(batch, signed_bytes(batch, cluster=cluster))
    records = decode_records(batch.body)
    ids = check_records(batch, records)
    check_erased(records, keyring)
    _check_erasure_records(batch, ids, records, keyring)
    if records.headers and not any(records.headers):  # the encoding must be canonical
        raise PeerError(
            "malformed",
            f"the batch at offset {batch.first_offset} is not canonically encoded: its header list contains only "
            "empty entries",
        )
    # Only an epoch's first batch lists the voters.
    lists = voter_lists(batch, ids[0], records) if batch.epoch > last_epoch else None
    after = tree.copy()
    tiles = after.append(leaf_hashes(records.leaves))
    if after.root() != batch.root:
        raise PeerError(
            "root",
            f"the signed root of the batch at offset {batch.first_offset} does not match the computed Merkle root",
        )
    return Append(batch, ids, tiles, records, lists), after


def check_erased(records: Records, keyring: Keyring) -> None:
    """Check that the erased records are well formed and, if the keyring requires it, authorized. Raises PeerError."""
    try:
        leaves = list(erased_leaves(records))
    except ValueError as exc:
        raise PeerError("leaf", "an erased record has an invalid leaf") from exc
    if not (leaves and keyring.checks_erasures):
        return
    trusted = keyring.order_book().trusted
    for leaf in leaves:
        if not trusted.covers(leaf.id, offset=leaf.offset, time_ms=leaf.time_ms):
            text = f"the record at offset {leaf.offset} is erased, but this node has no order for it"
            raise PeerError("erased", f"{text} that is signed by a key in erasure_keys")


def _check_erasure_records(batch: Batch, ids: list[str], records: Records, keyring: Keyring) -> None:
    """Reject erasure records whose orders are neither trusted nor expected.

    Merely ignoring them would let a compromised master commit one. It would then be cosigned, so offline verifiers
    would accept the erasure.
    """
    if not keyring.checks_erasures or ERASURE_PREFIX not in "".join(ids):
        return
    for index, record_id in enumerate(ids):
        if not record_id.startswith(ERASURE_PREFIX):
            continue
        record = records.at(index, offset=batch.first_offset + index)
        try:
            order = order_in_record(record.payload, record.headers)
        except ValueError as exc:
            raise PeerError("malformed", f"the erasure order at offset {record.offset} is invalid: {exc}") from exc
        if not keyring.order_book().accepts_record_of(order):
            text = f"the erasure order at offset {record.offset} is not signed by a key in this node's erasure_keys"
            raise PeerError("erased", text)


def voter_lists(batch: Batch, first_id: str, records: Records) -> EpochLists | None:
    """Parse the voter lists in an epoch's first batch. Raises PeerError."""
    if first_id != epoch_record_id(batch.epoch):
        return None
    try:
        return parse_lists(records.payloads[0])
    except ValueError as exc:
        text = f"invalid voter lists in the first record of epoch {batch.epoch}, offset {batch.first_offset}: {exc}"
        raise PeerError("malformed", text) from exc


def check_records(batch: Batch, records: Records) -> list[str]:
    """Verify each record's leaf, payload and headers, and return the IDs in order.

    This loop accounts for most of a worker's per-message cost. For speed, it compares each leaf's fixed-size prefix as
    raw bytes and checks only the lengths of the variable-size fields.

    Raises PeerError with the offset of the invalid record.
    """
    if len(records) != batch.count or batch.count < 1:
        raise PeerError(
            "malformed",
            f"the batch at offset {batch.first_offset} declares {batch.count} records but contains {len(records)}",
        )
    ids = []
    # Avoid attribute lookups in the loop.
    unpack_head = LEAF_HEAD.unpack_from
    pack_position = LEAF_POSITION.pack
    head_bytes = LEAF_HEAD.size
    salts = records.salts
    epoch = batch.epoch
    time_ms = batch.time_ms

    offset = batch.first_offset
    salt_at = 0
    headers = records.headers or [NO_HEADERS] * batch.count
    version = 2 if records.leaves[0].startswith(b"\x02") else 1  # all leaves must use the same version
    for leaf, payload, encoded_headers in zip(records.leaves, records.payloads, headers, strict=True):
        if len(leaf) < head_bytes or not leaf.startswith(pack_position(version, epoch, offset, time_ms)):
            raise PeerError(
                "leaf", f"the leaf at offset {offset} does not match its batch's version, epoch, offset or timestamp"
            )
        _, _, _, _, length, payload_digest, digest_of_headers, id_length, author_length = unpack_head(leaf)
        if len(leaf) != head_bytes + id_length + author_length or not id_length:
            raise PeerError("leaf", f"the leaf at offset {offset} has an invalid length ({len(leaf)} bytes)")
        salt = salts[salt_at : salt_at + SALT_BYTES]
        if not payload and (digests := erased_digests(salt, encoded_headers, payload)):
            if digests != (length, payload_digest, digest_of_headers):
                raise PeerError("headers", f"the erased record at offset {offset} does not match its leaf")
        elif length != len(payload) or sha256(salt + payload).digest() != payload_digest:
            raise PeerError("payload", f"the payload at offset {offset} does not match its hash")
        elif digest_of_headers != (
            headers_digest(version, salt, encoded_headers) if encoded_headers else NO_HEADERS_DIGEST
        ):
            raise PeerError("headers", f"the headers at offset {offset} do not match their hash")
        try:
            ids.append(leaf[head_bytes : head_bytes + id_length].decode("ascii"))
        except UnicodeDecodeError as exc:
            raise PeerError("leaf", f"the ID at offset {offset} is not ASCII") from exc
        offset += 1
        salt_at += SALT_BYTES
    return ids
