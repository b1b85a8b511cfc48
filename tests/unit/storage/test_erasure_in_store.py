"""Test the erased form of records, and the rules that the store and the batch checks enforce for it."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from replicad.errors import CorruptionError, PeerError, VerificationError
from replicad.log.batch import Append
from replicad.log.check import check_batch
from replicad.log.erasure import NO_ORDERS, ErasureAudit, Orders, apply_orders, make_order
from replicad.log.keyring import NoKeyring
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.log.record import Messages
from replicad.log.seal import Part, Sealer
from replicad.log.tree import Tree
from replicad.server.services.retention.expiry import base_for, next_retain
from replicad.storage.backup import back_up
from replicad.storage.erasure import logged_orders, obeyed_untrusted
from replicad.storage.restore import NewLog, restore
from replicad.storage.sqlite import SqliteStore
from replicad.storage.store import Corruption, Gap
from tests.support.erasure import KEY, OTHER_KEY, blank_record
from tests.support.storage_log import CLUSTER, NODE, LogMaker, scrub_until
from tests.support.stored_blocks import edit_record, execute, stored_bytes

TIME_MS = 1000


def orders_for(*offsets: int, time_ms: int = TIME_MS) -> Orders:
    return Orders(make_order([(offset, time_ms)], by="anna", reason="case 17") for offset in offsets)


def book_of(orders: Orders) -> OrderBook:
    """Return a book in which the orders are trusted, and the first is committed."""
    return OrderBook(orders=orders, obeyed=list(orders), logged=orders.up_to(1).chain)


class Log:
    """A store with an epoch record at offset 0 and a secret at offset 1, in one batch."""

    def __init__(self, directory: Path) -> None:
        self.file = directory / "log.db"
        self.store = SqliteStore(directory, cluster="c", node="n")
        self.store.accepted_orders = NO_ORDERS
        self.tree = Tree()
        self.first = self.append(Messages(["replicad:epoch:1", "a"], [b"", b"canary"], [], 0))

    def append(self, messages: Messages) -> Append:
        sealer = Sealer("c", "n", lambda _: b"signature", os.urandom)
        append = sealer.seal([Part(messages, "shop")], tree=self.tree, epoch=1, time_ms=TIME_MS)
        self.store.append([append], commit_size=self.tree.size)
        return append

    def rewrite(self, append: Append, orders: Orders) -> None:
        self.store.use_orders(book_of(orders))
        self.store.replace(Gap(append.batch.first_offset, append.batch.end, 1, None), [append])

    def scrub(self) -> Corruption | None:
        return scrub_until(self.store, Tree(), until=self.tree.size).fault


@pytest.fixture
def log(tmp_path: Path) -> Iterator[Log]:
    log = Log(tmp_path / "data")
    with closing(log.store):
        yield log


def test_content_is_gone_after_later_appends_and_repairs(log: Log) -> None:
    log.rewrite(log.store.verified_append(1), orders_for(1))
    log.append(Messages([f"b{number}" for number in range(64)], [b""] * 64, [], 0))  # rewrites the open block
    assert b"canary" not in log.store.verified_append(1).batch.body
    log.rewrite(log.first, orders_for(1))  # a peer's copy that still has the content
    assert log.store.empty_wal()
    content = stored_bytes(log.file.parent)
    assert b"canary" not in content
    assert log.first.records.salts[16:] not in content
    assert log.scrub() is None
    assert execute(log.file, "SELECT value FROM meta WHERE key = 'schema_version'") == [("6",)]


def test_batch_that_grows_into_large_records_gets_its_tile(log: Log) -> None:
    log.append(Messages([f"b{number}" for number in range(252)], [b""] * 252, [], 0))
    append = log.append(Messages(["c", "d"], [b"", bytes(7850)], [], 0))
    assert not execute(log.file, "SELECT 1 FROM tiles WHERE level = 0")
    log.rewrite(append, orders_for(254))
    assert execute(log.file, "SELECT 1 FROM tiles WHERE level = 0")
    assert log.scrub() is None


def test_modified_record_is_not_erased(log: Log) -> None:
    edit_record(log.file, 1, payloads=b"forged")
    with pytest.raises(CorruptionError, match="signed root"):
        log.store.verified_append(1)


def test_scrub_reports_content_that_has_reappeared(log: Log) -> None:
    log.store.applied_orders = orders_for(1)
    assert log.scrub() is None  # without a trusted order, a repair would change nothing
    log.store.use_orders(book_of(orders_for(1)))
    fault = log.scrub()
    assert fault is not None
    assert (fault.reason, fault.append is None) == ("erased content has reappeared", False)


@pytest.mark.parametrize(("offset", "orders"), [(1, NO_ORDERS), (1, orders_for(1, time_ms=999)), (0, orders_for(0))])
def test_uncovered_erasure_is_rejected_everywhere(log: Log, offset: int, orders: Orders) -> None:
    assert apply_orders(log.first, orders) is log.first
    blank_record(log.file, offset)
    log.store.accepted_orders = orders
    assert "without an order" in str(log.scrub())
    for read in (log.store.read, log.store.verified_batches):
        with pytest.raises(CorruptionError, match="without an order"):
            read(0, max_bytes=1)
    with pytest.raises(CorruptionError, match="without an order"):
        list(log.store.records([offset]))

    blanked = log.store.verified_append(offset)
    keyring = NoKeyring().with_order_book(book_of(orders))
    with pytest.raises(PeerError, match="erasure_keys"):
        check_batch(blanked.batch, tree=Tree(), last_epoch=0, cluster="c", keyring=keyring)

    audit = ErasureAudit()
    audit.add(blanked)
    for order in orders:
        audit.add(log.append(order.message(1)))
    with pytest.raises(VerificationError, match="tampered"):
        audit.check()


def test_restore_accepts_an_erased_record_whose_order_was_signed_again(tmp_path: Path) -> None:
    maker = LogMaker()
    append = maker.append()
    order = make_order([(0, maker.time_ms)], by="anna", reason="case 17")
    with closing(SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)) as store:
        store.set_promise(1, NODE)
        store.append([apply_orders(append, Orders([order]))], commit_size=1)
        store.store_orders([KEY.sign(order, CLUSTER)])  # as after a restore, before the order is committed
    keyring = maker.key.keyring.with_order_book(OrderBook(ErasureKeys(CLUSTER, [KEY.public])))
    back_up(tmp_path / "data", tmp_path / "backup", cluster=CLUSTER, keyring=keyring)

    keyring = keyring.with_order_book(OrderBook(ErasureKeys(CLUSTER, [OTHER_KEY.public])))
    run = partial(restore, tmp_path / "backup", tmp_path / "restored", cluster=CLUSTER, node=NODE, keyring=keyring)
    assert "was erased" in str(run(new_log=NewLog(1, leads=True), unproved=True).fault)
    assert run(new_log=NewLog(1, leads=True), unproved=True, newer_orders=[OTHER_KEY.sign(order, CLUSTER)]).ok


def test_erasure_record_counts_only_below_the_checkpoint(log: Log) -> None:
    audit = ErasureAudit()
    audit.add(apply_orders(log.first, orders_for(1)))
    audit.add(log.append(next(iter(orders_for(1))).message(1)))
    audit.check(size=3)
    with pytest.raises(VerificationError):
        audit.check(size=2)


def test_orders_are_still_identified_after_retention(log: Log) -> None:
    orders = orders_for(*range(12))
    for number, order in enumerate(orders, start=1):
        log.append(order.message(number))
    assert logged_orders(log.store, size=4).chain == orders.up_to(2).chain
    retain = next_retain(log.store, 9, size=log.tree.size)
    assert retain is not None
    log.store.drop(base_for(log.store, retain))
    assert logged_orders(log.store, size=log.tree.size).chain == orders.chain
    assert log.store.load().erasure_offsets == (0,) * 7 + (9, 10, 11, 12, 13)


def test_untrusted_order_is_reported_only_if_it_explains_an_erased_record(log: Log) -> None:
    [planted] = orders_for(1)
    book = OrderBook(orders=[planted])
    log.store.use_orders(book)
    assert obeyed_untrusted(log.store, book, size=2) == set()
    blank_record(log.file, 1)
    assert obeyed_untrusted(log.store, book, size=2) == {planted}

    genuine = make_order([(1, TIME_MS)], by="bo", reason="case 18")
    assert obeyed_untrusted(log.store, OrderBook(orders=[planted, genuine], obeyed=[genuine]), size=2) == set()


def test_corrupt_stored_order_is_skipped_and_rewritten(log: Log) -> None:
    orders = list(orders_for(1, 2))
    log.store.store_orders(orders)
    assert execute(log.file, "SELECT value FROM meta WHERE key = 'schema_version'") == [("7",)]
    execute(log.file, "UPDATE orders SET data = CAST(replace(data, 'anna', 'anne') AS BLOB) WHERE number = 1")
    assert log.store.stored_orders() == orders[1:]
    log.store.store_orders(orders)
    assert log.store.stored_orders() == orders

    log.rewrite(log.first, orders_for(1))
    assert execute(log.file, "SELECT value FROM meta WHERE key = 'schema_version'") == [("7",)]


def test_erasure_does_not_scan_the_reserved_ids(log: Log) -> None:
    statements: list[str] = []
    log.store._writer.connection.set_trace_callback(statements.append)
    log.store.accepted_orders = orders_for(1)
    log.store.erase(log.first, orders_for(1))
    assert [record.is_erased for record in log.store.records([0, 1])] == [False, True]
    assert not [text for text in statements if "FROM ids" in text and "LIMIT 1" not in text]
    assert log.scrub() is None
