"""Batches, the unit of group commit, signing and replication."""

from __future__ import annotations

import struct
from dataclasses import dataclass

from replicad.log.record import Records
from replicad.log.voters import EpochLists

SIGNED_CONTEXT = b"replicad batch v1\n"  # domain separation from other signatures made with the same key
_SIGNED_NUMBERS = struct.Struct(">QQIQ")


@dataclass(frozen=True, slots=True)
class Batch:
    """One or more consecutive records from a single epoch, signed by that epoch's master.

    1. The batch spans offsets ``first_offset`` to ``end - 1``, and count >= 1.
    2. ``root`` is the Merkle root of all records below ``end``.
    3. ``body`` is the encoded Records message. Only the records are stored; re-encoding them yields the same bytes.
    """

    epoch: int
    first_offset: int
    count: int
    time_ms: int  # when the master created the batch; shared by all of its leaves
    root: bytes
    signer: str
    signature: bytes
    body: bytes

    @property
    def end(self) -> int:
        """The log's size after this batch."""
        return self.first_offset + self.count

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle by position. The default for frozen slots is several times slower."""
        return Batch, (
            self.epoch,
            self.first_offset,
            self.count,
            self.time_ms,
            self.root,
            self.signer,
            self.signature,
            self.body,
        )


def signed_bytes(batch: Batch, *, cluster: str) -> bytes:
    """Return the bytes covered by the batch signature (docs/internals/formats.md).

    The body is omitted because the root already covers every record. Names are length-prefixed to avoid ambiguity.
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
    """Up to 256 consecutive node hashes from one tree level, as in C2SP tlog-tiles.

    The hashes are 32 bytes each and start at node ``256 * index`` of tree level ``8 * level``.
    """

    level: int
    index: int
    hashes: bytes


@dataclass(frozen=True, slots=True)
class Append:
    """A batch and the derived data that the store writes in the same transaction.

    1. ``ids`` lists the record IDs in order, for the ID index.
    2. ``tiles`` contains the Merkle tiles that the batch completes, plus any tiles above level 0 that it extends. Each
       tile overwrites any shorter version that is already stored.
    3. ``records`` is the decoded body, which saves the store from decoding it a second time.
    4. ``lists`` contains the voter lists if the batch starts with an epoch's first record.
    """

    batch: Batch
    ids: tuple[str, ...] | list[str]
    tiles: tuple[Tile, ...] | list[Tile]
    records: Records
    lists: EpochLists | None = None
