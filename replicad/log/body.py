"""Encode and decode the body of a batch.

Nodes replicate records in this form. They store them in another one: :mod:`replicad.log.block`.

A *leaf* is the part of a record that the Merkle tree covers: its metadata, and hashes of its payload and headers. A
*body* has, for each record, its leaf, the random salt of those hashes, its payload and its headers.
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
    """Encode the body of a batch: a Records message."""
    return body_pb2.Records(
        leaves=records.leaves, salts=records.salts, payloads=records.payloads, headers=records.headers
    ).SerializeToString()


def decode_records(body: bytes) -> Records:
    """Decode the body of a batch. The leaves stay bytes, and are not checked. Raises PeerError("malformed").

    The body must have exactly the length that its records need. The signed root does not cover bytes that belong to no
    record (an unknown field, a repeated one), so without this check an attacker could add some in transit.
    """
    message = parse_peer(body_pb2.Records, body)
    leaves = message.leaves[:]  # a slice of a repeated field is a plain list
    payloads = message.payloads[:]
    headers = message.headers[:]
    salts = message.salts
    count = len(leaves)
    if len(payloads) != count or len(salts) != SALT_BYTES * count or len(headers) not in (0, count):
        raise malformed(
            f"{count} leaves with {len(payloads)} payloads, {len(salts)} bytes of salts and {len(headers)} headers"
        )
    length = _list_bytes(leaves) + _list_bytes(payloads) + _list_bytes(headers)
    if salts:  # protobuf leaves an empty field out
        length += field_bytes(len(salts))
    if len(body) != length:
        raise malformed(f"a body has {len(body)} bytes, its records need {length}")
    return Records(leaves, salts, payloads, headers)


def decode_body(batch: Batch) -> Records:
    """Return the records of a stored batch. It was checked before it was stored, so an error is CorruptionError."""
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
    if len(lengths) == 1:  # most batches; twice as fast
        return len(values) * field_bytes(lengths.pop())
    return sum(count * field_bytes(length) for length, count in Counter(map(len, values)).items())
