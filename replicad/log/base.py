"""Retain records, and the base that a node keeps in place of the records that they drop (docs/understand/adr/0047).

When old records have expired, the master appends a *retain record*. It names a new *begin*, the oldest offset that
nodes must keep. A node may then drop all records below it. Two things are still needed of them, and form the *base*:

- the right *edge* of their Merkle tree, because every later root also covers the dropped records;
- the first record of the epoch in which the log now begins, because it names the voters.

An *epoch* is the number of a master's term. A *tile* has up to 256 neighboring hashes of the log's Merkle tree. An
*Append* is a batch with the ids and tree hashes that a store writes with it.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from replicad.errors import OffsetExpired, PeerError
from replicad.log.batch import Append, Batch, Tile
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_ID_PREFIX, TYPE_HEADER, Messages, encode_headers
from replicad.log.tree import TILE_WIDTH, Tree, edge_start, tree_from_edge
from replicad.log.voters import parse_lists

RETENTION_PREFIX = f"{RESERVED_ID_PREFIX}retain:"


class RetentionRecord(NamedTuple):
    """The content of a retain record. A batch begins at ``begin``, and 0 <= epoch_offset <= begin."""

    begin: int
    epoch: int  # of the record at ``begin``
    epoch_offset: int  # of the first record of that epoch
    epoch_record: bytes  # the payload of that record

    def encode(self) -> bytes:
        """Return the payload of the record: compact JSON."""
        fields = self._asdict()
        fields["epoch_record"] = self.epoch_record.decode()
        return json.dumps(fields, separators=(",", ":")).encode()

    def message(self) -> Messages:
        """Return the message that the master posts to append this record."""
        payload = self.encode()
        headers = encode_headers({TYPE_HEADER: "retain"})
        return Messages([retention_record_id(self.begin)], [payload], [headers], len(payload) + len(headers))

    @property
    def history(self) -> str:
        """The history in the epoch's record (:class:`replicad.log.voters.EpochLists`); "" if it has none."""
        lists = parse_lists(self.epoch_record)
        return lists.history if lists else ""


def retention_record_id(begin: int) -> str:
    """Return the id of a retain record. These ids sort by their begins."""
    return f"{RETENTION_PREFIX}{begin:020}"


def parse_retention_record(payload: bytes) -> RetentionRecord:
    """Parse the payload of a retain record. Fields of later releases are ignored. Raises ValueError."""
    try:
        fields = json.loads(payload)
        retain = RetentionRecord(
            fields["begin"], fields["epoch"], fields["epoch_offset"], fields["epoch_record"].encode()
        )
    except (TypeError, KeyError, AttributeError, RecursionError) as exc:
        raise ValueError("it is not a retain record") from exc
    numbers = (retain.begin, retain.epoch, retain.epoch_offset)
    are_numbers = all(type(number) is int and 0 <= number <= MAX_INT64 for number in numbers)
    if not (are_numbers and retain.begin > 0 and retain.epoch > 0 and retain.epoch_offset <= retain.begin):
        raise ValueError("a retain record has an invalid number")
    parse_lists(retain.epoch_record)  # only to check it
    return retain


class Base(NamedTuple):
    """What a log needs of its dropped records. The signed root of the first kept batch covers ``edge``."""

    retain: RetentionRecord
    edge: tuple[bytes, ...]  # of the tree at the begin, as from :func:`replicad.log.tree.edge_of`

    @property
    def begin(self) -> int:
        return self.retain.begin

    def tree(self) -> Tree:
        """Return the tree over the dropped records. Raises ValueError if the edge has wrong lengths."""
        return tree_from_edge(self.begin, self.edge)

    def tiles(self) -> list[Tile]:
        """Return the tiles of the edge that a store keeps: those above tile level 0."""
        return [
            Tile(level, edge_start(self.begin, level) // TILE_WIDTH, hashes)
            for level, hashes in enumerate(self.edge)
            if level > 0 and hashes
        ]


def start_offset_of(base: Base | None) -> int:
    """Return the oldest kept offset of a log with this base, or without one."""
    return base.begin if base else 0


def tree_of(base: Base | None) -> Tree:
    """Return the tree that the first kept batch continues."""
    return base.tree() if base else Tree()


def check_base(base: Base, first: Batch, *, cluster: str, keyring: Keyring) -> tuple[Append, Tree]:
    """Check a base by its first kept batch. Return the batch's Append and the tree after it. Raises PeerError.

    The base has no signature, but only the true edge gives the signed root of that batch.

    No earlier record is left to compare epochs with, so the batch's own epoch stands in for the last one.
    """
    if first.epoch != base.retain.epoch:
        raise PeerError("epoch", f"the base is of epoch {base.retain.epoch}, and its first batch of {first.epoch}")
    return check_batch(first, tree=base.tree(), last_epoch=first.epoch, cluster=cluster, keyring=keyring)


def check_kept(offset: int, begin: int) -> None:
    """Raise OffsetExpired if the offset is below the begin."""
    if offset < begin:
        raise OffsetExpired(f"offset {offset} has expired: the log begins at offset {begin}", offset=begin)
