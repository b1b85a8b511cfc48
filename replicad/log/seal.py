"""Make a signed batch from messages: leaves, Merkle root and signature.

A *leaf* is the part of a record that the Merkle tree covers: its metadata, and hashes of its payload and headers. An
*epoch* is the number of a master's term. An *Append* is a batch with the ids and tree hashes that a store writes with
it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import NamedTuple

from replicad.log.batch import Append, Batch, signed_bytes
from replicad.log.body import encode_records
from replicad.log.record import LEAF_HEAD, NO_HEADERS, NO_HEADERS_DIGEST, SALT_BYTES, Messages, Records, headers_digest
from replicad.log.tree import Tree, leaf_hashes
from replicad.log.voters import EpochLists


class Part(NamedTuple):
    """The messages of one author in a batch."""

    messages: Messages
    author: str


@dataclass(frozen=True, slots=True)
class Sealer:
    """A master's key, and the functions that it needs to make batches."""

    cluster: str
    signer: str  # the name of the node
    sign: Callable[[bytes], bytes]
    random_bytes: Callable[[int], bytes]  # as os.urandom; a simulation passes a seeded one

    def seal(
        self,
        parts: Sequence[Part],
        *,
        tree: Tree,
        epoch: int,
        time_ms: int,
        lists: EpochLists | None = None,
        version: int = 2,
    ) -> Append:
        """Return the next batch, with the parts' messages from offset ``tree.size`` on. Appends them to ``tree``.

        ``lists`` are the lists of voters in the batch's first record, if that is an epoch's first record.
        ``version`` is that of the leaves. A master always uses the default.
        """
        first_offset = tree.size
        count = sum(len(part.messages) for part in parts)
        salts = self.random_bytes(SALT_BYTES * count)
        records = make_records(parts, salts, first_offset=first_offset, epoch=epoch, time_ms=time_ms, version=version)
        tiles = tree.append(leaf_hashes(records.leaves))
        root = tree.root()
        unsigned = Batch(epoch, first_offset, count, time_ms, root, self.signer, signature=b"", body=b"")
        signature = self.sign(signed_bytes(unsigned, cluster=self.cluster))
        batch = Batch(epoch, first_offset, count, time_ms, root, self.signer, signature, encode_records(records))
        ids = [message_id for part in parts for message_id in part.messages.ids]
        return Append(batch, ids, tiles, records, lists)


def make_records(
    parts: Sequence[Part], salts: bytes, *, first_offset: int, epoch: int, time_ms: int, version: int
) -> Records:
    """Return the records of all parts. This loop is most of the master's cost per message."""
    payloads: list[bytes] = []
    headers: list[bytes] = []
    leaves: list[bytes] = []
    # If no message has headers, the batch has no list of headers.
    with_headers = any(any(part.messages.headers) for part in parts)
    pack_head = LEAF_HEAD.pack  # a local name, so that the loop need not look it up
    offset = first_offset
    salt_at = 0
    for messages, author_name in parts:
        author = author_name.encode()
        author_length = len(author)
        part_headers = messages.headers or [NO_HEADERS] * len(messages)
        for message_id, payload, encoded in zip(messages.ids, messages.payloads, part_headers, strict=True):
            salt = salts[salt_at : salt_at + SALT_BYTES]
            digest = sha256(salt + payload).digest()
            id_bytes = message_id.encode()
            head = pack_head(
                version,
                epoch,
                offset,
                time_ms,
                len(payload),
                digest,
                headers_digest(version, salt, encoded) if encoded else NO_HEADERS_DIGEST,
                len(id_bytes),
                author_length,
            )
            leaves.append(head + id_bytes + author)
            offset += 1
            salt_at += SALT_BYTES
        payloads += messages.payloads
        if with_headers:
            headers += part_headers
    return Records(leaves, salts, payloads, headers)
