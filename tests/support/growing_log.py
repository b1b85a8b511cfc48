"""A store that goes through a random life: posts of all shapes, new epochs, retention, erasure and truncation."""

from __future__ import annotations

import random
from pathlib import Path

from replicad.log.erasure import Order, Orders, make_order
from replicad.log.keyring import Keyring
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.progress import ignore_progress
from replicad.server.services.retention import expiry
from replicad.storage.erasure import erase_offline
from replicad.storage.sqlite import SqliteStore
from tests.support.builders import CLUSTER, LogBuilder, keyring, messages
from tests.support.erasure import KEY


def trusting_keyring() -> Keyring:
    """Return the nodes' keys and the erasure key."""
    return keyring().with_order_book(OrderBook(ErasureKeys(CLUSTER, [KEY.public])))


def canary(offset: int) -> bytes:
    """Return the text in the payload of the record at this offset."""
    return b"<canary %d>" % offset


class GrowingLog:
    """Every method commits what it appends, and leaves ``store`` equal to ``log``. The caller closes the store."""

    def __init__(self, data_dir: Path, rng: random.Random) -> None:
        self.rng = rng
        self.store = SqliteStore(data_dir, cluster=CLUSTER, node="n1")
        self.log = LogBuilder()
        self.orders: list[Order] = []
        self._posted: list[tuple[int, int]] = []  # the offset and timestamp of each erasable record
        self.log.add_epoch(1)
        self._commit()

    def post(self, count: int = 1, *, padding: int = 0) -> None:
        """Append a batch. Some IDs are reserved, and some have a source key."""
        offsets = range(self.log.size, self.log.size + count)
        forms = ["m-{}"] * 6 + ["replicad:read:{}", "key~{:024x}"]
        ids = [self.rng.choice(forms).format(offset) for offset in offsets]
        payloads = [canary(offset) + bytes(padding) for offset in offsets]
        headers = [{"kind": "test"}] * count if self.rng.random() < 0.3 else []
        self.log.time_ms += self.rng.randint(-20, 50)
        self.log.add_messages(messages(*ids, payloads=payloads, headers=headers))
        self._posted += [(offset, self.log.time_ms) for offset in offsets]
        self._commit()

    def post_some(self) -> None:
        for _ in range(self.rng.randint(1, 20)):
            self.post(self.rng.choice([1, 1, 1, 1, 2, 7, 40]), padding=self.rng.choice([0] * 15 + [5000]))

    def elect(self) -> None:
        self.log.add_epoch(self.log.epoch + 1, node=self.rng.choice(["n1", "n2"]))
        self._commit()

    def fail_over(self) -> None:
        """Append uncommitted records, and replace them with a new epoch."""
        abandoned = self.log.fork()
        self.store.append([abandoned.add(self.rng.randint(1, 150), prefix="replicad:lost")], commit_size=0)
        self.store.truncate(self.log.size)
        self.elect()

    def expire(self) -> None:
        """Delete up to a third of the retained records, and sweep some or all of their rows."""
        allowed = self.store.begin + self.rng.randint(0, (self.log.size - self.store.begin) // 3)
        if record := expiry.next_retain(self.store, allowed, size=self.log.size):
            self.log.add_messages(record.message())
            self._commit()
            self.store.drop(expiry.base_for(self.store, record))
        while self.rng.random() < 0.9 and self.store.sweep():
            pass

    def order_erasure(self) -> None:
        """Store and commit an order, without obeying it yet."""
        records = self.rng.sample(self._posted, min(3, len(self._posted)))
        order = KEY.sign(make_order(records, by="anna", reason=f"case {len(self.orders)}"), CLUSTER)
        self.orders.append(order)
        self.store.store_orders(self.orders)
        self.log.add_messages(order.message(len(self.orders)))
        self._commit()

    def erase(self) -> None:
        self.order_erasure()
        erase_offline(self.store, Orders(self.orders), size=self.log.size, progress=ignore_progress)

    def _commit(self) -> None:
        self.store.set_promise(self.log.epoch, self.log.node)
        self.store.append(self.log.appends[-1:], commit_size=self.log.size)
