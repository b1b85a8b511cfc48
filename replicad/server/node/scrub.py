"""Periodically verify the entire log in the background and repair corrupt records from peers.

Corruption can go unnoticed in records that nobody reads for years. The scrub aims to find it while other nodes still
have an intact copy. To do so, it recomputes the Merkle tree from the records in small steps, reading at most
``limits.scrub_rate`` bytes per second. A rate of 0 disables the scrub. By default, the rate grows with the log.

The same background task also repairs corruption reported by readers. These repairs take place even if the scrub is
disabled, and do not wait for a running scrub to finish.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial
from pathlib import Path

from replicad.config.live import LiveConfig
from replicad.errors import CorruptionError, IdIndexCorruptionError, OffsetExpired
from replicad.files import read_with_stat, replace_atomically
from replicad.log.base import tree_of
from replicad.log.tree import Tree
from replicad.process.logger import Logger
from replicad.progress import Progress
from replicad.server.node.corruption import KnownCorruption
from replicad.server.node.repair import Fetch
from replicad.server.node.repairer import Repairer
from replicad.server.node.runtime import Runtime
from replicad.storage.store import Corruption, RepairableStore, ScrubStep

FIRST_DELAY_S = 60.0  # delay between startup and the first scrub
STEP_BYTES = 256 << 10  # bytes verified per step; occupies a reader thread for 10 to 20 ms
MIN_DEFAULT_RATE = 1 << 20  # bytes per second; a few percent of one CPU core
# By default, a scrub rests for at most this long in total. ReplicadScrubOverdue allows a week, and the remainder is for
# the work itself, for the ID index and for downtime.
MAX_DEFAULT_REST_S = 3 * 86400.0
RETRY_S = 5.0  # delay before retrying a failed repair
SCRUB_TO_REPAIR_RATIO = 9  # after failed repairs, scrub for nine times as long as they took before retrying
POSITION_NAME = "scrub-position"
SAVE_S = 600.0  # interval at which a running scrub saves its position


def rest_s(read_bytes: int, *, share: float, rate: int | None) -> float:
    """Return how long to rest after a step that has covered this share of the log's records.

    ``rate`` is in bytes per second, or None for `auto`.
    """
    if rate:
        return read_bytes / rate
    return min(read_bytes / MIN_DEFAULT_RATE, share * MAX_DEFAULT_REST_S)


class ScrubPosition:
    """The offset of an unfinished scrub. Methods block, and ignore errors because the scrub can always start over.

    Scrubbing a large log takes days. If every restart began a new scrub, the newest records might never be checked.
    """

    def __init__(self, data_dir: Path) -> None:
        self._file = data_dir / POSITION_NAME
        self.offset = 0

    def recover(self) -> None:
        """Adopt the offset saved by the previous process.

        The file is not authenticated, so it is read only at startup. Editing it therefore shortens at most one scrub.
        """
        with suppress(OSError, ValueError):
            _status, content = read_with_stat(self._file, at_most=32)
            self.offset = int(content)

    def save(self, offset: int) -> None:
        self.offset = offset
        with suppress(OSError):
            replace_atomically(self._file, b"%d\n" % offset, mode=0o600, follow_link=False)

    def clear(self) -> None:
        self.offset = 0
        with suppress(OSError):
            self._file.unlink()


class Scrubber:
    """Scans the log for corruption and repairs it.

    Only committed records are verified, because uncommitted records may still be truncated. A repair is accepted only
    if the replacement batches are consistent with the intact records before and after them.
    """

    def __init__(
        self,
        live: LiveConfig,
        runtime: Runtime,
        store: RepairableStore,
        corruption: KnownCorruption,
        *,
        fetch: Fetch,
        log: Logger,
        first_delay_s: float = FIRST_DELAY_S,
        retry_s: float = RETRY_S,
    ) -> None:
        self._live = live
        self._runtime = runtime
        self._store = store
        self._corruption = corruption
        self._log = log
        self._first_delay_s = first_delay_s
        self._retry_s = retry_s
        self._read = runtime.disk.read
        self._repairer = Repairer(live, runtime, store, corruption, fetch=fetch, log=log)
        self._position = ScrubPosition(Path(live.config.data_dir))
        self._retry_at = 0.0  # when to retry failed repairs
        live.on_replaced(corruption.noticed.set)  # the next scrub may be due now
        self.scrubbed_ms = 0  # when the last full scrub finished; 0 if none has since startup
        self.progress: Progress | None = None  # of the running scrub

    async def run(self) -> None:
        """Scrub and repair until canceled."""
        loop = asyncio.get_running_loop()
        idle_since = loop.time()
        first_due = idle_since + self._first_delay_s

        def due_at() -> float:
            # Computed each time, because a reload may change the interval.
            return min(first_due, idle_since + self._live.config.timeouts.scrub_interval_s)

        await self._read(self._position.recover)
        while True:
            await self._sleep_until(due_at())
            await self._repair_all()
            is_due = self._corruption.scrubs_needed > 0 or loop.time() >= due_at()
            if self._live.config.limits.scrub_rate != 0 and is_due:
                if self._corruption.scrubs_needed:  # the corruption may lie before the saved position
                    await self._read(self._position.clear)
                self._corruption.scrubs_needed = max(0, self._corruption.scrubs_needed - 1)
                await self._run_and_record_corruption(self._scrub())
                if self._live.config.limits.scrub_rate != 0:  # otherwise the operator has paused the scrub
                    await self._read(self._position.clear)
                self.progress = None
                idle_since = loop.time()
                first_due = math.inf  # from now on only the interval counts

    async def _repair_all(self) -> None:
        """Try to repair all known corruption."""
        self._corruption.noticed.clear()
        started_at = time.monotonic()
        if self._corruption.in_state:  # first, because the other repairs read it
            await self._repairer.repair_state()
        for offset in self._corruption.offsets:
            await self._run_and_record_corruption(self._repairer.repair(offset))
        if self._corruption.in_ids:  # after the records, from which it is rebuilt
            await self._run_and_record_corruption(self._repairer.repair_ids())
        now = time.monotonic()
        if self._corruption.is_repairable:
            self._retry_at = now + max(self._retry_s, SCRUB_TO_REPAIR_RATIO * (now - started_at))
        else:
            self._retry_at = 0.0  # repair new corruption immediately

    async def _run_and_record_corruption(self, work: Coroutine[object, object, object]) -> None:
        """Await a scrub or repair, recording any CorruptionError instead of propagating it.

        Such an error can occur when the file structure is corrupt and the end of a corrupt range cannot be found.
        """
        try:
            await work
        except CorruptionError as exc:
            self._corruption.found(exc)
        except OffsetExpired:  # retention deleted the records being read, so restart the scrub
            self._corruption.scrubs_needed = max(1, self._corruption.scrubs_needed)

    async def _sleep_until(self, due: float) -> None:
        """Sleep until ``due``, waking early for new corruption, a config change or a repair retry."""
        if self._live.config.limits.scrub_rate == 0:
            wait_s = None  # the scrub is off, so it is never due
        elif self._corruption.scrubs_needed:
            wait_s = 0.0
        else:
            wait_s = max(0.0, due - asyncio.get_running_loop().time())
        if self._corruption.is_repairable and (wait_s is None or wait_s > self._retry_s):
            wait_s = self._retry_s
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._corruption.noticed.wait()

    # --- the scrub ------------------------------------------------------------------------------------------------

    async def _scrub(self) -> None:
        """Verify all currently committed records."""
        tree = await self._read(lambda: tree_of(self._store.base()))
        first = tree.size
        until = await self._runtime.visible_size("committed")
        resumed_tree = await self._read(partial(self._tree_to_resume, range(first + 1, until)))
        if resumed_tree is not None:
            tree = resumed_tree
        from_offset = tree.size
        started_at = time.monotonic()
        saved_at = started_at
        corrupt_before = set(self._corruption.offsets)
        faults = 0
        last_fault: Corruption | None = None
        while tree.size < until:
            self.progress = Progress("scrub", tree.size - first, until - first)
            await self._repair_if_due()
            # Never save a position beyond unrepaired corruption, which the node has to find again after a restart.
            if time.monotonic() >= saved_at + SAVE_S and not self._corruption.offsets:
                await self._read(partial(self._position.save, tree.size))
                saved_at = time.monotonic()
            step = await self._scrub_step(tree, until)
            share = (step.tree.size - tree.size) / (until - first)
            tree = step.tree
            if (fault := step.fault) is not None:
                if last_fault is not None and fault.offset == last_fault.offset and fault.reason == last_fault.reason:
                    next_tree = None  # the repair did not help; avoid retrying it forever
                else:
                    next_tree = await self._repairer.repair_corruption(tree, fault)
                if next_tree is None:
                    self._log.warning("scrub_aborted", f"scrub aborted at offset {tree.size}: {fault.reason}")
                    return
                last_fault = fault
                faults += 1
                tree = next_tree
            if not await self._rest_after(step.bodies, share=share):
                return
        # The scrub's lookups may not have touched every bucket.
        if await self._repairer.repair_ids():
            await self._report_duplicates()
        self.scrubbed_ms = time.time_ns() // 1_000_000
        # A clean scrub clears earlier reports. Corruption reported during the scrub may lie in a part already checked.
        if resumed_tree is None and not faults and corrupt_before.issuperset(self._corruption.offsets):
            self._corruption.clear()
        self._log.info(
            "scrubbed",
            f"{until - from_offset} records verified",
            from_offset=from_offset,
            faults=faults,
            took_s=round(time.monotonic() - started_at, 1),
        )

    def _tree_to_resume(self, offsets: range) -> Tree | None:
        """Return the Merkle tree at the saved position, or None unless that position is usable. This blocks."""
        offset = self._position.offset
        with suppress(CorruptionError):
            if offset in offsets and (batch := self._store.find_batch(offset)):
                return self._store.tree_at(batch.first_offset)
        return None

    async def _rest_after(self, read_bytes: int, *, share: float = 1.0) -> bool:
        """Sleep as long as the scrub rate requires. Return False if a reload has turned the scrub off."""
        limits = self._live.config.limits
        if limits.scrub_rate != 0:
            await asyncio.sleep(rest_s(read_bytes, share=share, rate=limits.scrub_rate))
        return limits.scrub_rate != 0

    async def _repair_if_due(self) -> None:
        """Repair newly found corruption, because a scrub may take days and readers cannot wait that long."""
        if self._corruption.is_repairable and time.monotonic() >= self._retry_at:
            await self._repair_all()

    async def _report_duplicates(self) -> None:
        steps = self._store.duplicate_ids()
        while step := await self._read(partial(next, steps, None)):
            for duplicate in step.duplicates:
                text = f"{duplicate.reason}; a master should never allow this, so please report it as a bug"
                self._log.error("duplicate_id", text, offset=duplicate.offset)
            await self._repair_if_due()
            if not await self._rest_after(step.read_bytes):
                return

    async def _scrub_step(self, tree: Tree, until: int) -> ScrubStep:
        """Run one scrub step. Raises CorruptionError if a required ID index bucket is corrupt and cannot be rebuilt."""
        step = partial(self._store.scrub_step, tree, until=until, max_bytes=STEP_BYTES)
        try:
            return await self._read(step)
        except IdIndexCorruptionError:
            await self._repairer.repair_ids()
            return await self._read(step)
