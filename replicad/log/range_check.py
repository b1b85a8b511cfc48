"""Verify stored batches in bulk, at a cost that does not depend on how the records were batched.

Checking a batch costs about ten times as much as hashing a record, mostly for its signature, and an application that
posts one event at a time creates one batch per event. However, each signed root covers all earlier records, so it is
enough to hash every record and to check the root and signature of a few *anchors*: the first and last batch of each
range, epoch and signer. No changed, missing or surplus record can pass.

For the other batches, only the offsets, epoch and timestamp are compared with the records. Someone who edits their
roots, signatures or boundaries and corrects the checksums therefore goes unnoticed until another node rejects the
batch during catch-up or repair. ``all_signatures`` closes that gap (docs/internals/adr/0067).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import groupby
from operator import attrgetter

from replicad.errors import PeerError
from replicad.log.batch import Append, Batch, Tile, signed_bytes
from replicad.log.block import Block
from replicad.log.body import encode_records
from replicad.log.check import check_batch, check_erased, voter_lists
from replicad.log.keyring import Keyring
from replicad.log.record import Records
from replicad.log.tree import Tree, leaf_hashes

#: The most records between two anchors, unless a single batch has more.
RANGE_RECORDS = 1024


@dataclass(frozen=True, slots=True)
class CheckedRange:
    """Consecutive verified batches.

    1. ``heads`` are the batches without their bodies, and ``block``, ``records`` and ``ids`` are their records.
    2. ``before`` and ``tree`` are the Merkle trees without and with these records.
    3. ``tiles`` has the final version of each tile that the records complete or, above level 0, extend.
    """

    heads: Sequence[Batch]
    block: Block
    records: Records
    ids: Sequence[str]
    before: Tree
    tree: Tree
    tiles: Sequence[Tile]

    @property
    def offsets(self) -> range:
        return range(self.before.size, self.tree.size)

    def head_at(self, offset: int) -> Batch:
        """Return the batch that contains this offset, without its body."""
        return self.heads[bisect_right(self.heads, offset, key=attrgetter("first_offset")) - 1]

    def tree_at(self, size: int) -> Tree:
        """Return the Merkle tree of ``size`` records, for any size from the start of the range to its end."""
        tree = self.before.copy()
        tree.append(leaf_hashes(self.records.leaves[: size - tree.size]))
        return tree

    def appends_with(self, offsets: Sequence[int]) -> Iterator[Append]:
        """Yield the batches that contain these offsets, in order. Their tiles are omitted."""
        for head in sorted(set(map(self.head_at, offsets)), key=attrgetter("first_offset")):
            records = self.block.cut(head.first_offset, head.end).records()
            ids = self.ids[head.first_offset - self.before.size : head.end - self.before.size]
            yield Append(replace(head, body=encode_records(records)), list(ids), [], records)


def runs_in(heads: Sequence[Batch]) -> list[list[Batch]]:
    """Group consecutive batches by epoch and signer. The first and last batch of each run are its anchors."""
    return [list(run) for _, run in groupby(heads, attrgetter("epoch", "signer"))]


def check_signatures(heads: Sequence[Batch], *, cluster: str, keyring: Keyring, all_signatures: bool = False) -> None:
    """Verify the signatures of the anchors among these consecutive batches, or of all. Raises PeerError."""

    def key_of(head: Batch) -> str:
        return keyring.check(head, signed_bytes(head, cluster=cluster))

    for run in runs_in(heads):
        # If the node has changed its key within the run, it may have used a third one in between, or the old one for
        # longer than allowed.
        if all_signatures or len(run) <= 2 or key_of(run[0]) != key_of(run[-1]):
            for head in run:
                key_of(head)


def check_range(
    heads: Sequence[Batch],
    block: Block,
    *,
    tree: Tree,
    last_epoch: int,
    cluster: str,
    keyring: Keyring,
    all_signatures: bool = False,
    records: Records | None = None,
) -> CheckedRange:
    """Verify that one or more batches extend ``tree``, which is left unchanged.

    Erased records are accepted, so the caller must check that an order covers them.

    Args:
        heads: The batches. Their bodies are ignored.
        block: Exactly the records of these batches.
        tree: The Merkle tree of the preceding records.
        last_epoch: The epoch of the preceding record, or 0.
        cluster: The cluster name, which is part of the signed bytes.
        keyring: The nodes' public keys, or NoKeyring if a checkpoint authenticates the records.
        all_signatures: Check every batch as replication does, instead of only the anchors.
        records: The result of ``block.records()``, if the caller has it already.

    Raises:
        PeerError: The error of :func:`replicad.log.check.check_batch` for the first invalid batch.
    """
    keyring = keyring.accepting_erased()
    records = records or block.records()
    ids = [record_id.decode("ascii", "replace") for record_id in block.ids]
    after = None
    tiles: list[Tile] = []
    if not all_signatures and _matches_heads(block, heads, size=tree.size, last_epoch=last_epoch):
        with suppress(PeerError):  # an earlier batch may be the cause, which the loop below finds
            check_erased(records, keyring)
            check_signatures(heads, cluster=cluster, keyring=keyring)
            after, tiles = _check_roots(heads, block, records, tree=tree, last_epoch=last_epoch)
    if after is None:
        after = tree
        for head in heads:
            batch = replace(head, body=encode_records(block.cut(head.first_offset, head.end).records()))
            append, after = check_batch(batch, tree=after, last_epoch=last_epoch, cluster=cluster, keyring=keyring)
            tiles += append.tiles
            last_epoch = head.epoch
    final_tiles = {(tile.level, tile.index): tile for tile in tiles}
    return CheckedRange(heads, block, records, ids, tree, after, list(final_tiles.values()))


def _matches_heads(block: Block, heads: Sequence[Batch], *, size: int, last_epoch: int) -> bool:
    """Return whether the batches are consecutive and agree with their records, which must have one leaf version."""
    version = block.arrivals[0].version
    epoch = max(last_epoch, 1)
    expected: list[tuple[int, int, int]] = []
    for head in heads:
        if head.first_offset != size or head.epoch < epoch or not 0 < head.count <= block.end - size:
            return False
        size += head.count
        epoch = head.epoch
        expected += [(version, epoch, head.time_ms)] * head.count
    has_valid_ids = all(block.ids) and b"".join(block.ids).isascii()
    return has_valid_ids and expected == [arrival[:3] for arrival in block.arrivals]


def _check_roots(
    heads: Sequence[Batch], block: Block, records: Records, *, tree: Tree, last_epoch: int
) -> tuple[Tree, list[Tile]]:
    """Hash the records, check the anchors' roots, and return the new tree and its tiles. Raises PeerError."""
    hashes = leaf_hashes(records.leaves)
    start = tree.size
    tree = tree.copy()
    tiles = []
    for run in runs_in(heads):
        if run[0].epoch > last_epoch:
            last_epoch = run[0].epoch
            first = block.cut(run[0].first_offset, run[0].first_offset + 1)
            voter_lists(run[0], first.ids[0].decode(), first.records())
        for anchor in (run[0], run[-1]):
            tiles += tree.append(hashes[tree.size - start : anchor.end - start])
            if tree.root() != anchor.root:
                raise PeerError("root", f"the batch at offset {anchor.first_offset} does not match its signed root")
    return tree, tiles
