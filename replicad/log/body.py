"""Encode and decode batch bodies.

A body contains each record's leaf, salt, payload and headers. This is the replication format; see
:mod:`replicad.log.block` for the storage format.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from replicad.errors import CorruptionError, PeerError
from replicad.log.batch import Batch
from replicad.log.parsing import malformed, parse_peer
from replicad.log.record import SALT_BYTES, Records
from replicad.log.splice import field_bytes
from replicad.log.tree import leaf_hashes
from replicad.log.v1 import body_pb2


def encode_records(records: Records) -> bytes:
    """Encode a batch body as a Records message."""
    return body_pb2.Records(
        leaves=records.leaves, salts=records.salts, payloads=records.payloads, headers=records.headers
    ).SerializeToString()


def decode_records(body: bytes) -> Records:
    """Decode a batch body without parsing or verifying its leaves. Raises PeerError("malformed").

    The body is rejected if it contains extra bytes, such as unknown or duplicate protobuf fields. Such bytes are not
    protected by the signed Merkle root, so an attacker could otherwise inject them in transit.
    """
    message = parse_peer(body_pb2.Records, body)
    leaves = message.leaves[:]  # slicing a repeated field returns a plain list
    payloads = message.payloads[:]
    headers = message.headers[:]
    salts = message.salts
    count = len(leaves)
    if len(payloads) != count or len(salts) != SALT_BYTES * count or len(headers) not in (0, count):
        raise malformed(
            f"inconsistent batch body: {count} leaves, {len(payloads)} payloads, {len(salts)} salt bytes "
            f"and {len(headers)} headers"
        )
    length = _list_bytes(leaves) + _list_bytes(payloads) + _list_bytes(headers)
    if salts:  # protobuf omits empty fields
        length += field_bytes(len(salts))
    if len(body) != length:
        raise malformed(f"the batch body is {len(body)} bytes long, but its records encode to {length} bytes")
    return Records(leaves, salts, payloads, headers)


def decode_body(batch: Batch) -> Records:
    """Decode a stored batch. Batches are verified before they are stored, so any failure raises CorruptionError."""
    try:
        records = decode_records(batch.body)
    except PeerError as exc:
        text = f"the batch at offset {batch.first_offset} cannot be decoded: {exc}"
        raise CorruptionError(text, offset=batch.first_offset) from exc
    if len(records) != batch.count:
        text = f"the batch at offset {batch.first_offset} has {len(records)} records, not {batch.count}"
        raise CorruptionError(text, offset=batch.first_offset)
    return records


def leaf_hashes_of(batch: Batch) -> list[bytes]:
    """Return the hashes that a stored batch adds to the Merkle tree. Raises CorruptionError."""
    return leaf_hashes(decode_body(batch).leaves)


def _list_bytes(values: Sequence[bytes]) -> int:
    """Return the encoded size of a repeated bytes field."""
    lengths = set(map(len, values))
    if len(lengths) == 1:  # fast path for most batches; halves the time
        return len(values) * field_bytes(lengths.pop())
    return sum(count * field_bytes(length) for length, count in Counter(map(len, values)).items())
