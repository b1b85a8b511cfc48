"""The checks that every batch from another node or from disk must pass before it is used.

They form a chain: the signature covers the root of the Merkle tree, the root covers the *leaf* of each record, and a
leaf has the digests of the record's payload and headers (:mod:`replicad.log.record`).

An *epoch* is the number of a master's term. An *Append* is a batch with the ids and tree hashes that a store writes
with it.
"""

from __future__ import annotations

from hashlib import sha256

from replicad.errors import PeerError
from replicad.log.batch import Append, Batch, signed_bytes
from replicad.log.body import decode_records
from replicad.log.keyring import Keyring
from replicad.log.record import (
    LEAF_HEAD,
    LEAF_POSITION,
    NO_HEADERS,
    NO_HEADERS_DIGEST,
    SALT_BYTES,
    Records,
    epoch_record_id,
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
    """Check the batch that follows a log with ``tree``. Return its Append and the new tree; ``tree`` is not changed.

    The checks, in an order that refuses forged batches at little cost:

    1. The batch begins at the end of the log.
    2. Its epoch is not below that of the last record.
    3. Its signer is a node of the config, and the signature is by a key of that node that is valid at these offsets.
    4. Each record's leaf matches its position, payload and headers.
    5. The lists of voters in an epoch's first record are valid.
    6. The root is that of the tree with these records.

    Raises PeerError with the reason gap, epoch, signer, signature, revoked, malformed, leaf, payload, headers or root.
    """
    if batch.first_offset != tree.size:
        raise PeerError("gap", f"the batch begins at offset {batch.first_offset}, but the log ends at {tree.size}")
    if batch.epoch < last_epoch or batch.epoch < 1:
        raise PeerError("epoch", f"a batch of epoch {batch.epoch} follows a record of epoch {last_epoch}")
    keyring.check(batch, signed_bytes(batch, cluster=cluster))
    records = decode_records(batch.body)
    ids = check_records(batch, records)
    if records.headers and not any(records.headers):  # the same records must always have the same body
        raise PeerError(
            "malformed", f"the batch at offset {batch.first_offset} has a list of headers, but all are empty"
        )
    # Only the first batch of an epoch names the voters.
    lists = _voter_lists(batch, ids[0], records) if batch.epoch > last_epoch else None
    after = tree.copy()
    tiles = after.append(leaf_hashes(records.leaves))
    if after.root() != batch.root:
        raise PeerError(
            "root",
            f"the signed root does not match the records up to the end of the batch at offset {batch.first_offset}",
        )
    return Append(batch, ids, tiles, records, lists), after


def _voter_lists(batch: Batch, first_id: str, records: Records) -> EpochLists | None:
    """Return the lists of voters in the first batch of an epoch. Raises PeerError."""
    if first_id != epoch_record_id(batch.epoch):
        return None
    try:
        return parse_lists(records.payloads[0])
    except ValueError as exc:
        text = f"invalid lists of voters in the first record of epoch {batch.epoch}, offset {batch.first_offset}: {exc}"
        raise PeerError("malformed", text) from exc


def check_records(batch: Batch, records: Records) -> list[str]:
    """Check each record's leaf, payload and headers, and return the ids in order. Raises PeerError with the offset.

    This loop is most of a worker's cost per message. So it compares the fixed beginning of a leaf as bytes, and only
    the lengths of the rest.
    """
    if len(records) != batch.count or batch.count < 1:
        raise PeerError(
            "malformed",
            f"the batch at offset {batch.first_offset} declares {batch.count} records, but has {len(records)}",
        )
    ids = []
    # Local names, so that the loop looks up no attributes.
    unpack_head = LEAF_HEAD.unpack_from
    pack_position = LEAF_POSITION.pack
    head_bytes = LEAF_HEAD.size
    salts = records.salts
    epoch = batch.epoch
    time_ms = batch.time_ms

    offset = batch.first_offset
    salt_at = 0
    headers = records.headers or [NO_HEADERS] * batch.count
    version = 2 if records.leaves[0].startswith(b"\x02") else 1  # all leaves must have the version of the first
    for leaf, payload, encoded_headers in zip(records.leaves, records.payloads, headers, strict=True):
        if len(leaf) < head_bytes or not leaf.startswith(pack_position(version, epoch, offset, time_ms)):
            raise PeerError(
                "leaf", f"the leaf at offset {offset} has another version, epoch, offset or time than its batch"
            )
        _, _, _, _, length, payload_digest, digest_of_headers, id_length, author_length = unpack_head(leaf)
        if len(leaf) != head_bytes + id_length + author_length or not id_length:
            raise PeerError("leaf", f"the leaf at offset {offset} has {len(leaf)} bytes, which does not match its head")
        salt = salts[salt_at : salt_at + SALT_BYTES]
        if length != len(payload) or sha256(salt + payload).digest() != payload_digest:
            raise PeerError("payload", f"the payload at offset {offset} does not match its hash")
        expected = headers_digest(version, salt, encoded_headers) if encoded_headers else NO_HEADERS_DIGEST
        if digest_of_headers != expected:
            raise PeerError("headers", f"the headers at offset {offset} do not match their hash")
        try:
            ids.append(leaf[head_bytes : head_bytes + id_length].decode("ascii"))
        except UnicodeDecodeError as exc:
            raise PeerError("leaf", f"the id at offset {offset} is not ASCII") from exc
        offset += 1
        salt_at += SALT_BYTES
    return ids
