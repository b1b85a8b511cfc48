"""The archive's erasure orders, which outlive retention and span all of a cluster's histories.

Anyone with write access to TARGET can add files, so a stored order counts only if a trusted key has signed it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from hashlib import sha256
from io import BytesIO

from replicad.archive.layout import MARKERS
from replicad.archive.target import StoredFile, Target
from replicad.client import Client
from replicad.client.orders import NodeOrders, fetch_orders, submit_to
from replicad.client.sync import run_with_nodes
from replicad.errors import BadRequest, UnreadableFileError
from replicad.log.erasure import MAX_ORDER_BYTES, NO_CHAIN, Order, decode_order
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.security.order_files import SUFFIX
from replicad.text.human import count_text

_MAX_FILE_BYTES = 4 * MAX_ORDER_BYTES  # escaping enlarges an order


def _prefix(cluster: str) -> str:
    return f"{MARKERS}{cluster}/"


def stored_orders(target: Target, cluster: str, warn: Callable[[str], None]) -> list[Order]:
    """Return a cluster's stored orders by number, without verifying them. Raises TargetError."""
    orders, unreadable = _read_orders(target, cluster, warn)
    for text in unreadable.values():
        warn(text)
    return orders


def _read_orders(target: Target, cluster: str, warn: Callable[[str], None]) -> tuple[list[Order], dict[str, str]]:
    """Return the stored orders, and the errors by path for the files whose orders could not be read."""
    orders = []
    unreadable = {}
    for stored in sorted(target.list(_prefix(cluster))):
        if not stored.path.endswith(SUFFIX):
            continue
        for version in stored.versions:  # overwriting or deleting a file in a bucket must not hide its order
            try:
                orders.append(decode_order(_content(target, stored, version)))
            except UnreadableFileError as error:
                unreadable[stored.path] = f"cannot obey the erasure order in {target}/{stored.path}: {error}"
            except ValueError as error:
                warn(f"skipped the erasure order in {target}/{stored.path}: {error}")
    return orders, _other_than(orders, unreadable)


def _content(target: Target, stored: StoredFile, version: str) -> bytes:
    try:
        with target.open(stored.path, version) as file:
            return file.read(_MAX_FILE_BYTES) or b""
    except UnreadableFileError:
        if not version or version != stored.current:
            raise
        # A request that names a version needs s3:GetObjectVersion, even for the current one.
        return _content(target, stored, "")


def _name_ending(order: Order) -> str:
    """A new signature gets a new file, so the name is derived from the content."""
    content = order.encode() + b"\n"
    return f"-{sha256(content).hexdigest()[:16]}{SUFFIX}"


def _other_than(orders: Iterable[Order], errors: dict[str, str]) -> dict[str, str]:
    """Return the errors by path, without those whose file name shows that it contains one of these orders."""
    if not errors:
        return errors
    endings = tuple(map(_name_ending, orders))
    return {path: text for path, text in errors.items() if not path.endswith(endings)}


def store_orders(target: Target, cluster: str, book: OrderBook) -> None:
    """Store the book's orders that have signatures, and repair their files. Raises TargetError.

    Pending orders are included, under the numbers that they are due to get, because `restore --orders` erases records
    before their orders are committed.
    """
    existing = {stored.path: stored for stored in target.list(_prefix(cluster)) if stored.current is not None}
    for number, order in enumerate([*book.committed, *book.pending], start=book.committed.start.length + 1):
        content = order.encode() + b"\n"
        path = f"{_prefix(cluster)}{number:06}{_name_ending(order)}"
        if not order.signatures:
            continue
        if path not in existing:
            target.create(path, BytesIO(content))
            continue
        with suppress(UnreadableFileError):  # for example, in cold storage
            with target.open(path) as file:
                is_intact = file.read(_MAX_FILE_BYTES) == content
            if not is_intact:
                target.replace(existing[path], BytesIO(content))


class OrderFeed:
    """Combines the orders of the cluster and of TARGET for the archiver.

    Attributes:
        unreadable: Describes the stored orders that can be read neither from TARGET nor from the cluster.
        rejected: Describes the stored orders that the cluster lacks and does not accept, or is "".
    """

    def __init__(
        self, client: Client, target: Target, configured: Callable[[str], OrderBook], warn: Callable[[str], None]
    ) -> None:
        """``configured`` returns a book with the archiver's keys, given the cluster's name."""
        self._client = client
        self._target = target
        self._configured = configured
        self._warn = warn
        self._of_node = NodeOrders("", [], NO_CHAIN)
        self._state: object = None  # what the book was built from
        self._book = OrderBook()
        self.unreadable: list[str] = []
        self.rejected = ""

    def current(self) -> OrderBook:
        """Return the archiver's book, which is the same object until something changes.

        Raises ServiceError, PeerError or TargetError.
        """
        status = self._client.status()
        known = self._of_node
        fetched = run_with_nodes(self._client, lambda nodes: fetch_orders(nodes, known_digest=known.digest))
        self._of_node = fetched._replace(orders=known.orders) if fetched.digest == known.digest else fetched
        state = (status.log_id, status.erasure_keys, self._of_node.digest, self._of_node.logged)
        if state != self._state or self.unreadable:
            stored, unreadable = _read_orders(self._target, status.cluster, self._warn)
            self.unreadable = list(_other_than(self._of_node.orders, unreadable).values())
            orders = [*self._of_node.orders, *stored]
            book = self._configured(status.cluster).including(orders, logged=self._of_node.logged)
            self._submit_missing(book, ErasureKeys(status.cluster, status.erasure_keys))
            self._book = book
            self._state = state
        return self._book

    def _submit_missing(self, book: OrderBook, node_keys: ErasureKeys) -> None:
        """Give the cluster the archived orders that it has lost, typically in a restore from an older backup."""
        self.rejected = ""
        of_node = set(self._of_node.orders)
        missing = [order for order in book.pending if order not in of_node]
        if not missing:
            return
        text = f"the cluster lacks {count_text(len(missing), 'archived erasure order')}"
        if accepted := list(filter(node_keys.valid_signatures, missing)):
            with suppress(BadRequest):
                run_with_nodes(self._client, lambda nodes: submit_to(nodes, accepted))
                self._warn(f"{text}; submitted {len(accepted)} again")
                if accepted == missing:
                    return
        self.rejected = f"{text}, and does not accept them all; add their keys to the nodes' erasure_keys"
        self._warn(self.rejected)
