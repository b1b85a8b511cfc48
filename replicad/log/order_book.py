"""Signed erasure orders, and the set of them that a node, an archiver or a restore knows.

An order authenticates itself with an Ed25519 signature by an *erasure key*, so it may be copied from anywhere: a
client, a peer, the log, a backup or the archive. Order books therefore only grow, and merging them cannot conflict.

Two independent facts are derived for each order, and neither is stored:

- It is *trusted* if a key in this program's own configuration has signed it. Only a trusted order can destroy content,
  or justify an erased record that comes from elsewhere.
- It is *committed* if this history contains its erasure record. Retention deletes that record eventually, and keeps
  only the digest of the :class:`OrderChain`. Each order thus remembers the digest that preceded it, and the committed
  orders are found by following these links backward from the log's chain. The links need no trust, because a wrong one
  leads nowhere. After a restore, the same walk leaves out the orders that the older history lacks.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cached_property
from hashlib import sha256

from replicad.errors import KeyFileError
from replicad.log.erasure import MAX_SIGNATURES, NO_CHAIN, Order, OrderChain, Orders
from replicad.log.public_key import has_small_order, parse_vkey

KEY_NAME = "erasure"  # the NAME in every erasure key's NAME+ID+KEY
MAX_BOOK_BYTES = 64 << 20  # about 2.5 million records; nodes keep all orders in memory
ORDER_BYTES_PER_RECORD = 26  # with a nine-digit offset

_SIGNED_CONTEXT = b"replicad erasure order v1\n"


def _signed_bytes(order: Order, cluster: str) -> bytes:
    """Return what is signed. The order's number is omitted, so that it can be committed again after a restore."""
    return _SIGNED_CONTEXT + cluster.encode() + b"\n" + order.line


def sign_order(order: Order, *, cluster: str, key_id: str, sign: Callable[[bytes], bytes]) -> Order:
    """Return the order with one signature, by the erasure key that has this ID (8 hex digits)."""
    signature = b64encode(sign(_signed_bytes(order, cluster))).decode()
    return replace(order, signatures=(f"{key_id}:{signature}",))


def parse_erasure_key(line: str) -> str:
    """Return an erasure key in canonical NAME+ID+KEY form. Raises KeyFileError, in particular for a node's key."""
    key = parse_vkey(line)
    if key.name != KEY_NAME or has_small_order(key.public_key):
        raise KeyFileError(f"the public key {key.name}+{key.key_id.hex()} is not an erasure key")
    return key.line


class ErasureKeys:
    """The public keys that may order erasures in one cluster."""

    def __init__(self, cluster: str = "", lines: Iterable[str] = ()) -> None:
        """``lines`` are keys in NAME+ID+KEY form. Raises KeyFileError."""
        self._cluster = cluster
        self._by_id = {key.key_id.hex(): key for key in map(parse_vkey, lines)}
        # Every new order makes a new book with these keys, which would otherwise verify all earlier orders again.
        # Only valid signatures are remembered, so forgeries cannot fill memory.
        self._verified: set[tuple[bytes, str]] = set()  # (hash of the order's line, signature)

    def valid_signatures(self, order: Order) -> tuple[str, ...]:
        """Return the order's signatures that these keys made for this cluster."""
        return tuple(signature for signature in order.signatures if self._is_valid(signature, order))

    def _is_valid(self, signature: str, order: Order) -> bool:
        claim = (sha256(order.line).digest(), signature)
        if claim in self._verified:
            return True
        key_id, _, encoded = signature.partition(":")
        key = self._by_id.get(key_id)
        if key is None or not key.verify(b64decode(encoded), _signed_bytes(order, self._cluster)):
            return False
        self._verified.add(claim)
        return True


NO_KEYS = ErasureKeys()


