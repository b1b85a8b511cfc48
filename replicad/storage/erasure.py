"""Find the committed erasure orders in a stored log, and the batches that still contain covered content."""

from __future__ import annotations

from collections.abc import Sequence

from replicad.errors import CorruptionError, OffsetExpired
from replicad.log.erasure import OrderChain, Orders, erasure_record_id
from replicad.storage.store import Readable


def logged_orders(store: Readable, *, size: int, known: OrderChain | None = None) -> OrderChain:
    """Return the chain of the erasure records below offset ``size``, including those that retention has deleted.

    ``known`` is an earlier result, whose records are not read again. Raises CorruptionError or OffsetExpired.
    """
    base = store.base()
    chain = known or OrderChain()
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
        chain = chain.extended(record.payload)
    if store.base() != base:  # the next erasure record may have been deleted before we looked for it
        raise OffsetExpired("retention deleted records during the read", offset=store.begin)
    return chain


def first_unerased(store: Readable, orders: Orders, offsets: Sequence[int]) -> int | None:
    """Return the first of these sorted offsets that has covered content. Raises CorruptionError or OffsetExpired."""
    for record in store.records(offsets):
        if not record.is_erased and orders.covers(record.id, offset=record.offset, time_ms=record.time_ms):
            return record.offset
    return None
