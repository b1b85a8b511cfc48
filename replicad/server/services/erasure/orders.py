"""Keep a node's order book up to date, and on the master, commit the pending orders.

Orders reach the book from clients, from the log and from peers, which are polled. Replication itself carries an order
only in its erasure record. A node that is behind receives erased records before that, so it rejects them until it has
polled a peer for the order, and the master then sends them again.

A key can be removed at any moment, and a node that rejects an erasure record stops replicating. Therefore:

1. The master appends the record only after a majority of the voters has stored the order.
2. A node accepts the record of an order that it has stored, even if it no longer trusts the key.
3. A node that missed the order stores it once it sees that a majority has, which no single node can fake.

None of this erases anything: for that, a node still needs a signature by one of its current keys.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import compress

from replicad.config.model import Config
from replicad.core.effects import State
from replicad.core.worker import Worker
from replicad.errors import (
    BadRequest,
    CorruptionError,
    DiskFullError,
    KeyFileError,
    PeerError,
    ServiceError,
    StorageFull,
)
from replicad.log.erasure import Order, decode_order
from replicad.log.order_book import MAX_BOOK_BYTES, ErasureKeys, OrderBook
from replicad.security.order_files import order_book_of
from replicad.server.services.context import NodeContext
from replicad.server.services.repair import RepairClient
from replicad.server.services.service import run_together
from replicad.storage.erasure import logged_orders, save_orders
from replicad.storage.store import ErasableStore

CHECK_S = 0.25
POLL_S = 5.0  # between polls of a peer
BEHIND_POLL_S = 0.5  # the same, while this node may be waiting for an order
CONFIRM_S = 3.0  # a node that takes longer to report its orders or keys is treated as down


class OrderKeeper:
    """The only writer of the store's order book while the node is running.

    Attributes:
        logged: The chain of the erasure records that are committed on this node's disk.
        obstacle: Why the pending orders are not committed or stored yet, if known.
    """

    def __init__(self, node: NodeContext, store: ErasableStore, *, changed: Callable[[], None]) -> None:
        """``changed`` is called whenever the node has learned of another order."""
        self._node = node
        self._store = store
        self._changed = changed
        self._updating = asyncio.Lock()
        self._config: Config | None = None  # the config that the book's keys come from
        # The orders on disk. At startup, they may lack ones that the book has taken from the log.
        self._saved: Sequence[bytes] | None = None
        self._searched_size = 0  # the commit size up to which the book has the log's orders
        self._peer_digests: dict[str, str] = {}  # the peers' books as of the last merge
        self._peer_orders: dict[str, set[Order]] = {}  # the orders in those books that were not committed here
        self.logged = store.order_book.committed.chain
        self.obstacle = ""

    @property
    def _peers(self) -> list[str]:
        config = self._node.config
        return [node.name for node in config.nodes if node.name != config.node]

    @property
    def is_replication_stopped(self) -> bool:
        """Whether this node has rejected the master's next batch because of an erasure."""
        machine = self._node.runtime.machine
        return isinstance(machine, Worker) and machine.rejects_erasure

    def _is_majority(self, names: Collection[str]) -> bool:
        voters = sum(node.voter for node in self._node.config.nodes if node.name in names)
        return voters >= self._node.runtime.machine.settings.commit_quorum

    def _peers_with(self, order: Order) -> set[str]:
        return {name for name, orders in self._peer_orders.items() if order in orders}

    async def run(self) -> None:
        await run_together(self._follow_log(), *map(self._follow_peer, self._peers))

    async def submit(self, encoded: Sequence[bytes], principal: str) -> list[int]:
        """Store a client's orders and return their numbers, which are 0 while pending. Raises ServiceError."""
        config = self._node.config
        keys = ErasureKeys(config.cluster, config.erasure_keys)
        orders = await self._node.runtime.disk.compute(partial(_signed_orders, encoded, keys), principal)
        known = self._store.order_book.orders
        if sum(len(order.line) for order in {*known, *orders}) > MAX_BOOK_BYTES:
            raise BadRequest(f"the erasure orders would exceed {MAX_BOOK_BYTES >> 20} MiB; select fewer records")
        try:
            await self._use_config()
            await self._update(lambda book: book.including(orders))
        except (CorruptionError, DiskFullError) as exc:
            raise StorageFull(f"{config.node} cannot store the order: {exc}") from exc
        numbers = {order: number for number, order in self._store.order_book.committed.numbered()}
        return [numbers.get(order, 0) for order in orders]

    async def _update(self, change: Callable[[OrderBook], OrderBook]) -> None:
        """Replace the book. Its orders are on disk before they are used. Raises CorruptionError or DiskFullError."""
        # If a canceled caller released the lock before its write, that write could undo the next update.
        await asyncio.shield(self._update_locked(change))

    async def _update_locked(self, change: Callable[[OrderBook], OrderBook]) -> None:
        async with self._updating:
            former = self._store.order_book
            book = await asyncio.to_thread(change, former)
            is_same = await asyncio.to_thread(lambda: book.digest == former.digest)
            if is_same:
                self._store.use_orders(book)  # a change of keys must not depend on the disk
            if not is_same or self._saved is None:
                await self._node.runtime.disk.repaired(partial(save_orders, self._store, book, saved=self._saved or ()))
                self._saved = book.encoded if book.is_worth_storing else ()
            if not is_same:
                self._changed()

    # --- this node's config and log -----------------------------------------------------------------------------------

    async def _follow_log(self) -> None:
        while True:
            try:
                await self._use_config()
                await self._read_committed()
                if self.is_replication_stopped:
                    await self._store_orders_of_majority()
                self.obstacle = await self._commit_pending()
            except CorruptionError as exc:
                self._node.runtime.report_corruption(exc)
                self.obstacle = "corrupt data must be repaired first"
            except DiskFullError:
                self.obstacle = "the disk is full"
            except ServiceError:
                pass  # the start offset moved or the master changed; the next round retries
            await asyncio.sleep(CHECK_S)

    async def _use_config(self) -> None:
        config = self._node.config
        if config is self._config:
            return
        keys = order_book_of(config).keys
        await self._update(lambda book: OrderBook(keys, book.orders, logged=book.committed.chain))
        self._config = config
        self._peer_digests.clear()  # a new key can make their orders acceptable

    async def _read_committed(self) -> None:
        runtime = self._node.runtime
        size = runtime.log.commit_size
        if size == self._searched_size:
            return
        known = self._store.order_book.committed.chain
        chain, orders = await runtime.disk.read(partial(logged_orders, self._store, size=size, known=known))
        if chain != known:
            if await runtime.visible_size("committed") < size:
                return  # the commit must be on disk before anything is erased
            self.logged = chain
            await self._update(lambda book: book.including(orders, logged=chain))
            if self._store.order_book.committed.start.length:
                self._peer_digests.clear()  # their links may lead to the orders that expired before we saw them
        self._searched_size = size

    # --- peers --------------------------------------------------------------------------------------------------------

    async def _follow_peer(self, name: str) -> None:
        loop = asyncio.get_running_loop()
        polled_at = -POLL_S
        while True:
            is_due = not self._node.runtime.is_in_sync or name not in self._peer_digests
            needs_orders = self._node.config.erasure_keys or self.is_replication_stopped
            if needs_orders and (is_due or loop.time() >= polled_at + POLL_S):
                polled_at = loop.time()
                await self._poll(name)
            await asyncio.sleep(BEHIND_POLL_S)

    async def _poll(self, name: str, *, timeout_s: float | None = None) -> bool:
        """Merge a peer's orders into the book, and return whether that succeeded. If not, the next poll retries."""
        config = self._node.config
        client = RepairClient(config, tls=self._node.tls)
        own_book = self._store.order_book
        known_digests = [own_book.digest, self._peer_digests.setdefault(name, "")]
        try:
            digest, orders = await asyncio.wait_for(client.orders(name, known_digests=known_digests), timeout_s)
            if orders:
                await self._update(lambda book: book.including(orders))
        except (ServiceError, PeerError, CorruptionError, DiskFullError, TimeoutError):
            return False
        if digest == own_book.digest:
            self._peer_orders[name] = set(own_book.orders).difference(own_book.committed)
        elif digest not in known_digests:
            self._peer_orders[name] = set(orders).difference(own_book.committed)
        if name in self._peer_digests and config is self._config:  # otherwise the keys or the log have changed
            self._peer_digests[name] = digest
        return True

    async def _store_orders_of_majority(self) -> None:
        missing = set[Order]().union(*self._peer_orders.values()).difference(self._store.order_book.orders)
        if orders := [order for order in missing if self._is_majority(self._peers_with(order))]:
            await self._update(lambda book: book.adding(orders))

    # --- the master ---------------------------------------------------------------------------------------------------

    async def _commit_pending(self) -> str:
        """On the master, append the erasure records of the pending orders. Return what prevents that, if anything."""
        if not self._store.order_book.pending:
            return ""
        master = self._node.acting_master
        if master is None or master.state is not State.OPEN:
            return "waiting for the master to commit it"
        config = self._node.config
        # The poll also reveals whether a pending order was committed and has expired. The keys are fetched afterward,
        # so that they do not become outdated while we wait for a node that is down.
        polls = await asyncio.gather(*(self._poll(name, timeout_s=CONFIRM_S) for name in self._peers))
        peers = list(compress(self._peers, polls))
        responses = await asyncio.gather(*map(self._keys_of, peers))
        keys_by_node = {name: keys for name, keys in zip(peers, responses, strict=True) if keys}
        if not self._is_majority({config.node, *keys_by_node}):
            return "too few nodes respond"
        book = self._store.order_book
        number = book.committed.chain.length
        obstacle = ""
        for order in book.pending:
            # A node without the key would keep the content, and could not apply any later order either.
            if names := [name for name, keys in keys_by_node.items() if not keys.valid_signatures(order)]:
                obstacle = f"its key is not in the erasure_keys of {', '.join(names)}"
                continue
            if not self._is_majority({config.node, *self._peers_with(order).intersection(keys_by_node)}):
                obstacle = "waiting for a majority to store the order"
                break  # later orders must not overtake it
            if config is not self._node.config or config is not self._config:  # a reload may have removed the key
                break
            number += 1
            message = replace(order, signatures=book.keys.valid_signatures(order)).message(number)
            await self._node.append_committed(message, f"node:{config.node}", uses_reserve=True)
        return obstacle

    async def _keys_of(self, name: str) -> ErasureKeys | None:
        """Return a peer's erasure keys, or None if it does not respond or has another log."""
        with suppress(ServiceError, PeerError, KeyFileError, TimeoutError):
            async with asyncio.timeout(CONFIRM_S):
                status = await self._node.peer_status(name)
            if status.node == name:
                return ErasureKeys(self._node.config.cluster, status.erasure_keys)
        return None


def _signed_orders(encoded: Sequence[bytes], keys: ErasureKeys) -> list[Order]:
    """Decode and verify a client's orders. Raises BadRequest."""
    orders = []
    for index, line in enumerate(encoded):
        try:
            order = decode_order(line)
        except ValueError as exc:
            raise BadRequest(f"orders[{index}] is invalid: {exc}") from exc
        signatures = keys.valid_signatures(order)
        if not signatures:
            raise BadRequest(f"orders[{index}] is not signed for this cluster by a key in erasure_keys; sign it again")
        orders.append(replace(order, signatures=signatures))  # otherwise, any reader could store arbitrary text
    return orders
