"""Apply a node's committed erasure orders, in sequence.

No progress is stored. After a restart, every order is checked again, which makes a crash, a snapshot rollback and a
restore the same case.
"""

from __future__ import annotations

from functools import partial
from typing import Protocol

from replicad.log.erasure import NO_ORDERS, Order, Orders
from replicad.process.logger import Logger
from replicad.progress import Progress
from replicad.server.node.runtime import Runtime
from replicad.storage.erasure import find_unerased
from replicad.storage.store import ErasableStore


class DerivedData(Protocol):
    """Data outside the log that can reveal a record's content."""

    def forget(self, orders: Orders) -> None:
        """Immediately stop using anything derived from the records that these orders erased, and start deleting it."""

    def has_deleted(self, orders: Orders) -> bool:
        """Return whether that deletion has completed."""


class Eraser:
    """Applies and finishes the committed orders in the store's order book.

    Attributes:
        finished: The number of finished orders.
        progress: What the node is doing or waiting for, if it has unfinished orders.
        running: How far the current step has advanced, while it is erasing records or reclaiming space.
    """

    def __init__(self, runtime: Runtime, store: ErasableStore, derived: DerivedData, *, log: Logger) -> None:
        self._runtime = runtime
        self._store = store
        self._derived = derived
        self._log = log
        self._applied = NO_ORDERS
        self.finished = 0
        self.progress = ""
        self.running: Progress | None = None

    async def step(self) -> None:
        """Advance the orders as far as currently possible. Raises CorruptionError, DiskFullError or ServiceError."""
        try:
            committed = self._store.order_book.committed
            if self._applied != committed:
                await self._apply(committed)
            self._derived.forget(self._applied)
            if self.finished < self._applied.chain.length:
                await self._finish()
        finally:
            self.running = None

    async def _apply(self, orders: Orders) -> None:
        applied = set(self._applied)
        total = sum(len(order.offsets) for order in orders)
        done = 0
        for number, order in orders.numbered():
            if order not in applied and not await self._erase(order, number, Progress("erasure", done, total)):
                self.progress = f"order {number} is not signed by a key in erasure_keys"
                orders = orders.up_to(number - 1)
                break
            done += len(order.offsets)
        if orders != self._applied:
            self._runtime.log.evict_stored()
            self._store.applied_orders = orders
            self._applied = orders

    async def _erase(self, order: Order, number: int, before: Progress) -> bool:
        """Erase an order's records. Return False if content remains because the order is not trusted."""
        disk = self._runtime.disk
        store = self._store
        retained = range(store.begin, self._runtime.commit_on_disk)
        offsets = [offset for offset in order.offsets if offset in retained]
        steps = find_unerased(store, Orders([order]), offsets)
        while step := await disk.read(partial(next, steps, None)):
            clean, offset = step
            self.progress = f"order {number}: {clean} of {len(offsets)} records are erased"
            self.running = before._replace(done=before.done + clean)
            if offset is None:
                continue
            erasable = store.order_book.erasable  # each time, because a reload can remove a key
            if order not in erasable:
                return False
            # Verify first: erasing a corrupt record would keep the wrong digests, and destroy the means to notice.
            append = await disk.read(partial(store.verified_append, offset))
            await disk.repaired(partial(store.erase, append, erasable))
        return True

    async def _finish(self) -> None:
        disk = self._runtime.disk
        if not self._derived.has_deleted(self._applied):
            self.progress = "deleting parts of the search index"
            return
        self.progress = "reclaiming the space of expired records"
        steps = 0
        while self._store.begin and await disk.repaired(self._store.sweep):
            steps += 1
            self.running = Progress("erasure_cleanup", steps, unit="steps")
        if not await disk.written(self._store.empty_wal):
            self.progress = "the write-ahead log cannot be emptied while it is being read or the disk is full"
            return
        self.finished = self._applied.chain.length
        self.progress = ""
        self._log.info("erased", f"erasure orders up to number {self.finished} are finished", orders=self.finished)
