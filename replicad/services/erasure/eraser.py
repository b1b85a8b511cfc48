"""Commit and apply erasure orders (:mod:`replicad.log.erasure`). This runs on every node.

An order passes through these stages:

1. *Pending*: it is in this node's file. Removing the line cancels it.
2. *Committed*: all configured nodes have reported the same line, and the master has appended its erasure record.
3. *Applied*: this node has rewritten the covered batches, and no longer serves their content from any cache or index.
4. *Finished*: the content is also gone from the index files, the write-ahead log and rows that retention had hidden.

No progress is stored. After a restart, every order is checked again, which makes a crash, a snapshot rollback and a
restore the same case. Since the content may have come back, the node rejects reads until the orders that it started
with are applied or canceled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Protocol

from replicad.config.live import LiveConfig
from replicad.core.effects import State
from replicad.core.master import Master
from replicad.errors import PeerError, ServiceError
from replicad.log.erasure import NO_ORDERS, OrderChain, Orders
from replicad.log.record import Messages
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.progress import Progress
from replicad.storage.erasure import first_unerased, logged_orders
from replicad.storage.store import ErasableStore

REPORTED_ORDERS = 64  # bounds the status response; further pending orders are committed in later rounds
STEP_RECORDS = 64  # records checked per read, so that other readers are not delayed


class DerivedData(Protocol):
    """Data outside the log that can reveal a record's content."""

    def forget(self, orders: Orders) -> None:
        """Immediately stop using anything derived from the records that these orders erased, and start deleting it."""

    def has_deleted(self, orders: Orders) -> bool:
        """Return whether that deletion has completed."""


class Eraser:
    """Moves this node's orders through their stages.

    Attributes:
        logged: The erasure records that are committed on this node's disk.
        committed: The orders on which this node's file and ``logged`` agree.
        finished: The number of finished orders.
        progress: What the node is doing or waiting for, if it has unfinished orders.
        running: How far the current step has advanced, while it is erasing records or reclaiming space.
    """

    def __init__(
        self,
        live: LiveConfig,
        runtime: Runtime,
        store: ErasableStore,
        derived: DerivedData,
        *,
        pending_on: Callable[[str], Awaitable[Sequence[str]]],
        append: Callable[[Messages], Awaitable[None]],
        log: Logger,
    ) -> None:
        """``pending_on`` fetches a node's :attr:`pending_digests`. ``append`` posts and waits for the commit."""
        self._live = live
        self._runtime = runtime
        self._store = store
        self._derived = derived
        self._pending_on = pending_on
        self._append = append
        self._log = log
        self._at_startup = live.config.orders
        self._searched_size = 0  # the commit size up to which ``logged`` is complete
        self._applied = NO_ORDERS
        self.logged = OrderChain()
        self.committed = NO_ORDERS
        self.finished = 0
        self.progress = ""
        self.running: Progress | None = None
        self._use_file()
        live.on_replaced(self._use_file)

    def _use_file(self) -> None:
        self._store.accepted_orders = self._live.config.orders

    @property
    def differs(self) -> bool:
        """Whether the log contains an order that is missing from this node's file, or differs from it."""
        return not self._live.config.orders.starts_with(self.logged)

    @property
    def pending_digests(self) -> list[str]:
        """The chain digests of the next orders that this node agrees to commit."""
        orders = self._live.config.orders
        numbers = range(self.logged.length + 1, len(orders) + 1)
        return [orders.chain(number).digest for number in numbers[:REPORTED_ORDERS]]

    @property
    def blocks_reads(self) -> bool:
        """Whether an order that the node started with has been neither applied nor canceled."""
        return len(self._applied) < min(len(self._at_startup), len(self._live.config.orders))

    async def step(self) -> None:
        """Advance the orders as far as currently possible. Raises CorruptionError, DiskFullError or ServiceError."""
        try:
            await self._advance()
        finally:
            self.running = None

    async def _advance(self) -> None:
        await self._find_committed()
        if self._applied != self.committed:
            await self._apply(self.committed)
        self._derived.forget(self._applied)
        self._at_startup = self._at_startup.first(len(self._live.config.orders))  # canceled numbers can be reused
        if self.finished < len(self._applied):
            await self._finish()
        if self.pending_digests and not self.differs:
            await self._propose()

    async def _find_committed(self) -> None:
        runtime = self._runtime
        size = runtime.log.commit_size
        if size != self._searched_size:
            logged = await runtime.disk.read(partial(logged_orders, self._store, size=size, known=self.logged))
            if logged != self.logged and await runtime.visible_size("committed") < size:
                return  # the commit must be on disk before anything is erased
            self.logged = logged
            self._searched_size = size
        if not self.differs:
            self.committed = self._live.config.orders.first(self.logged.length)

    async def _apply(self, orders: Orders) -> None:
        self._store.committed_orders = orders
        numbers = range(len(self._applied) + 1, len(orders) + 1)
        total = sum(len(order.offsets) for order in orders)
        listed = sum(len(order.offsets) for order in self._applied)  # up to and including the current order
        for number in numbers:
            listed += len(orders.order(number).offsets)
            retained = range(self._store.begin, self._runtime.commit_on_disk)
            offsets = [offset for offset in orders.order(number).offsets if offset in retained]
            done = 0
            while done < len(offsets):
                self.progress = f"order {number}: {done} of {len(offsets)} records are erased"
                self.running = Progress("erasure", listed - len(offsets) + done, total)
                chunk = offsets[done : done + STEP_RECORDS]
                offset = await self._runtime.disk.read(partial(first_unerased, self._store, orders, chunk))
                if offset is None:
                    done += len(chunk)
                else:
                    await self._rewrite_batch(offset)
                    done += chunk.index(offset) + 1
        self._runtime.log.evict_stored()
        self._store.applied_orders = orders
        self._applied = orders

    async def _rewrite_batch(self, offset: int) -> None:
        """Erase all covered records in the batch that contains ``offset``, in one transaction."""
        # Verify first: erasing a corrupt record would keep the wrong digests, and destroy the means to notice.
        append = await self._runtime.disk.read(partial(self._store.verified_append, offset))
        await self._runtime.disk.repaired(partial(self._store.erase, append))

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
        self.finished = len(self._applied)
        self.progress = ""
        self._log.info("erased", f"erasure orders up to number {self.finished} are finished", orders=self.finished)

    async def _propose(self) -> None:
        """On the master, append the erasure records of the orders that all nodes have."""
        machine = self._runtime.machine
        if not (isinstance(machine, Master) and machine.state is State.OPEN):
            self.progress = f"waiting for order {self.logged.length + 1} to appear in this node's log"
            return
        config = self._live.config
        peers = [node.name for node in config.nodes if node.name != config.node]
        reports = await asyncio.gather(*map(self._pending_or_nothing, peers))
        orders = self._live.config.orders  # a reload may have canceled an order in the meantime
        for number, digest in enumerate(self.pending_digests, start=self.logged.length + 1):
            missing = [peer for peer, digests in zip(peers, reports, strict=True) if digest not in digests]
            if missing:
                self.progress = f"order {number} has not been confirmed by {', '.join(missing)}"
                return
            if self.differs or self._live.config.orders != orders:
                return
            await self._append(orders.order(number).message(number))

    async def _pending_or_nothing(self, name: str) -> Sequence[str]:
        try:
            return await self._pending_on(name)
        except (ServiceError, PeerError):
            return ()
