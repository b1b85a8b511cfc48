"""Make a signed batch from messages: leaves, Merkle root and signature."""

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
    signer: str
    sign: Callable[[bytes], bytes]
    random_bytes: Callable[[int], bytes]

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
        signed_fields = (epoch, first_offset, count, time_ms, tree.root(), self.signer)
        signature = self.sign(signed_bytes(Batch(*signed_fields, b"", b""), cluster=self.cluster))
        batch = Batch(*signed_fields, signature, encode_records(records))
        return Append(batch, [message_id for part in parts for message_id in part.messages.ids], tiles, lists)


def make_records(
    parts: Sequence[Part], salts: bytes, *, first_offset: int, epoch: int, time_ms: int, version: int
) -> Records:
    """Return the records of all parts. This loop is most of the master's cost per message."""
    payloads: list[bytes] = []
    headers: list[bytes] = []
    leaves: list[bytes] = []
    with_headers = any(
        any(part.messages.headers) for part in parts
    )  # if all are empty, the batch has no list of headers
    pack, offset, salt_at = LEAF_HEAD.pack, first_offset, 0
    for messages, author_name in parts:
        author = author_name.encode()
        author_length = len(author)
        part_headers = messages.headers or [NO_HEADERS] * len(messages)
        for message_id, payload, encoded in zip(messages.ids, messages.payloads, part_headers, strict=True):
            salt = salts[salt_at : salt_at + SALT_BYTES]
            digest = sha256(salt + payload).digest()
            name = message_id.encode()
            leaves.append(
                pack(
                    version,
                    epoch,
                    offset,
                    time_ms,
                    len(payload),
                    digest,
                    headers_digest(version, salt, encoded) if encoded else NO_HEADERS_DIGEST,
                    len(name),
                    author_length,
                )
                + name
                + author
            )
            offset += 1
            salt_at += SALT_BYTES
        payloads += messages.payloads
        headers += part_headers if with_headers else ()
    return Records(leaves, salts, payloads, headers)
