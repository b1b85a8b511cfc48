"""Check consecutive batches, each against the log that the earlier ones have built.

An *epoch* is the number of a master's term. Retention drops old records. The *begin* is the oldest offset that is kept,
and the *base* has the hashes that stand for the records below it. An *Append* is a batch with the ids and tree hashes
that a store writes with it.
"""

from __future__ import annotations

from replicad.log.base import Base, check_base
from replicad.log.batch import Append, Batch
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring
from replicad.log.tree import Tree


class BatchChain:
    """The end of a log whose batches have all passed :func:`replicad.log.check.check_batch`.

    A call that raises changes nothing, so the caller can try another copy of the batch.

    Attributes:
        tree: The Merkle tree over all records so far. Each batch replaces it by a new one.
        last_epoch: The epoch of the last record; 0 if there is none.
    """

    def __init__(self, *, cluster: str, keyring: Keyring, tree: Tree | None = None, last_epoch: int = 0) -> None:
        """Begin after the records of ``tree``; without one, at offset 0."""
        self._cluster = cluster
        self._keyring = keyring
        self.tree = Tree() if tree is None else tree
        self.last_epoch = last_epoch

    def add(self, batch: Batch) -> Append:
        """Check the next batch, and return it in the form that a store takes. Raises PeerError."""
        append, self.tree = check_batch(
            batch, tree=self.tree, last_epoch=self.last_epoch, cluster=self._cluster, keyring=self._keyring
        )
        self.last_epoch = batch.epoch
        return append

    def begin_at(self, base: Base, first: Batch) -> Append:
        """Start again with a log whose oldest records were dropped: its base and its first batch. Raises PeerError."""
        append, self.tree = check_base(base, first, cluster=self._cluster, keyring=self._keyring)
        self.last_epoch = first.epoch
        return append
