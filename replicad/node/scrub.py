"""The scrub: verify the whole log slowly and regularly, and replace damaged records with another node's copy."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine, Sequence
from contextlib import suppress

from replicad.config.live import LiveConfig
from replicad.errors import DamagedError, DiskFullError, OffsetExpired, PeerError, ReplicadError
from replicad.log.base import tree_of
from replicad.log.batch import Append
from replicad.log.body import decode_records
from replicad.log.tree import Tree, leaf_hashes
from replicad.node.damage import Damage
from replicad.node.repair import Fetch, fetch_copy
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.security.keyring import keyring_of
from replicad.storage.store import Corruption, Gap, RepairableStore, ScrubStep

FIRST_DELAY_S = 60.0  # delay after a start
STEP_BYTES = 64 << 10  # verified at a time, in a few milliseconds of a reading thread
RETRY_S = 5.0  # until a failed repair is tried again
SCRUB_TO_REPAIR_RATIO = 9  # after failed repairs, scrub for nine times as long as they took before retrying


class Scrubber:
    """Runs the scrub and the repairs. It verifies only committed records, which are never truncated.

    Records are replaced only by batches that fit between the intact records before and after them.
    """

    def __init__(
        self,
        live: LiveConfig,
        runtime: Runtime,
        store: RepairableStore,
        damage: Damage,
        *,
        fetch: Fetch,
        log: Logger,
    ) -> None:
        self._live, self._runtime, self._store, self._damage = live, runtime, store, damage
        self._read = runtime.disk.read
        self._fetch, self._log = fetch, log
        self._retry_at = 0.0  # when failed repairs are tried again
        live.on_replaced(damage.noticed.set)  # the next scrub may be due now
        self.scrubbed_ms = 0  # when the last complete scrub ended; 0 if none since the start

    async def run(self) -> None:
        """Scrub and repair until cancelled."""
        loop = asyncio.get_running_loop()
        since, wait_s = loop.time(), FIRST_DELAY_S
        while True:
            await self._sleep_until(since + min(wait_s, self._live.config.timeouts.scrub_interval_s))
            await self._repair_all()
            interval_s = self._live.config.timeouts.scrub_interval_s
            is_due = self._damage.scrubs_needed or loop.time() >= since + min(wait_s, interval_s)
            if self._live.config.limits.scrub_rate and is_due:
                self._damage.scrubs_needed = max(0, self._damage.scrubs_needed - 1)
                await self._recording_damage(self._scrub())
                since, wait_s = loop.time(), float("inf")

    async def _repair_all(self) -> None:
        """Try to repair all known damage."""
        self._damage.noticed.clear()
        began = time.monotonic()
        for offset in self._damage.offsets:
            await self._recording_damage(self._repair(offset))
        now = time.monotonic()
        self._retry_at = now + max(RETRY_S, SCRUB_TO_REPAIR_RATIO * (now - began)) if self._damage.offsets else 0.0

    async def _recording_damage(self, work: Coroutine[object, object, object]) -> None:
        """Await ``work``, and record damage to the structure of the file, which can hide the end of a damaged range."""
        try:
            await work
        except DamagedError as exc:
            self._damage.found(exc)
        except OffsetExpired:  # retention has overtaken it, so it begins again
            self._damage.scrubs_needed = max(1, self._damage.scrubs_needed)

    async def _sleep_until(self, due: float) -> None:
        """Sleep until ``due``, new damage, a change of the config, or the next retry of failed repairs."""
        left_s = 0.0 if self._damage.scrubs_needed else due - asyncio.get_running_loop().time()
        wait_s = max(0.0, left_s) if self._live.config.limits.scrub_rate else None
        if self._damage.offsets:
            wait_s = min(RETRY_S, RETRY_S if wait_s is None else wait_s)
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._damage.noticed.wait()

    # --- the scrub ------------------------------------------------------------------------------------------------

    async def _scrub(self) -> None:
        """Verify all records that are committed now."""
        tree = await self._read(lambda: tree_of(self._store.base()))
        first, until, began = tree.size, await self._runtime.visible_size("committed"), time.monotonic()
        known, faults, met = set(self._damage.offsets), 0, (-1, "")
        while tree.size < until:
            # A scrub may take days, and readers wait for the damaged records.
            if self._damage.offsets and time.monotonic() >= self._retry_at:
                await self._repair_all()
            step = await self._scrub_step(tree, until)
            tree = step.tree
            if step.fault is not None:
                fault = (step.fault.offset, step.fault.reason)
                again, met = met == fault, fault
                passed = None if again else await self._repair_found(tree, step.fault)
                if passed is None:
                    self._log.warning("scrub_aborted", f"the scrub ended at offset {tree.size}: {met[1]}")
                    return
                faults, tree = faults + 1, passed
            rate = self._live.config.limits.scrub_rate
            if not rate:
                return
            await asyncio.sleep(step.bodies / rate)
        self.scrubbed_ms = time.time_ns() // 1_000_000
        if not faults and known.issuperset(self._damage.offsets):  # else new damage may be in a verified part
            self._damage.clear()
        self._log.info(
            "scrubbed", f"{until - first} records verified", faults=faults, took_s=round(time.monotonic() - began, 1)
        )

    async def _scrub_step(self, tree: Tree, until: int) -> ScrubStep:
        return await self._read(lambda: self._store.scrub_step(tree, until=until, max_bytes=STEP_BYTES))

    async def _repair_found(self, tree: Tree, fault: Corruption) -> Tree | None:
        """Repair damage that the scrub has found. ``tree`` covers the intact records before it.

        Return the tree to continue from; None if the scrub cannot continue.
        """
        self._damage.found(DamagedError(fault.reason, offset=fault.offset))
        if fault.append is not None:
            batch = fault.append.batch
            gap = Gap(batch.first_offset, batch.end, batch.epoch, None)
            if not await self._replace(gap, [fault.append], f"the node's own records: {fault.reason}"):
                return None
            self._damage.clear(fault.offset, fault.offset + 1)
            return tree
        gap = await self._read(lambda: self._store.gap_at(fault.offset))
        if await self._repair(fault.offset, before=tree if gap.start == tree.size else None):
            return tree
        with suppress(DamagedError):
            return await self._read(lambda: self._store.tree_at(gap.end))
        return None

    # --- repair ---------------------------------------------------------------------------------------------------

    async def _repair(self, offset: int, *, before: Tree | None = None) -> bool:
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
            return self._not_repaired(gap, str(exc))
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
            return self._not_repaired(gap, str(exc))
        return await self._replace(gap, appends, source)

    def _not_repaired(self, gap: Gap, why: str) -> bool:
        text = f"offsets {gap.start} to {gap.end - 1} are damaged and not repaired yet: {why}"
        self._log.warning("not_repaired", text, offset=gap.start)
        return False

    def _fits_next_batch(self, tree: Tree, gap: Gap) -> bool:
        """Return whether the intact records after the gap, on disk or in memory, continue this tree."""
        if gap.after is None:
            return self._runtime.machine.log.known_root(gap.end) == tree.root()
        after = tree.copy()
        after.append(leaf_hashes(decode_records(gap.after.body).leaves))
        return after.root() == gap.after.root

    async def _replace(self, gap: Gap, appends: Sequence[Append], source: str) -> bool:
        def replace() -> DamagedError | None:
            try:
                self._store.replace(gap, appends)
            except DamagedError as exc:  # the structure of the file is damaged
                return exc
            return None

        try:
            fault: ReplicadError | None = await self._runtime.disk.written(replace)
        except DiskFullError as exc:
            fault = exc
        if fault is not None:
            return self._not_repaired(gap, str(fault))
        self._damage.clear(gap.start, gap.end)
        text = f"offsets {gap.start} to {gap.end - 1} are repaired from {source}"
        self._log.warning("repaired", text, offset=gap.start, records=gap.end - gap.start)
        return True
