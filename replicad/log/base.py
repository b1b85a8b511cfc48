"""Retention records and the log base (docs/internals/adr/0047).

When records expire, the master appends a retention record that advances the start offset. Nodes may then delete
everything below that offset except for the log base, which consists of:

- the right edge of the Merkle tree at the start offset, because later roots still cover the deleted records;
- the first record of the epoch that contains the start offset, because it lists the voters.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from replicad.errors import OffsetExpired, PeerError
from replicad.log.batch import Append, Batch, Tile
from replicad.log.check import check_batch
from replicad.log.erasure import OrderChain
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_ID_PREFIX, TYPE_HEADER, Messages, encode_headers
from replicad.log.tree import TILE_WIDTH, Tree, edge_start, tree_from_edge
from replicad.log.voters import parse_lists

RETENTION_PREFIX = f"{RESERVED_ID_PREFIX}retain:"


class RetentionRecord(NamedTuple):
    """A parsed retention record. ``begin`` is a batch boundary, and 0 <= epoch_offset <= begin."""

    begin: int
    epoch: int  # epoch of the record at ``begin``
    epoch_offset: int  # offset of that epoch's first record
    epoch_record: bytes  # payload of that epoch's first record
    erasures: OrderChain = OrderChain()  # the erasure records below ``begin``, whose numbers must not be reused

    def encode(self) -> bytes:
        """Encode the record's payload as compact JSON."""
        fields = self._asdict()
        fields["epoch_record"] = self.epoch_record.decode()
        if not self.erasures.length:
            del fields["erasures"]
        return json.dumps(fields, separators=(",", ":")).encode()

    def message(self) -> Messages:
        """Return the message that the master posts to append this record."""
        payload = self.encode()
        headers = encode_headers({TYPE_HEADER: "retain"})
        return Messages([retention_record_id(self.begin)], [payload], [headers], len(payload) + len(headers))

    @property
    def history(self) -> str:
        """The ID of the history that the epoch belongs to, or "" if none is recorded.

        See :class:`replicad.log.voters.EpochLists`.
        """
        lists = parse_lists(self.epoch_record)
        return lists.history if lists else ""


def retention_record_id(begin: int) -> str:
    """Return a retention record's ID. These IDs sort by start offset."""
    return f"{RETENTION_PREFIX}{begin:020}"


def parse_retention_record(payload: bytes) -> RetentionRecord:
    """Parse a retention record's payload, ignoring fields added by later releases. Raises ValueError."""
    try:
        fields = json.loads(payload)
        retain = RetentionRecord(
            fields["begin"],
            fields["epoch"],
            fields["epoch_offset"],
            fields["epoch_record"].encode(),
            OrderChain(*fields.get("erasures", ())),
        )
    except (TypeError, KeyError, AttributeError, RecursionError) as exc:
        raise ValueError("not a valid retention record") from exc
    numbers = (retain.begin, retain.epoch, retain.epoch_offset, retain.erasures.length)
    are_numbers = all(type(number) is int and 0 <= number <= MAX_INT64 for number in numbers)
    if not (are_numbers and retain.begin > 0 and retain.epoch > 0 and retain.epoch_offset <= retain.begin):
        raise ValueError("invalid offset or epoch in retention record")
    digest = retain.erasures.digest
    if not (isinstance(digest, str) and digest.isascii() and bool(digest) == bool(retain.erasures.length)):
        raise ValueError("invalid erasures in retention record")
    parse_lists(retain.epoch_record)  # validation only
    return retain


class Base(NamedTuple):
    """The log base: the state that keeps the log verifiable after retention deletes old records.

    ``edge`` is the right edge of the Merkle tree at the start offset. It is verified against the signed root of the
    first retained batch.
    """

    retain: RetentionRecord
    edge: tuple[bytes, ...]  # tree edge at the start offset; see :func:`replicad.log.tree.edge_of`

    @property
    def begin(self) -> int:
        return self.retain.begin

    def tree(self) -> Tree:
        """Return the Merkle tree of the deleted records. Raises ValueError if the edge is malformed."""
        return tree_from_edge(self.begin, self.edge)

    def tiles(self) -> list[Tile]:
        """Return the tiles on the right edge of the tree, omitting level 0 because its partial tile is not stored."""
        return [
            Tile(level, edge_start(self.begin, level) // TILE_WIDTH, hashes)
            for level, hashes in enumerate(self.edge)
            if level > 0 and hashes
        ]


def start_offset_of(base: Base | None) -> int:
    """Return the log's start offset, which is 0 if there is no log base."""
    return base.begin if base else 0


def tree_of(base: Base | None) -> Tree:
    """Return the Merkle tree as it was just before the first retained batch."""
    return base.tree() if base else Tree()


def check_base(base: Base, first: Batch, *, cluster: str, keyring: Keyring) -> tuple[Append, Tree]:
    """Verify a log base against the first retained batch.

    The log base needs no signature of its own, because only the correct Merkle tree edge can reproduce the batch's
    signed root. The batch's epoch cannot be compared with that of the preceding record, which has been deleted.

    Returns the batch's Append and the resulting tree. Raises PeerError.
    """
    if first.epoch != base.retain.epoch:
        raise PeerError(
            "epoch", f"the log base has epoch {base.retain.epoch}, but the first retained batch has epoch {first.epoch}"
        )
    return check_batch(first, tree=base.tree(), last_epoch=first.epoch, cluster=cluster, keyring=keyring)


def check_kept(offset: int, begin: int) -> None:
    """Raise OffsetExpired if ``offset`` is below the start offset."""
    if offset < begin:
        raise OffsetExpired(f"offset {offset} has expired: the log starts at offset {begin}", offset=begin)
