"""The scrub: verify the whole log slowly and regularly, and replace damaged records with another node's copy.

A disk can damage records that nobody reads for years. The scrub finds them while other nodes still have a copy. It
rebuilds the Merkle tree from the records in small steps, at no more than ``limits.scrub_rate`` bytes per second. A rate
of 0 turns it off. The same task repairs the damage that readers report, also while the scrub is off or under way.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial

from replicad.config.live import LiveConfig
from replicad.errors import CorruptionError, IdIndexCorruptionError, OffsetExpired
from replicad.log.base import tree_of
from replicad.log.tree import Tree
from replicad.node.corruption import KnownCorruption
from replicad.node.repair import Fetch
from replicad.node.repairer import Repairer
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.storage.store import Corruption, RepairableStore, ScrubStep

FIRST_DELAY_S = 60.0  # from the start of the node to its first scrub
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
        damage: KnownCorruption,
        *,
        fetch: Fetch,
        log: Logger,
        first_delay_s: float = FIRST_DELAY_S,
        retry_s: float = RETRY_S,
    ) -> None:
        self._live = live
        self._runtime = runtime
        self._store = store
        self._damage = damage
        self._log = log
        self._first_delay_s = first_delay_s
        self._retry_s = retry_s
        self._read = runtime.disk.read
        self._repairer = Repairer(live, runtime, store, damage, fetch=fetch, log=log)
        self._retry_at = 0.0  # when failed repairs are tried again
        live.on_replaced(damage.noticed.set)  # the next scrub may be due now
        self.scrubbed_ms = 0  # when the last complete scrub ended; 0 if none since the start

    async def run(self) -> None:
        """Scrub and repair until cancelled."""
        loop = asyncio.get_running_loop()
        idle_since = loop.time()
        first_due = idle_since + self._first_delay_s

        def due_at() -> float:
            # Computed each time, because a reload may change the interval.
            return min(first_due, idle_since + self._live.config.timeouts.scrub_interval_s)

        while True:
            await self._sleep_until(due_at())
            await self._repair_all()
            is_due = self._damage.scrubs_needed > 0 or loop.time() >= due_at()
            if self._live.config.limits.scrub_rate and is_due:
                self._damage.scrubs_needed = max(0, self._damage.scrubs_needed - 1)
                await self._run_and_record_damage(self._scrub())
                idle_since = loop.time()
                first_due = math.inf  # from now on only the interval counts

    async def _repair_all(self) -> None:
        """Try to repair all known damage."""
        self._damage.noticed.clear()
        began = time.monotonic()
        if self._damage.in_state:  # first, because the other repairs read it
            await self._repairer.repair_state()
        for offset in self._damage.offsets:
            await self._run_and_record_damage(self._repairer.repair(offset))
        if self._damage.in_ids:  # after the records, from which it is rebuilt
            await self._run_and_record_damage(self._repairer.repair_ids())
        now = time.monotonic()
        if self._damage.is_repairable:
            self._retry_at = now + max(self._retry_s, SCRUB_TO_REPAIR_RATIO * (now - began))
        else:
            self._retry_at = 0.0  # new damage is repaired at once

    async def _run_and_record_damage(self, work: Coroutine[object, object, object]) -> None:
        """Await ``work``, and record damage to the structure of the file, which can hide the end of a damaged range."""
        try:
            await work
        except CorruptionError as exc:
            self._damage.found(exc)
        except OffsetExpired:  # retention has dropped the records that were being read, so the scrub begins again
            self._damage.scrubs_needed = max(1, self._damage.scrubs_needed)

    async def _sleep_until(self, due: float) -> None:
        """Sleep until ``due``, new damage, a change of the config, or the next retry of failed repairs."""
        if not self._live.config.limits.scrub_rate:
            wait_s = None  # the scrub is off, so it is never due
        elif self._damage.scrubs_needed:
            wait_s = 0.0
        else:
            wait_s = max(0.0, due - asyncio.get_running_loop().time())
        if self._damage.is_repairable and (wait_s is None or wait_s > self._retry_s):
            wait_s = self._retry_s
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._damage.noticed.wait()

    # --- the scrub ------------------------------------------------------------------------------------------------

    async def _scrub(self) -> None:
        """Verify all records that are committed now."""
        tree = await self._read(lambda: tree_of(self._store.base()))
        first = tree.size
        until = await self._runtime.visible_size("committed")
        began = time.monotonic()
        damaged_before = set(self._damage.offsets)
        faults = 0
        last_fault: Corruption | None = None
        while tree.size < until:
            # A scrub may take days, and readers wait for the damaged records.
            if self._damage.is_repairable and time.monotonic() >= self._retry_at:
                await self._repair_all()
            step = await self._scrub_step(tree, until)
            for duplicate in step.duplicates:
                text = f"{duplicate.reason}; a master must never accept that, so please report it as a bug"
                self._log.error("duplicate_id", text, offset=duplicate.offset)
            tree = step.tree
            if (fault := step.fault) is not None:
                if last_fault is not None and fault.offset == last_fault.offset and fault.reason == last_fault.reason:
                    next_tree = None  # the repair did not help, and would be repeated forever
                else:
                    next_tree = await self._repairer.repair_corruption(tree, fault)
                if next_tree is None:
                    self._log.warning("scrub_aborted", f"the scrub ended at offset {tree.size}: {fault.reason}")
                    return
                last_fault = fault
                faults += 1
                tree = next_tree
            rate = self._live.config.limits.scrub_rate
            if not rate:  # a reload has turned the scrub off
                return
            await asyncio.sleep(step.bodies / rate)  # ``bodies`` is the number of bytes that the step has read
        await self._repairer.repair_ids()  # the look-ups of the steps need not have read every bucket
        self.scrubbed_ms = time.time_ns() // 1_000_000
        # A clean scrub disproves older damage. Damage that was reported meanwhile may be in a part that it had passed.
        if not faults and damaged_before.issuperset(self._damage.offsets):
            self._damage.clear()
        self._log.info(
            "scrubbed", f"{until - first} records verified", faults=faults, took_s=round(time.monotonic() - began, 1)
        )

    async def _scrub_step(self, tree: Tree, until: int) -> ScrubStep:
        """Return the next step. Raises CorruptionError if it needs a damaged bucket that cannot be rebuilt now."""
        step = partial(self._store.scrub_step, tree, until=until, max_bytes=STEP_BYTES)
        try:
            return await self._read(step)
        except IdIndexCorruptionError:
            await self._repairer.repair_ids()
            return await self._read(step)