class OrderBook:
    """An immutable set of orders. Creating one takes time in proportion to the records that they list.

    Attributes:
        keys: The keys that decide which orders are trusted.
        obeyed: Those of ``orders`` that are trusted without a signature, because this node has already applied them.
        orders: The orders to store and to share: the committed ones in sequence, then the others in order of arrival.
        signed: The orders that one of ``keys`` has signed.
        known: ``orders``, indexed. They explain the erased records that this node already stores, so that a change of
            keys never looks like corruption.
        committed: The history's orders. If the oldest ones are unknown, ``committed.start`` stands for them.
        trusted: The signed and obeyed orders.
        erasable: The committed and trusted orders, whose records a node erases.
        pending: The signed orders that the master has yet to commit.
    """

    def __init__(
        self,
        keys: ErasureKeys = NO_KEYS,
        orders: Iterable[Order] = (),
        *,
        obeyed: Sequence[Order] = (),
        logged: OrderChain = NO_CHAIN,
    ) -> None:
        """Keep all ``orders``, which may repeat each other. ``logged`` is the chain of the log's erasure records."""
        self.keys = keys
        self.obeyed = obeyed
        orders = list(orders)
        start, links = _walk_back(logged, orders)
        by_line = _merge([*orders, *links], keys)
        committed = [replace(by_line[link.line], previous=link.previous) for link in links]
        is_committed = set(committed).__contains__
        others = [order for order in by_line.values() if not is_committed(order)]
        self.orders = (*committed, *others)
        self.signed = frozenset(filter(keys.valid_signatures, self.orders))
        self.pending = [order for order in others if order in self.signed]
        self.known = Orders(self.orders, start=start)
        self.committed = self.known.up_to(logged.length)
        is_trusted = self.signed.union(obeyed).__contains__
        self.trusted = _select(self.known, is_trusted)
        self.erasable = _select(self.committed, is_trusted)

    def including(self, offered: Iterable[Order], *, logged: OrderChain | None = None) -> OrderBook:
        """Return a book that also has the signed or committed ones among these orders, which can come from anyone.

        Pass ``logged`` if the log's chain has grown. If nothing changes, this book is returned.
        """
        present = set(self.encoded)
        offered = [order for order in offered if order.encode() not in present]
        logged = self.committed.chain if logged is None else logged
        _, links = _walk_back(logged, [*self.orders, *offered])
        is_committed = set(links).__contains__
        accepted = [order for order in offered if is_committed(order) or self.keys.valid_signatures(order)]
        if not accepted and logged == self.committed.chain:
            return self
        return OrderBook(self.keys, [*self.orders, *accepted], obeyed=self.obeyed, logged=logged)

    def adding(self, orders: Iterable[Order]) -> OrderBook:
        """Return a book that also has these orders, whether or not they are signed. This does not make them trusted."""
        return OrderBook(self.keys, [*self.orders, *orders], obeyed=self.obeyed, logged=self.committed.chain)

    def accepts_record_of(self, order: Order) -> bool:
        """Return whether a node may replicate an order's erasure record.

        An order that awaits its commit in this book qualifies even if its key has since been removed, because the
        master relies on that when it appends the record, which it cannot take back.
        """
        is_awaited = order in self.known and order not in self.committed
        return is_awaited or order in self.trusted or bool(self.keys.valid_signatures(order))

    @property
    def is_worth_storing(self) -> bool:
        """Whether any order has a signature. The log has the others, and storing them would prevent a downgrade."""
        return any(order.signatures for order in self.orders)

    @cached_property
    def encoded(self) -> Sequence[bytes]:
        """The encoding of each of :attr:`orders`."""
        return [order.encode() for order in self.orders]

    @cached_property
    def digest(self) -> str:
        """Identifies :attr:`encoded`, so that an unchanged book need not be sent again."""
        return sha256(b"\n".join(self.encoded)).hexdigest()


def _walk_back(chain: OrderChain, candidates: Iterable[Order]) -> tuple[OrderChain, list[Order]]:
    """Return the longest sequence of candidates that ends in ``chain``, and the chain that precedes it."""
    by_digest = {OrderChain(0, order.previous).extended(order.line).digest: order for order in candidates}
    newest_first = []
    while chain.length and (order := by_digest.get(chain.digest)):
        newest_first.append(order)
        chain = OrderChain(chain.length - 1, order.previous)
    return chain, newest_first[::-1]


def _merge(orders: Iterable[Order], keys: ErasureKeys) -> dict[bytes, Order]:
    """Combine the copies of each order. Signatures by unknown keys are kept, because those keys may be added later."""
    by_line: dict[bytes, Order] = {}
    for order in orders:
        first = by_line.setdefault(order.line, order)
        if order is first:
            continue
        both = replace(first, signatures=tuple(dict.fromkeys(first.signatures + order.signatures)))
        by_key_id: dict[str, str] = {}
        for signature in keys.valid_signatures(both) + both.signatures:  # forged ones must not displace valid ones
            by_key_id.setdefault(signature.partition(":")[0], signature)
        signatures = sorted(list(by_key_id.values())[:MAX_SIGNATURES])
        by_line[order.line] = replace(first, signatures=tuple(signatures), previous=first.previous or order.previous)
    return by_line


def _select(orders: Orders, is_selected: Callable[[Order], bool]) -> Orders:
    """Return the selected orders. Usually that is all of them, and their index need not be built again."""
    return orders if all(map(is_selected, orders)) else Orders(filter(is_selected, orders))
