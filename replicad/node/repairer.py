"""Repair damaged records while the node runs.

The *gap* is the range of offsets between the intact batches before and after the damage. It is filled only with batches
that fit both sides: they continue the Merkle tree before the gap, and lead to the known root after it.

The *scrub* is the regular check of all stored records. A *root* is the hash of the tree at one size; each batch has the
signed root at its end.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from replicad.config.live import LiveConfig
from replicad.errors import DamagedError, DiskFullError, PeerError, ReplicadError
from replicad.log.batch import Append
from replicad.log.body import decode_records
from replicad.log.tree import Tree, leaf_hashes
from replicad.node.damage import Damage
from replicad.node.repair import Fetch, fetch_copy
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.security.keyring import keyring_of
from replicad.storage.store import Corruption, Gap, RepairableStore


class Repairer:
    """Replaces damaged records, and clears them from ``damage``. The scrub decides when."""

    def __init__(
        self, live: LiveConfig, runtime: Runtime, store: RepairableStore, damage: Damage, *, fetch: Fetch, log: Logger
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
        self._damage.found(DamagedError(fault.reason, offset=fault.offset))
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
        # The gap stays for now. The scrub can skip it if the stored tree at its end is readable.
        with suppress(DamagedError):
            return await self._read(lambda: self._store.tree_at(gap.end))
        return None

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
        except (DamagedError, PeerError) as exc:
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
        if gap.after is None:  # no batch follows on disk
            return self._runtime.machine.log.known_root(gap.end) == tree.root()
        after = tree.copy()
        after.append(leaf_hashes(decode_records(gap.after.body).leaves))
        return after.root() == gap.after.root

    async def _replace(self, gap: Gap, appends: Sequence[Append], source: str) -> bool:
        """Write the batches into the gap, and return whether that worked. ``source`` is only for the log line."""

        def replace() -> DamagedError | None:
            try:
                self._store.replace(gap, appends)
            except DamagedError as exc:
                # The structure of the file is damaged. Raised in the writing thread, this would stop the node.
                return exc
            return None

        try:
            fault: ReplicadError | None = await self._runtime.disk.written(replace)
        except DiskFullError as exc:
            fault = exc
        if fault is not None:
            self._log_failure(gap, str(fault))
            return False
        self._damage.clear(gap.start, gap.end)
        text = f"offsets {gap.start} to {gap.end - 1} are repaired from {source}"
        self._log.warning("repaired", text, offset=gap.start, records=gap.end - gap.start)
        return True
