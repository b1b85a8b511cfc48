"""Decide which erasures an auditor has approved.

An order counts only by its signature or its digest. Its number and date prove nothing, because root can append an order
at any time, and for the same reason it does not matter where an order was found.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

from replicad.auditor.period.options import PeriodOptions
from replicad.auditor.period.result import AppliedOrder
from replicad.log.erasure import Order
from replicad.log.order_book import ErasureKeys, OrderBook


def order_digest(order: Order) -> str:
    """Return the SHA-256 of the order's line, which is also the payload of its erasure record."""
    return sha256(order.line).hexdigest()


def applied_orders(
    erased: set[tuple[int, int]], orders: Iterable[Order], *, cluster: str, options: PeriodOptions
) -> list[AppliedOrder]:
    """Return the orders that account for these (offset, time_ms) pairs, with the signatures of all their copies."""
    keys = ErasureKeys(cluster, options.erasure_keys)
    book = OrderBook(keys, orders)
    approved = {order for order in book.orders if order in book.signed or order_digest(order) in options.order_digests}
    unexplained = erased.difference(*map(_records_of, approved))
    applied = []
    for order in book.orders:
        # An order has removed nothing if approved ones cover the same records.
        records = (erased if order in approved else unexplained).intersection(_records_of(order))
        if records:
            signatures = keys.valid_signatures(order) or order.signatures
            applied.append(
                AppliedOrder(
                    order,
                    sorted(offset for offset, _ in records),
                    signers=[signature.partition(":")[0] for signature in signatures],
                    is_signed=order in book.signed,
                    is_approved=order in approved if options.judges_erasures else None,
                )
            )
    return applied


def _records_of(order: Order) -> Iterable[tuple[int, int]]:
    return zip(order.offsets, order.times_ms, strict=True)
