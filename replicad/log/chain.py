"""Verify that each batch in a sequence correctly extends the log."""

from __future__ import annotations

from collections.abc import Sequence

from replicad.log.base import Base, check_base
from replicad.log.batch import Append, Batch
from replicad.log.block import Block
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring
from replicad.log.range_check import CheckedRange, check_range
from replicad.log.record import Records
from replicad.log.tree import Tree


class BatchChain:
    """Verifies consecutive batches with :func:`replicad.log.check.check_batch` and tracks the end of the log.

    A failed call leaves the state unchanged, so the caller can retry with another copy of the batch.

    Attributes:
        tree: The Merkle tree of all records so far. It is replaced, not mutated, for each batch.
        last_epoch: The last record's epoch, or 0 if the log is empty.
    """

    def __init__(self, *, cluster: str, keyring: Keyring, tree: Tree | None = None, last_epoch: int = 0) -> None:
        """Start at the end of ``tree``, or at offset 0 by default."""
        self._cluster = cluster
        self._keyring = keyring
        self.tree = Tree() if tree is None else tree
        self.last_epoch = last_epoch

    def add(self, batch: Batch) -> Append:
        """Verify the next batch and return an Append that can be passed to the store. Raises PeerError."""
        append, self.tree = check_batch(
            batch, tree=self.tree, last_epoch=self.last_epoch, cluster=self._cluster, keyring=self._keyring
        )
        self.last_epoch = batch.epoch
        return append

    def add_range(self, heads: Sequence[Batch], block: Block, records: Records) -> CheckedRange:
        """Verify the next batches with :func:`replicad.log.range_check.check_range`. Raises PeerError."""
        checked = check_range(
            heads,
            block,
            tree=self.tree,
            last_epoch=self.last_epoch,
            cluster=self._cluster,
            keyring=self._keyring,
            records=records,
        )
        self.tree = checked.tree
        self.last_epoch = heads[-1].epoch
        return checked

    def start_at(self, base: Base, first: Batch) -> Append:
        """Restart the chain from a log base and the first retained batch. Raises PeerError."""
        append, self.tree = check_base(base, first, cluster=self._cluster, keyring=self._keyring)
        self.last_epoch = first.epoch
        return append
