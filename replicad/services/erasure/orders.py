"""Keep a node's order book up to date, and on the master, commit the pending orders.

Orders reach the book from clients, from the log and from peers, which are polled. Replication itself carries an order
only in its erasure record. A node that is behind receives erased records before that, so it rejects them until it has
polled a peer for the order, and the master then sends them again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from replicad.config.model import Config
from replicad.core.effects import State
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
from replicad.services.context import NodeContext
from replicad.services.repair import RepairClient
from replicad.services.service import run_together
from replicad.storage.erasure import logged_orders, save_orders
from replicad.storage.store import ErasableStore

CHECK_S = 0.25
POLL_S = 5.0  # between polls of a peer
BEHIND_POLL_S = 0.5  # the same, while this node may be waiting for an order
CONFIRM_S = 3.0  # a node that takes longer to report its keys is treated as down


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
        self.logged = store.order_book.committed.chain
        self.obstacle = ""

    @property
    def _peers(self) -> list[str]:
        config = self._node.config
        return [node.name for node in config.nodes if node.name != config.node]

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
        warnings: list[str] = []
        configured = await asyncio.to_thread(order_book_of, config, warnings.append)
        if config.erasures_file:
            warnings.append(
                "erasures_file is deprecated; sign its orders with `replicad-cli erase --orders`, and remove it"
            )
        for text in warnings[-2:]:
            self._node.logger.warning("erasures_file", text)
        await self._update(
            lambda book: OrderBook(configured.keys, book.orders, legacy=configured.legacy, logged=book.committed.chain)
        )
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
            if self._node.config.erasure_keys and (is_due or loop.time() >= polled_at + POLL_S):
                polled_at = loop.time()
                await self._poll(name)
            await asyncio.sleep(BEHIND_POLL_S)

    async def _poll(self, name: str) -> None:
        """Merge a peer's orders into the book. A failure is ignored, because the next poll retries."""
        config = self._node.config
        client = RepairClient(config, tls=self._node.tls)
        known_digests = [self._store.order_book.digest, self._peer_digests.setdefault(name, "")]
        with suppress(ServiceError, PeerError, CorruptionError, DiskFullError):
            digest, orders = await client.orders(name, known_digests=known_digests)
            if orders:
                await self._update(lambda book: book.including(orders))
            if name in self._peer_digests and config is self._config:  # otherwise the keys or the log have changed
                self._peer_digests[name] = digest

    # --- the master ---------------------------------------------------------------------------------------------------

    async def _commit_pending(self) -> str:
        """On the master, append the erasure records of the pending orders. Return what prevents that, if anything."""
        if not self._store.order_book.pending:
            return ""
        master = self._node.acting_master
        if master is None or master.state is not State.OPEN:
            return "waiting for the master to commit it"
        config = self._node.config
        responses = await asyncio.gather(*map(self._keys_of, self._peers))
        keys_by_node = {name: keys for name, keys in zip(self._peers, responses, strict=True) if keys}
        voters = sum(node.voter for node in config.nodes if node.name in keys_by_node or node.name == config.node)
        if voters < master.settings.commit_quorum:
            return "too few nodes respond"
        book = self._store.order_book
        number = book.committed.chain.length
        obstacle = ""
        for order in book.pending:
            # A node that rejects the record stops replicating, which would cost the cluster its fault tolerance.
            if names := [name for name, keys in keys_by_node.items() if not keys.valid_signatures(order)]:
                obstacle = f"its key is not in the erasure_keys of {', '.join(names)}"
                continue
            if config is not self._node.config or config is not self._config:  # a reload may have removed the key
                break
            number += 1
            message = replace(order, signatures=book.keys.valid_signatures(order)).message(number)
            await self._node.append_committed(message, f"node:{config.node}")
        return obstacle

    async def _keys_of(self, name: str) -> ErasureKeys | None:
        """Return a peer's erasure keys, or None if it does not respond or has another log."""
        with suppress(ServiceError, PeerError, KeyFileError, TimeoutError):
            async with asyncio.timeout(CONFIRM_S):
                if self._store.order_book.committed.start.length:
                    await self._poll(name)  # it may know that a pending order was committed and has expired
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
