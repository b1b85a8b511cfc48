"""Test which erasure orders are trusted and committed, and which batches a node accepts as a result."""

from __future__ import annotations

from base64 import b64decode
from dataclasses import replace

import pytest

from replicad.core.local_log import LocalLog
from replicad.errors import PeerError
from replicad.log.chain import BatchChain
from replicad.log.erasure import (
    MAX_SIGNATURES,
    Order,
    OrderChain,
    Orders,
    apply_orders,
    decode_order,
    make_order,
    parse_order_file,
)
from replicad.log.keyring import Keyring
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.log.record import Messages
from replicad.log.tree import Tree
from tests.support.builders import CLUSTER, NODES, LogBuilder, empty_start, node_key
from tests.support.erasure import KEY, OTHER_KEY

KEYS = ErasureKeys(CLUSTER, [KEY.public])
BOTH_KEYS = ErasureKeys(CLUSTER, [KEY.public, OTHER_KEY.public])


def unsigned(offset: int, time_ms: int = 1000) -> Order:
    return make_order([(offset, time_ms)], by="anna", reason="case 17")


def history(*offsets: int) -> tuple[list[Order], OrderChain]:
    """Return signed orders with their links, and the chain of a log that contains them."""
    chain = OrderChain()
    orders = []
    for offset in offsets:
        orders.append(replace(KEY.sign(unsigned(offset), CLUSTER), previous=chain.digest))
        chain = chain.extended(orders[-1].line)
    return orders, chain


def forgeries(order: Order) -> dict[str, Order]:
    return {
        "unsigned": order,
        "altered": replace(order, signatures=KEY.sign(unsigned(99), CLUSTER).signatures),
        "other cluster": KEY.sign(order, "staging"),
        "other key": OTHER_KEY.sign(order, CLUSTER),
    }


@pytest.mark.parametrize("kind", forgeries(unsigned(1)))
def test_forged_order_authorizes_nothing(kind: str) -> None:
    log = LogBuilder()
    log.add_messages(Messages(["secret"], [b"canary"], [b""], 6))
    secret = log.appends[-1]
    order = unsigned(secret.batch.first_offset, secret.batch.time_ms)
    forged = forgeries(order)[kind]
    log.add_messages(forged.message(1))
    blanked = apply_orders(secret, Orders([order])).batch

    book = OrderBook(KEYS).including([forged])
    assert book.orders == ()
    book = book.including([forged], logged=Orders([forged]).chain)  # even if a log contains it
    assert (list(book.committed), list(book.trusted), list(book.erasable)) == ([order], [], [])

    node_keys = Keyring({node: [node_key(node)] for node in NODES}, lambda: book)
    chain = BatchChain(cluster=CLUSTER, keyring=node_keys)
    for append in log.appends[:-2]:
        chain.add(append.batch)
    with pytest.raises(PeerError, match="erasure_keys"):
        chain.add(blanked)
    chain.add(secret.batch)
    with pytest.raises(PeerError, match="erasure_keys"):
        chain.add(log.appends[-1].batch)

    book = book.including([KEY.sign(order, CLUSTER)])
    chain.add(log.appends[-1].batch)
    assert list(book.erasable) == [order]


def test_each_signature_is_verified_once(monkeypatch: pytest.MonkeyPatch) -> None:
    orders, _ = history(1, 2, 3)
    book = OrderBook(ErasureKeys(CLUSTER, [KEY.public]), orders[:2])
    verified = []

    def decode(signature: str) -> bytes:
        verified.append(signature)
        return b64decode(signature)

    monkeypatch.setattr("replicad.log.order_book.b64decode", decode)
    assert book.including(orders).signed == set(orders)
    assert len(verified) == 1
    assert not book.keys.valid_signatures(replace(unsigned(4), signatures=orders[0].signatures))


