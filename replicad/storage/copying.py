"""Check batches and copy them into a new store: for a backup, a restore from an archive, and a rebuild.

Retention drops old records. The *begin* is the oldest offset that is kept, and the *base* has the hashes that stand for
the records below it. A node's *promise* is the highest epoch (a master's term) that it has accepted, with the master of
that epoch. The *checks of a worker* are those for a batch from the master: its offsets, signature and hashes.
"""

from __future__ import annotations

from replicad.log.base import Base
from replicad.log.batch import Append, Batch
from replicad.log.chain import BatchChain
from replicad.log.keyring import Keyring
from replicad.log.tree import Tree
from replicad.storage.store import Store

#: The bytes of bodies in one transaction. It keeps the disk busy for about 20 ms, which may delay a daemon's commit.
STEP_BYTES = 4 << 20


class LogCopy:
    """Fills an empty store with consecutive batches, each of which must pass the checks of a worker.

    A batch that fails them raises PeerError and changes nothing. The others are written in groups, so the caller must
    :meth:`flush` at the end, and then set the store's promise and commit size. Writing raises StorageError.
    """

    def __init__(self, store: Store, *, cluster: str, keyring: Keyring) -> None:
        self._store = store
        self._chain = BatchChain(cluster=cluster, keyring=keyring)
        self._unwritten: list[Append] = []
        self._unwritten_bytes = 0

    @property
    def tree(self) -> Tree:
        """The Merkle tree over all checked records, including those that are not written yet."""
        return self._chain.tree

    @property
    def last_epoch(self) -> int:
        """The epoch of the last checked record; 0 if there is none."""
        return self._chain.last_epoch

    def begin_at(self, base: Base, first: Batch) -> None:
        """Make the copy begin with this base and its first batch. They replace all records that were added before."""
        append = self._chain.begin_at(base, first)
        self._forget_unwritten()
        self._store.install(base, append)

    def add(self, batch: Batch) -> None:
        """Check the next batch, and write it now or with later ones."""
        self._unwritten.append(self._chain.add(batch))
        self._unwritten_bytes += len(batch.body)
        if self._unwritten_bytes >= STEP_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write all batches that were added."""
        self._store.append(self._unwritten, commit_size=0)  # 0 leaves it unchanged
        self._forget_unwritten()

    def _forget_unwritten(self) -> None:
        self._unwritten = []
        self._unwritten_bytes = 0
