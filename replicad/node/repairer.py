"""Repair damaged records while the node runs.

The *gap* is the range of offsets between the intact batches before and after the damage. It is filled only with batches
that fit both sides: they continue the Merkle tree before the gap, and lead to the known root after it.

The *scrub* is the regular check of all stored records. A *root* is the hash of the tree at one size; each batch has the
signed root at its end.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from replicad.config.live import LiveConfig
from replicad.errors import CorruptionError, DiskFullError, IdIndexCorruptionError, PeerError, ReplicadError
from replicad.log.batch import Append
from replicad.log.body import decode_records
from replicad.log.tree import TILE_WIDTH, Tree, edge_start, leaf_hashes
from replicad.node.corruption import KnownCorruption
from replicad.node.repair import Fetch, fetch_copy
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.security.keyring import keyring_of
from replicad.storage.store import Corruption, Gap, RepairableStore


class Repairer:
    """Replaces damaged records, and clears them from ``damage``. The scrub decides when."""

    def __init__(
        self,
        live: LiveConfig,
        runtime: Runtime,
        store: RepairableStore,
        damage: KnownCorruption,
        *,
        fetch: Fetch,
        log: Logger,
    ) -> None:
        self._live = live
        self._runtime = runtime
        self._store = store
        self._damage = damage
        self._fetch = fetch
        self._log = log
        self._read = runtime.disk.read

    async def repair_corruption(self, tree: Tree, fault: Corruption) -> Tree | None:
        """Repair damage that the scrub has found. ``tree`` covers the intact records before it.

        Return the tree to continue from; None if the scrub cannot continue.
        """
        self._damage.found(CorruptionError(fault.reason, offset=fault.offset))
        if fault.append is not None:
            # The batch is intact, and only data derived from it is damaged. Writing it again rebuilds that data.
            batch = fault.append.batch
            gap = Gap(batch.first_offset, batch.end, batch.epoch, None)
            if not await self._replace(gap, [fault.append], f"the node's own records: {fault.reason}"):
                return None
            self._damage.clear(fault.offset, fault.offset + 1)
            return tree
        gap = await self._read(lambda: self._store.gap_at(fault.offset))
        tree_before_gap = tree if gap.start == tree.size else None
        if await self.repair(fault.offset, before=tree_before_gap):
            return tree
        return await self._read(lambda: self._tree_after(gap))  # the gap stays for now, so the scrub skips it

    def _tree_after(self, gap: Gap) -> Tree | None:
        """Return the tree at the end of the first batch after the gap at which it can be read; None if there is none.

        The hashes of a tree's last tile are computed from the records, so that tile must have no damaged ones.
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
        """Write the node's promise and the log's sizes again. The store has them in memory."""
        fault = await self._write(self._store.repair_state)
        if fault is not None:
            self._log.warning("not_repaired", f"the stored promise is damaged and not repaired yet: {fault}")
            return
        self._damage.clear_state()
        self._log.warning("repaired", "the stored promise is repaired from the node's memory")

    async def repair_ids(self) -> bool:
        """Check all buckets of the index of ids, and rebuild the damaged ones. Return whether all are intact then.

        Raises CorruptionError if a record that this needs is damaged.
        """
        rebuilt: set[int] = set()
        while True:
            repair = await self._read(self._store.id_repair)
            while await self._read(repair.step):
                if not self._damage.in_ids and repair.rows:
                    self._damage.found(IdIndexCorruptionError(repair.rows[0]))
            if not repair.rows:
                break
            if rebuilt.isdisjoint(repair.rows):
                fault = await self._write(repair.write)
            else:
                fault = CorruptionError(
                    "a rebuilt bucket is damaged again; stop the node and run `replicad-cli rebuild`"
                )
            if fault is not None:
                self._log.warning("not_repaired", f"the index of ids is damaged and not repaired yet: {fault}")
                return False
            rebuilt.update(repair.rows)
        self._damage.clear_ids()
        if rebuilt:
            text = "the index of ids is repaired from the node's own records"
            self._log.warning("repaired", text, buckets=len(rebuilt))
        return True

    async def repair(self, offset: int, *, before: Tree | None = None) -> bool:
        """Replace the damaged records around ``offset``; return whether that was done.

        ``before`` is the tree over the intact records before them, if known.
        """
        gap = await self._read(lambda: self._store.gap_at(offset))
        if gap.start >= gap.end:  # the record was dropped, or truncated
            self._damage.clear(offset, offset + 1)
            return True
        try:
            if gap.end > await self._runtime.visible_size("committed"):
                raise PeerError("gap", f"offsets {gap.start} to {gap.end - 1} are not committed yet")
            tree = before if before is not None else await self._read(lambda: self._store.tree_at(gap.start))
        except (CorruptionError, PeerError) as exc:
            self._log_failure(gap, str(exc))
            return False
        try:
            source, appends = await fetch_copy(
                gap,
                tree,
                config=self._live.config,
                keyring=keyring_of(self._live.config),
                fetch=self._fetch,
                accept=lambda after: self._fits_next_batch(after, gap),
            )
        except PeerError as exc:
            self._log_failure(gap, str(exc))
            return False
        return await self._replace(gap, appends, source)

    def _log_failure(self, gap: Gap, why: str) -> None:
        text = f"offsets {gap.start} to {gap.end - 1} are damaged and not repaired yet: {why}"
        self._log.warning("not_repaired", text, offset=gap.start)

    def _fits_next_batch(self, tree: Tree, gap: Gap) -> bool:
        """Return whether the intact records after the gap, on disk or in memory, continue this tree."""
        if tree.root() == gap.root:  # the next batch is not needed then; it may have been edited, too
            return True
        if gap.after is None:  # no batch follows on disk
            return self._runtime.machine.log.known_root(gap.end) == tree.root()
        after = tree.copy()
        after.append(leaf_hashes(decode_records(gap.after.body).leaves))
        return after.root() == gap.after.root

    async def _replace(self, gap: Gap, appends: Sequence[Append], source: str) -> bool:
        """Write the batches into the gap, and return whether that worked. ``source`` is only for the log line."""
        fault = await self._write(lambda: self._store.replace(gap, appends))
        if fault is not None:
            self._log_failure(gap, str(fault))
            return False
        self._damage.clear(gap.start, gap.end)
        text = f"offsets {gap.start} to {gap.end - 1} are repaired from {source}"
        self._log.warning("repaired", text, offset=gap.start, records=gap.end - gap.start)
        return True

    async def _write(self, change: Callable[[], None]) -> ReplicadError | None:
        """Make a change in the writing thread. Return why it has failed, if it has."""

        def write() -> CorruptionError | None:
            try:
                change()
            except CorruptionError as exc:
                # The structure of the file is damaged. Raised in the writing thread, this would stop the node.
                return exc
            return None

        try:
            return await self._runtime.disk.written(write)
        except DiskFullError as exc:
            return exc
