"""Turn messages into a signed batch by computing the leaves, Merkle root and signature."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import NamedTuple

from replicad.log.batch import Append, Batch, signed_bytes
from replicad.log.body import encode_records
from replicad.log.record import (
    LEAF_HEAD,
    NO_HEADERS,
    NO_HEADERS_DIGEST,
    SALT_BYTES,
    Messages,
    Records,
    headers_digest,
)
from replicad.log.tree import Tree, leaf_hashes
from replicad.log.voters import EpochLists


class Part(NamedTuple):
    """The messages that one author contributes to a batch."""

    messages: Messages
    author: str


@dataclass(frozen=True, slots=True)
class Sealer:
    """Creates and signs batches on the master."""

    cluster: str
    signer: str  # node name
    sign: Callable[[bytes], bytes]
    random_bytes: Callable[[int], bytes]  # like os.urandom; simulations pass a seeded generator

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
        """Create the next batch, starting at offset ``tree.size``, and append its leaves to ``tree``.

        If the batch starts with an epoch's first record, pass the epoch's voter lists as ``lists``. ``version`` selects
        the leaf format; the master always uses the default.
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
    """Build a record for each message in ``parts``. This loop accounts for most of the master's per-message cost."""
    payloads: list[bytes] = []
    headers: list[bytes] = []
    leaves: list[bytes] = []
    # The header list is omitted if no message has headers.
    with_headers = any(any(part.messages.headers) for part in parts)
    pack_head = LEAF_HEAD.pack  # avoid an attribute lookup in the loop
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
