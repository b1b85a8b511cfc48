"""Repair corrupt records while the node is running.

The corrupt range between two intact batches is called the *gap*. Replacement batches are accepted only if they extend
the Merkle tree of the records before the gap and reproduce the known root after the gap.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from replicad.config.live import LiveConfig
from replicad.errors import CorruptionError, DiskFullError, IdIndexCorruptionError, PeerError, ReplicadError
from replicad.log.batch import Append
from replicad.log.body import decode_records
from replicad.log.tree import TILE_WIDTH, Tree, edge_start, leaf_hashes
from replicad.process.logger import Logger
from replicad.security.keyring import keyring_of
from replicad.server.node.corruption import KnownCorruption
from replicad.server.node.repair import Fetch, fetch_copy
from replicad.server.node.runtime import Runtime
from replicad.storage.store import Corruption, Gap, RepairableStore


class Repairer:
    """Replaces corrupt records at the scrubber's request and clears them from ``corruption``."""

    def __init__(
        self,
        live: LiveConfig,
        runtime: Runtime,
        store: RepairableStore,
        corruption: KnownCorruption,
        *,
        fetch: Fetch,
        log: Logger,
    ) -> None:
        self._live = live
        self._runtime = runtime
        self._store = store
        self._corruption = corruption
        self._fetch = fetch
        self._log = log
        self._read = runtime.disk.read

    async def repair_corruption(self, tree: Tree, fault: Corruption) -> Tree | None:
        """Repair corruption found by the scrub. ``tree`` is the Merkle tree of the preceding intact records.

        Returns the Merkle tree from which to resume the scrub, or None if the scrub cannot continue.
        """
        self._corruption.found(CorruptionError(fault.reason, offset=fault.offset))
        if fault.append is not None:
            # The batch is intact and only its derived data is corrupt. Rewriting the batch regenerates that data.
            batch = fault.append.batch
            gap = Gap(batch.first_offset, batch.end, batch.epoch, None)
            if not await self._replace(gap, [fault.append], f"the node's own records: {fault.reason}"):
                return None
            self._corruption.clear(fault.offset, fault.offset + 1)
            return tree
        gap = await self._read(lambda: self._store.gap_at(fault.offset))
        tree_before_gap = tree if gap.start == tree.size else None
        if await self.repair(fault.offset, before=tree_before_gap):
            return tree
        return await self._read(lambda: self._tree_after(gap))  # not repaired yet, so the scrub skips the gap

    def _tree_after(self, gap: Gap) -> Tree | None:
        """Return the earliest Merkle tree that can be loaded after the corrupt range, or None if there is none.

        Loading a tree recomputes its last tile from the records. If that tile includes corrupt records, a batch
        boundary in a later tile is tried instead.
        """
        size = gap.end
        while True:
            try:
                return self._store.tree_at(size)
            except CorruptionError as exc:
                if exc.offset is None:
                    return None
            last_of_tile = edge_start(size, 0) + TILE_WIDTH - 1
            next_size = self._store.next_intact(last_of_tile)
            if next_size <= size:  # the log ends in this tile
                return None
            size = next_size

    async def repair_state(self) -> None:
        """Rewrite the promise and log sizes from the store's in-memory copy."""
        fault = await self._write(self._store.repair_state)
        if fault is not None:
            self._log.warning("not_repaired", f"the stored promise is corrupt and not repaired yet: {fault}")
            return
        self._corruption.clear_state()
        self._log.warning("repaired", "the stored promise was repaired from memory")

    async def repair_ids(self) -> bool:
        """Check every ID index bucket, rebuild the corrupt ones, and return whether all are now intact.

        Raises CorruptionError if a record needed for the rebuild is corrupt.
        """
        rebuilt: set[int] = set()
        while True:
            repair = await self._read(self._store.id_repair)
            while await self._read(repair.step):
                if not self._corruption.in_ids and repair.rows:
                    self._corruption.found(IdIndexCorruptionError(repair.rows[0]))
            if not repair.rows:
                break
            if rebuilt.isdisjoint(repair.rows):
                fault = await self._write(repair.write)
            else:
                fault = CorruptionError(
                    "an ID index bucket is still corrupt after being rebuilt; "
                    "stop the node and run `replicad-cli rebuild`"
                )
            if fault is not None:
                self._log.warning("not_repaired", f"the ID index is corrupt and not repaired yet: {fault}")
                return False
            rebuilt.update(repair.rows)
        self._corruption.clear_ids()
        if rebuilt:
            text = "the ID index was repaired from the node's own records"
            self._log.warning("repaired", text, buckets=len(rebuilt))
        return True

    async def repair(self, offset: int, *, before: Tree | None = None) -> bool:
        """Replace the corrupt records around ``offset`` and return whether the repair succeeded.

        ``before`` is the tree of the preceding intact records, if known.
        """
        gap = await self._read(lambda: self._store.gap_at(offset))
        if gap.start >= gap.end:  # the record was deleted or truncated
            self._corruption.clear(offset, offset + 1)
            return True
        try:
            if gap.end > await self._runtime.visible_size("committed"):
                raise PeerError(
                    "gap",
                    f"offsets {gap.start} to {gap.end - 1} cannot be repaired, because they are not committed yet",
                )
            tree = before if before is not None else await self._read(lambda: self._store.tree_at(gap.start))
        except (CorruptionError, PeerError) as exc:
            self._log_failure(gap, str(exc))
            return False
        try:
            source, appends = await fetch_copy(
                gap,
                tree,
                config=self._live.config,
                keyring=keyring_of(self._live.config, lambda: self._store.order_book),
                fetch=self._fetch,
                accept=lambda after: self._fits_next_batch(after, gap),
            )
        except PeerError as exc:
            self._log_failure(gap, str(exc))
            return False
        return await self._replace(gap, appends, source)

    def _log_failure(self, gap: Gap, why: str) -> None:
        text = f"offsets {gap.start} to {gap.end - 1} are corrupt and not repaired yet: {why}"
        self._log.warning("not_repaired", text, offset=gap.start)

    def _fits_next_batch(self, tree: Tree, gap: Gap) -> bool:
        """Return whether the repaired Merkle tree is consistent with a known root at or after the end of ``gap``."""
        if tree.root() == gap.root:  # no need for the next batch, which may also have been tampered with
            return True
        if gap.after is None:  # no batch follows on disk
            return self._runtime.machine.log.known_root(gap.end) == tree.root()
        after = tree.copy()
        after.append(leaf_hashes(decode_records(gap.after.body).leaves))
        return after.root() == gap.after.root

    async def _replace(self, gap: Gap, appends: Sequence[Append], source: str) -> bool:
        """Overwrite the corrupt range with the batches and return True on success. ``source`` is only for logging."""
        fault = await self._write(lambda: self._store.replace(gap, appends))
        if fault is not None:
            self._log_failure(gap, str(fault))
            return False
        self._corruption.clear(gap.start, gap.end)
        text = f"offsets {gap.start} to {gap.end - 1} were repaired from {source}"
        self._log.warning("repaired", text, offset=gap.start, records=gap.end - gap.start)
        return True

    async def _write(self, change: Callable[[], None]) -> ReplicadError | None:
        """Run ``change`` in the writer thread and return the error, if any."""
        try:
            await self._runtime.disk.repaired(change)
        except (CorruptionError, DiskFullError) as exc:
            return exc
        return None