@pytest.mark.parametrize("record_id", ["replicad:erasure:1", "replicad:erasure:3", "replicad:erasure:02"])
def test_erasure_records_must_be_numbered_consecutively(record_id: str) -> None:
    builder = LogBuilder()
    builder.add_messages(unsigned(1).message(1))
    log = LocalLog.restore(empty_start(), 0)
    for append in builder.appends:
        log.received(append, builder.tree)
    before = builder.tree.copy()
    builder.add_messages(Messages([record_id], [unsigned(2).line], [b""], 0))
    with pytest.raises(PeerError, match="is not number 2"):
        log.received(builder.appends[-1], builder.tree)

    log.reset(before, 1, None)
    assert log.erasure_offsets == (before.size - 1,)
    log.reset(Tree(), 0, None)
    assert not log.erasure_offsets


def test_orders_stay_committed_after_their_records_expire() -> None:
    orders, chain = history(1, 2, 3)
    new_node = OrderBook(KEYS, logged=chain)
    assert (len(new_node.committed), new_node.committed.chain) == (0, chain)

    without_links = new_node.including(replace(order, previous="f" * 64) for order in orders)
    assert without_links.pending == orders
    book = without_links.including(reversed(orders))
    assert (list(book.committed.numbered()), book.pending) == (list(enumerate(orders, start=1)), [])
    assert book.including(orders) is book


def test_older_history_has_the_newer_orders_pending_in_sequence() -> None:
    orders, _ = history(1, 2, 3)
    _, older = history(1)
    book = OrderBook(KEYS, orders, logged=older)
    assert (list(book.erasable), book.pending, list(book.trusted)) == (orders[:1], orders[1:], orders)

    recommitted, chain = history(1, 3)
    book = book.including(recommitted, logged=chain)
    assert (list(book.committed), book.pending) == (recommitted, [orders[1]])


def test_stolen_key_can_be_removed_once_its_orders_are_signed_again() -> None:
    orders, chain = history(1, 2)
    book = OrderBook(BOTH_KEYS, orders, logged=chain).including([OTHER_KEY.sign(unsigned(1), CLUSTER)])
    book = OrderBook(ErasureKeys(CLUSTER, [OTHER_KEY.public]), book.orders, logged=chain)
    assert (list(book.erasable), list(book.known)) == (orders[:1], orders)
    assert list(OrderBook(KEYS, book.orders, logged=chain).erasable) == orders  # removing a key loses nothing


def test_stored_order_is_replicated_but_not_obeyed_without_its_key() -> None:
    [stored, unknown], _ = history(1, 2)
    book = OrderBook().adding([stored])
    assert (book.accepts_record_of(stored), book.accepts_record_of(unknown)) == (True, False)
    assert (book.pending, list(book.trusted)) == ([], [])
    assert list(book.including([], logged=Orders([stored]).chain).erasable) == []


def test_forged_signatures_cannot_displace_a_valid_one() -> None:
    [order], chain = history(1)
    key_id, _, _ = order.signatures[0].partition(":")
    key_ids = [key_id, *(f"{number:08x}" for number in range(MAX_SIGNATURES - 1))]
    flooded = replace(order, signatures=tuple(f"{key_id}:{'A' * 86}==" for key_id in key_ids))
    for first, second in ((order, flooded), (flooded, order)):
        book = OrderBook(KEYS, [first], logged=chain).including([second, OTHER_KEY.sign(order, CLUSTER)])
        assert list(book.erasable) == [order]
        assert decode_order(book.encoded[0]) == order


def test_file_of_unsigned_orders_supplies_the_links() -> None:
    orders, chain = history(1, 2)
    saved = parse_order_file(b"\r\n".join(order.line for order in orders) + b"\n" + unsigned(3).line, pytest.fail)
    book = OrderBook(KEYS, saved, logged=chain)
    assert (list(book.committed), list(book.trusted), book.pending) == (orders, [], [])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"[1,", b"[true,"),
        (b"[1,", b"[-1,"),
        (b"[1,", b"["),
        (b"case 17", b""),
        (b"}", b""),
        (b'=="', b'"'),
        (b'"previous":""', b'"previous":7'),
    ],
)
def test_invalid_line_is_reported_and_skipped(old: bytes, new: bytes) -> None:
    [order], _ = history(1)
    warnings: list[str] = []
    assert parse_order_file(order.encode().replace(old, new) + b"\n" + order.encode(), warnings.append) == [order]
    assert [text.partition(" is")[0] for text in warnings] == ["line 1"]
