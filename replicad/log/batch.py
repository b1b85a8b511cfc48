"""A batch: the unit of group commit, signing and replication.

An *epoch* is the number of a master's term. The *tree* is the Merkle tree over all records of the log, and its *root*
identifies their content.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass

from replicad.log.record import Records
from replicad.log.voters import EpochLists

SIGNED_CONTEXT = b"replicad batch v1\n"  # so that no other signature of the same key is valid for a batch
_SIGNED_NUMBERS = struct.Struct(">QQIQ")


@dataclass(frozen=True, slots=True)
class Batch:
    """One or more consecutive records of one epoch, signed by the node that was master in it.

    1. It holds offsets ``first_offset`` to ``end - 1``; count >= 1.
    2. ``root`` is the tree's root over all records below ``end``.
    3. ``body`` is the encoded Records message. A store keeps only the records, and encodes the same bytes again.
    """

    epoch: int
    first_offset: int
    count: int
    time_ms: int  # when the master made the batch; all its leaves have this time
    root: bytes
    signer: str
    signature: bytes
    body: bytes

    @property
    def end(self) -> int:
        """The log's size after this batch."""
        return self.first_offset + self.count


def signed_bytes(batch: Batch, *, cluster: str) -> bytes:
    """Return the bytes that the batch's signature covers (docs/understand/formats.md).

    The body is not included: the root covers all records. Names are prefixed with their lengths, to avoid ambiguity.
    """
    cluster_name = cluster.encode()
    signer_name = batch.signer.encode()
    return b"".join(
        (
            SIGNED_CONTEXT,
            _SIGNED_NUMBERS.pack(batch.epoch, batch.first_offset, batch.count, batch.time_ms),
            batch.root,
            len(cluster_name).to_bytes(2, "big"),
            cluster_name,
            len(signer_name).to_bytes(2, "big"),
            signer_name,
        )
    )


@dataclass(frozen=True, slots=True)
class Tile:
    """Up to 256 consecutive node hashes of one tree level, as in C2SP tlog-tiles.

    The tree level is ``8 * level``. The first hash is that of node ``256 * index``; each has 32 bytes.
    """

    level: int
    index: int
    hashes: bytes


@dataclass(frozen=True, slots=True)
class Append:
    """A batch with everything that a store writes in the same transaction.

    1. ``ids`` are the records' ids, in order; the store adds them to its index of ids.
    2. ``tiles`` are the tiles that this batch fills, and every tile above level 0 that it changes. A tile replaces an
       earlier, shorter version of itself.
    3. ``records`` are the decoded body, so that the store need not decode it again.
    4. ``lists`` are the lists of voters in an epoch's first record, if the batch begins with one.
    """

    batch: Batch
    ids: tuple[str, ...] | list[str]
    tiles: tuple[Tile, ...] | list[Tile]
    records: Records
    lists: EpochLists | None = None
