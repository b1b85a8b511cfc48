"""The erasure service's RPCs, status, metrics and problems."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from replicad.core.health import Problem, Reason
from replicad.errors import CorruptionError, DiskFullError, ServiceError
from replicad.log.erasure import Order
from replicad.log.order_book import MAX_BOOK_BYTES
from replicad.log.parsing import parse_request
from replicad.process.metric import Metric, Values
from replicad.progress import Progress
from replicad.server.node.corruption import KnownCorruption
from replicad.server.services.context import NodeContext
from replicad.server.services.erasure.eraser import DerivedData, Eraser
from replicad.server.services.erasure.orders import CHECK_S, OrderKeeper
from replicad.server.services.service import Service, run_together
from replicad.server.transport.call import Call, Methods
from replicad.storage.erasure import obeyed_untrusted
from replicad.storage.store import ErasableStore
from replicad.text.human import count_text
from replicad.wire import rpcs
from replicad.wire.v1 import log_pb2 as pb

SHOWN_COPIES = 5
RECHECK_S = 60.0  # between searches for records that only an untrusted order explains
#: Files in the data directory that hold records outside the log. They may be evidence, so only operators delete them.
_COPIES = ("log.db.*", "quarantine/*", "*.backup", "*.unfinished")
_ADD_OR_SIGN = (
    "if a key is missing, add it to erasure_keys and reload the node; otherwise review the orders and sign them with "
    "`replicad-cli erase --orders FILE --signing-key KEY`"
)


class ErasureService(Service):
    """Accepts signed erasure orders, shares them with peers and archivers, and erases the records that they cover."""

    METRICS = (Metric("erasures", "Erasure orders that have been committed to this node's log."),)

    def __init__(
        self, node: NodeContext, store: ErasableStore, derived: DerivedData, corruption: KnownCorruption
    ) -> None:
        self._node = node
        self._store = store
        self._copies: list[str] = []
        self._obeyed_untrusted: set[Order] = set()
        self._expired_orders = 0  # the number of erasure records that retention has deleted
        # If a stored order was corrupt, its erased records have been reported as corrupt too.
        self._keeper = OrderKeeper(node, store, changed=corruption.recheck)
        self._eraser = Eraser(node.runtime, store, derived, log=node.logger)

    def methods(self) -> Methods:
        return {rpcs.ERASE: self._erase, rpcs.ORDERS: self._orders, rpcs.PEER_ORDERS: self._orders}

    async def run(self) -> None:
        await run_together(self._keeper.run(), self._apply_orders(), self._watch_untrusted())

    async def _apply_orders(self) -> None:
        eraser = self._eraser
        runtime = self._node.runtime
        while True:
            try:
                if self._keeper.logged.length:
                    self._copies = await runtime.disk.read(self._find_copies)
                    base = await runtime.disk.read(self._store.base)
                    self._expired_orders = base.retain.erasures.length if base else 0
                await eraser.step()
            except CorruptionError as exc:
                runtime.report_corruption(exc)
                eraser.progress = "corrupt records must be repaired first"
            except DiskFullError:
                eraser.progress = "the disk is full"
            except ServiceError:
                pass  # the start offset moved; the next step retries
            await asyncio.sleep(CHECK_S)

    async def _watch_untrusted(self) -> None:
        runtime = self._node.runtime
        checked_book = None
        checked_at = 0.0
        while True:
            book = self._store.order_book
            if book is not checked_book or time.monotonic() >= checked_at + RECHECK_S:
                with suppress(CorruptionError, ServiceError):  # the scrub reports corruption
                    find = partial(obeyed_untrusted, self._store, book, size=runtime.log.stored_size)
                    self._obeyed_untrusted = await runtime.disk.read(find)
                checked_book = book
                checked_at = time.monotonic()
            await asyncio.sleep(CHECK_S)

    async def _erase(self, call: Call) -> bytes:
        """Handle Erase: store signed orders and return their numbers."""
        request = parse_request(pb.EraseRequest, call.request)
        numbers = await self._keeper.submit(request.orders, call.principal.name)
        return pb.EraseResponse(numbers=numbers).SerializeToString()

    async def _orders(self, call: Call) -> bytes:
        """Handle Orders for archivers and peers."""
        request = parse_request(pb.OrdersRequest, call.request)
        book = self._store.order_book
        chain = book.committed.chain
        orders = () if book.digest in request.known_digests else book.encoded
        response = pb.OrdersResponse(
            orders=orders, digest=book.digest, erasures=chain.length, chain_digest=chain.digest
        )
        return response.SerializeToString()

    def problems(self) -> Iterator[Problem]:
        node = self._node.config.node
        if text := self._untrusted_text():
            yield Problem(Reason.ERASURE_UNTRUSTED.value, text, _ADD_OR_SIGN)
        count = self._keeper.logged.length + len(self._store.order_book.pending)
        if self._eraser.finished < count:
            details = [f"{self._eraser.finished} of {count} erasures are finished"]
            details += filter(None, [self._eraser.progress, self._keeper.obstacle])
            remedy = "wait, or remove the obstacle; until then, the content may be readable on this node"
            yield Problem(Reason.ERASURE_PENDING.value, "; ".join(details), remedy)
        if self._copies:
            more = " and other files" if len(self._copies) > SHOWN_COPIES else ""
            text = f"erased content may remain in {', '.join(self._copies[:SHOWN_COPIES])}{more}"
            remedy = f"once you no longer need them, delete them from the data directory of {node}"
            yield Problem(Reason.ERASURE_COPIES.value, text, remedy)

    def _untrusted_text(self) -> str:
        if self._keeper.is_replication_stopped:
            return "replication has stopped at an erasure that no key in erasure_keys has signed"
        book = self._store.order_book
        # Other uncommitted orders, such as one that a stolen key has signed, have had no effect and never will.
        if uncommitted := self._obeyed_untrusted - book.signed - set(book.committed):
            return f"{count_text(len(uncommitted), 'erasure order')} cannot be committed without a trusted signature"
        # An order whose erasure record has expired covers only expired records, so no node needs it any longer.
        expired = book.committed.up_to(self._expired_orders)
        if unsigned := set(book.committed) - set(expired) - book.signed:
            orders = count_text(len(unsigned), "erasure order")
            return f"a new node cannot catch up, because no key in erasure_keys has signed {orders}"
        return ""

    def metrics(self) -> Values:
        return {"erasures": self._keeper.logged.length}

    def progress(self) -> Iterator[Progress]:
        if self._eraser.running:
            yield self._eraser.running

    def add_status(self, status: pb.StatusResponse) -> None:
        status.erasures = self._keeper.logged.length
        status.erasures_digest = self._keeper.logged.digest
        status.erasures_finished = self._eraser.finished
        status.erasure_free_bytes = max(
            0, MAX_BOOK_BYTES - sum(len(order.line) for order in self._store.order_book.orders)
        )
        status.erasure_keys.extend(self._node.config.erasure_keys)

    def _find_copies(self) -> list[str]:
        data_dir = Path(self._node.config.data_dir)
        try:
            return sorted(str(path.relative_to(data_dir)) for pattern in _COPIES for path in data_dir.glob(pattern))
        except OSError:
            return self._copies
