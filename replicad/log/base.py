"""Retain records, and the base that a node keeps in place of the records that they drop (docs/understand/adr/0047).

The *begin* of a log is the oldest offset that a node keeps: 0, or that of a retain record.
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

RETAIN_PREFIX = f"{RESERVED_ID_PREFIX}retain:"


class Retain(NamedTuple):
    """The content of a retain record. A batch begins at ``begin``, and 0 <= epoch_offset <= begin."""

    begin: int
    epoch: int  # of the record at ``begin``
    epoch_offset: int  # this and the next: the first record of that epoch, which has the voters and the history
    epoch_record: bytes

    def encode(self) -> bytes:
        return json.dumps(self._asdict() | {"epoch_record": self.epoch_record.decode()}, separators=(",", ":")).encode()

    def message(self) -> Messages:
        """Return the message of its record."""
        payload, headers = self.encode(), encode_headers({TYPE_HEADER: "retain"})
        return Messages([retain_id(self.begin)], [payload], [headers], len(payload) + len(headers))

    @property
    def history(self) -> str:
        lists = parse_lists(self.epoch_record)
        return lists.history if lists else ""


def retain_id(begin: int) -> str:
    """Return the id of a retain record. These ids sort by their begins."""
    return f"{RETAIN_PREFIX}{begin:020}"


def parse_retain(payload: bytes) -> Retain:
    """Parse the payload of a retain record. Fields of later releases are ignored. Raises ValueError."""
    try:
        fields = json.loads(payload)
        found = Retain(fields["begin"], fields["epoch"], fields["epoch_offset"], fields["epoch_record"].encode())
    except (TypeError, KeyError, AttributeError, RecursionError) as exc:
        raise ValueError("it is not a retain record") from exc
    are_numbers = all(type(each) is int and 0 <= each <= MAX_INT64 for each in found[:3])
    if not (are_numbers and found.begin and found.epoch and found.epoch_offset <= found.begin):
        raise ValueError("a retain record has an invalid number")
    parse_lists(found.epoch_record)
    return found


class Base(NamedTuple):
    """What a log needs of its dropped records. The signed root of the first kept batch covers ``edge``."""

    retain: Retain
    edge: tuple[bytes, ...]  # of the tree at the begin, as from :func:`replicad.log.tree.edge_of`

    @property
    def begin(self) -> int:
        return self.retain.begin

    def tree(self) -> Tree:
        """Return the tree over the dropped records. Raises ValueError if the edge has wrong lengths."""
        return tree_from_edge(self.begin, self.edge)

    def tiles(self) -> list[Tile]:
        """Return the tiles of the edge that a store keeps: those above tile level 0."""
        levels = [(level, hashes) for level, hashes in enumerate(self.edge) if level and hashes]
        return [Tile(level, edge_start(self.begin, level) // TILE_WIDTH, hashes) for level, hashes in levels]


def begin_of(base: Base | None) -> int:
    return base.begin if base else 0


def tree_of(base: Base | None) -> Tree:
    """Return the tree that the first kept batch continues."""
    return base.tree() if base else Tree()


def check_base(base: Base, first: Batch, *, cluster: str, keyring: Keyring) -> tuple[Append, Tree]:
    """Check a base with its first kept batch, and return what :func:`check_batch` does. Raises PeerError."""
    if first.epoch != base.retain.epoch:
        raise PeerError("epoch", f"the base is of epoch {base.retain.epoch}, and its first batch of {first.epoch}")
    return check_batch(first, tree=base.tree(), last_epoch=first.epoch, cluster=cluster, keyring=keyring)


def check_kept(offset: int, begin: int) -> None:
    """Raise OffsetExpired if the offset is below the begin."""
    if offset < begin:
        raise OffsetExpired(f"offset {offset} has expired: the log begins at offset {begin}", offset=begin)
