"""Find the committed erasure orders in a stored log, and the batches that still contain covered content."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import takewhile
from operator import eq
from typing import NamedTuple

from replicad.errors import CorruptionError, OffsetExpired
from replicad.log.erasure import NO_CHAIN, Order, OrderChain, Orders, erasure_record_id, order_in_record
from replicad.log.order_book import OrderBook
from replicad.log.record import StoredRecord
from replicad.progress import Progress, ReportProgress
from replicad.storage.store import ErasableStore, Readable

STEP_RECORDS = 64  # records checked per read, so that other readers are not delayed


class LoggedOrders(NamedTuple):
    """The erasure records in a log."""

    chain: OrderChain  # of all of them, including those that retention has deleted
    orders: list[Order]  # of the records that were read


def logged_orders(store: Readable, *, size: int, known: OrderChain = NO_CHAIN) -> LoggedOrders:
    """Find the erasure records below offset ``size``.

    ``known`` is an earlier result, whose records are not read again. Raises CorruptionError or OffsetExpired.
    """
    base = store.base()
    chain = known
    orders = []
    if base and base.retain.erasures.length > chain.length:
        chain = base.retain.erasures
    while True:
        record_id = erasure_record_id(chain.length + 1)
        entry = store.last_id(record_id, f"{record_id} ", size=size)  # a space sorts before every digit
        if entry is None:
            break
        _, offset = entry
        store.check_unedited(range(offset, offset + 1))
        [record] = store.records([offset])
        if record.id != record_id:
            raise CorruptionError(f"the ID index has a wrong entry for offset {offset}", offset=offset)
        with suppress(ValueError):  # a malformed order authorizes nothing
            orders.append(replace(order_in_record(record.payload, record.headers), previous=chain.digest))
        chain = chain.extended(record.payload)
    if store.base() != base:  # the next erasure record may have been deleted before we looked for it
        raise OffsetExpired("retention deleted records during the read", offset=store.begin)
    return LoggedOrders(chain, orders)


def load_orders(store: ErasableStore, configured: OrderBook, *, commit_size: int) -> None:
    """Make a store that was just opened use its own orders, with the keys of ``configured``."""
    logged = LoggedOrders(NO_CHAIN, [])
    with suppress(CorruptionError):  # the running node reads the erasure records again, and repairs them
        logged = logged_orders(store, size=commit_size)
    orders = [*store.stored_orders(), *logged.orders]
    store.use_orders(OrderBook(configured.keys, orders, logged=logged.chain))


def save_orders(store: ErasableStore, book: OrderBook, *, saved: Sequence[bytes] = ()) -> None:
    """Store a book, and then use it. ``saved`` are the encoded orders on disk, if known. Raises StorageError."""
    if book.is_worth_storing:
        unchanged = len(list(takewhile(bool, map(eq, saved, book.encoded))))
        store.store_orders(book.orders, unchanged=unchanged)
    store.use_orders(book)


def find_unerased(store: Readable, orders: Orders, offsets: Sequence[int]) -> Iterator[tuple[int, int | None]]:
    """Search sorted offsets for covered content, in short steps. Raises CorruptionError or OffsetExpired.

    Each step yields the number of offsets that are known to be clean, and the offset of a record with covered content,
    if it found one. The next step starts at that record, so the caller must erase it or stop.
    """
    clean = 0
    while clean < len(offsets):
        found = None
        for record in store.records(offsets[clean : clean + STEP_RECORDS]):
            if not record.is_erased and orders.covers(record.id, offset=record.offset, time_ms=record.time_ms):
                found = record.offset
                break
            clean += 1
        yield clean, found


def erase_offline(store: ErasableStore, orders: Orders, *, size: int, progress: ReportProgress) -> None:
    """Erase the covered records below the committed ``size`` in a store that no node uses. Raises StorageError."""
    offsets = list(dict.fromkeys(orders.offsets_in(range(store.begin, size))))
    for clean, offset in find_unerased(store, orders, offsets):
        progress(Progress("erasing", clean, len(offsets)))
        if offset is not None:
            store.erase(store.verified_append(offset), orders)


def obeyed_untrusted(store: Readable, book: OrderBook, *, size: int) -> set[Order]:
    """Return the orders that are neither committed nor trusted, but are the only explanation for an erased record.

    Either a key is missing from the config, or someone who can write to the database has planted the order. Raises
    CorruptionError or OffsetExpired.
    """

    def is_unexplained(record: StoredRecord) -> bool:
        if not record.is_erased:
            return False
        explanations = (book.committed, book.trusted)
        return not any(
            orders.covers(record.id, offset=record.offset, time_ms=record.time_ms) for orders in explanations
        )

    obeyed = set()
    for order in set(book.orders) - {*book.committed, *book.trusted}:
        retained = range(store.begin, size)
        if any(map(is_unexplained, store.records([offset for offset in order.offsets if offset in retained]))):
            obeyed.add(order)
    return obeyed
