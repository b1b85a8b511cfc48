"""Verify batches and copy them into a new store. Used for rebuilds."""

from __future__ import annotations

from replicad.log.base import Base
from replicad.log.batch import Append, Batch
from replicad.log.chain import BatchChain
from replicad.log.keyring import Keyring
from replicad.log.tree import Tree
from replicad.storage.store import Store

#: Bytes of batch data per transaction. Writing this much takes about 20 ms.
STEP_BYTES = 4 << 20


class LogCopy:
    """Fills an empty store with consecutive batches, verifying their offsets, signatures and hashes.

    An invalid batch raises PeerError and has no effect. Writes are buffered, so the caller must finish by calling
    :meth:`flush` and then setting the store's promise and commit size. Write failures raise StorageError.
    """

    def __init__(self, store: Store, *, cluster: str, keyring: Keyring) -> None:
        self._store = store
        self._chain = BatchChain(cluster=cluster, keyring=keyring)
        self._unwritten: list[Append] = []
        self._unwritten_bytes = 0

    @property
    def tree(self) -> Tree:
        """The Merkle tree of all verified records, including those still buffered."""
        return self._chain.tree

    @property
    def last_epoch(self) -> int:
        """The epoch of the last verified record, or 0 if there is none."""
        return self._chain.last_epoch

    def start_at(self, base: Base, first: Batch) -> None:
        """Restart the copy from a log base and its first batch, discarding all records added so far."""
        append = self._chain.start_at(base, first)
        self._forget_unwritten()
        self._store.install(base, append)

    def add(self, batch: Batch) -> None:
        """Verify and buffer the next batch, flushing if the buffer is full."""
        append = self._chain.add(batch)
        self._unwritten.append(append)
        self._unwritten_bytes += len(batch.body)
        if self._unwritten_bytes >= STEP_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write all buffered batches."""
        self._store.append(self._unwritten, commit_size=0)  # 0 leaves the commit size unchanged
        self._forget_unwritten()

    def _forget_unwritten(self) -> None:
        self._unwritten = []
        self._unwritten_bytes = 0
