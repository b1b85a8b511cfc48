"""Erasure orders, and the removal of a record's content (docs/operate/erasure.md).

Erasure removes a record's payload, headers and salt, but keeps its leaf, so every Merkle root and proof stays valid.
Because anyone could blank a record in this way without breaking a signature, an erased record is accepted only if an
*order* covers it. An order is signed with a key that no node has (:mod:`replicad.log.order_book`).

The master commits each order as the payload of an *erasure record*, which makes the erasure part of the signed history.
Nodes replicate an erasure record only if they trust its order, so offline verifiers that lack the erasure keys can rely
on the erasure records that a majority has cosigned (:class:`ErasureAudit`).
"""

from __future__ import annotations

import heapq
import json
import re
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field, replace
from hashlib import sha256
from itertools import accumulate, repeat
from typing import NamedTuple

from replicad.errors import VerificationError
from replicad.log.batch import Append
from replicad.log.body import encode_records
from replicad.log.limits import MAX_INT64
from replicad.log.record import (
    ERASED_SALT,
    NO_HEADERS,
    READ_PREFIX,
    RESERVED_HEADER_PREFIX,
    RESERVED_ID_PREFIX,
    SALT_BYTES,
    TYPE_HEADER,
    Leaf,
    Messages,
    Records,
    decode_headers,
    encode_headers,
    erased_digests,
    erased_headers,
    parse_leaf,
)

ERASURE_PREFIX = f"{RESERVED_ID_PREFIX}erasure:"
SIGNATURES_HEADER = f"{RESERVED_HEADER_PREFIX}signatures"
# These limits ensure that an order fits into one batch.
MAX_ORDER_RECORDS = 10_000
MAX_ORDER_BYTES = 512 << 10
MAX_REASON_CHARS = 1000
MAX_SIGNATURES = 32  # one per key; they must fit into one header

_SIGNATURE = re.compile(r"[0-9a-f]{8}:[A-Za-z0-9+/]{86}==")
_DIGEST = re.compile(r"([0-9a-f]{64})?")


@dataclass(frozen=True, slots=True)
class Order:
    """A request to erase records.

    1. Orders with the same ``line`` are equal, whatever their signatures and their place in a history.
    2. ``offsets`` and ``times_ms`` are parallel and sorted by offset.
    3. ``signatures`` and ``previous`` are well formed, but not verified.
    """

    line: bytes  # without the line ending
    by: str  # the requesting principal; an unverified claim
    reason: str
    offsets: Sequence[int] = field(repr=False, compare=False)
    times_ms: Sequence[int] = field(repr=False, compare=False)  # needed because a restore reuses offsets
    signatures: tuple[str, ...] = field(default=(), compare=False)  # each is KEY_ID:BASE64
    previous: str = field(default="", compare=False)  # the digest of the OrderChain that it extends, if known

    def message(self, number: int) -> Messages:
        """Return the message that the master posts to commit this order."""
        headers = encode_headers({TYPE_HEADER: "erasure", SIGNATURES_HEADER: " ".join(self.signatures)})
        return Messages([erasure_record_id(number)], [self.line], [headers], len(self.line) + len(headers))

    def encode(self) -> bytes:
        """Return the line of JSON in which the order is saved, stored and sent. See :func:`decode_order`."""
        fields = {"order": self.line.decode(), "signatures": self.signatures, "previous": self.previous}
        return json.dumps(fields, separators=(",", ":")).encode()


def make_order(records: Iterable[tuple[int, int]], *, by: str, reason: str) -> Order:
    """Create an order for (offset, time_ms) pairs. Raises ValueError."""
    fields = {"by": by, "reason": reason, "records": sorted(set(records))}
    return parse_order(json.dumps(fields, separators=(",", ":")).encode())


def parse_order(line: bytes) -> Order:
    """Parse the signed part of an order, which is also the payload of its erasure record. Raises ValueError."""
    if len(line) > MAX_ORDER_BYTES:
        raise ValueError(f"the order is larger than {MAX_ORDER_BYTES} bytes")
    try:
        members = json.loads(line.decode(), object_pairs_hook=tuple)
    except (ValueError, RecursionError) as exc:
        raise ValueError("the order is not valid JSON") from exc
    if not isinstance(members, tuple) or sorted(key for key, _ in members) != ["by", "reason", "records"]:
        raise ValueError("the order must be a JSON object with the keys `by`, `reason` and `records`")
    fields = dict(members)
    for key in ("by", "reason"):
        text = fields[key]
        if not (isinstance(text, str) and 0 < len(text) <= MAX_REASON_CHARS and text.isprintable()):
            raise ValueError(f"`{key}` must contain 1 to {MAX_REASON_CHARS} printable characters")
    pairs = fields["records"]
    if not (isinstance(pairs, list) and 0 < len(pairs) <= MAX_ORDER_RECORDS and all(map(_is_pair, pairs))):
        raise ValueError(f"`records` must list 1 to {MAX_ORDER_RECORDS} [offset, time_ms] pairs of integers")
    offsets, times_ms = zip(*sorted(pairs), strict=True)
    return Order(line, fields["by"], fields["reason"], array("q", offsets), array("q", times_ms))


def decode_order(encoded: bytes) -> Order:
    """Parse the result of :meth:`Order.encode`. Raises ValueError."""
    try:
        fields = json.loads(encoded)
        line = fields["order"].encode()
        signatures = tuple(fields["signatures"])
        previous = fields["previous"]
        is_well_formed = all(map(_SIGNATURE.fullmatch, signatures)) and _DIGEST.fullmatch(previous)
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as exc:
        raise ValueError("expected a JSON object with the keys `order`, `signatures` and `previous`") from exc
    if not is_well_formed or len(signatures) > MAX_SIGNATURES:
        raise ValueError("`signatures` or `previous` is malformed")
    return replace(parse_order(line), signatures=signatures, previous=previous)


def order_in_record(payload: bytes, headers: bytes) -> Order:
    """Parse an erasure record, given its encoded headers. Raises ValueError."""
    words = decode_headers(headers).get(SIGNATURES_HEADER, "").split()
    return replace(parse_order(payload), signatures=tuple(filter(_SIGNATURE.fullmatch, words))[:MAX_SIGNATURES])


def parse_order_file(content: bytes, warn: Callable[[str], None]) -> list[Order]:
    """Parse saved orders, one per line. Invalid lines are reported to ``warn`` and skipped.

    A file from release 0.6 consists of bare, unsigned orders in the sequence in which they were committed.
    """
    orders = []
    chain = OrderChain()
    for number, line in enumerate(map(bytes.strip, content.splitlines()), start=1):
        try:
            if b'"signatures":' in line:  # a string cannot contain these unescaped quotes
                orders.append(decode_order(line))
            elif line:
                orders.append(replace(parse_order(line), previous=chain.digest))
                chain = chain.extended(line)
        except ValueError as exc:
            warn(f"line {number} is not a valid erasure order: {exc}")
    return orders


def _is_pair(value: object) -> bool:
    if not isinstance(value, list) or len(value) != 2:
        return False
    return all(type(number) is int and 0 <= number < MAX_INT64 for number in value)


def erasure_record_id(number: int) -> str:
    """Return the ID of the record that commits an order. Numbers start at 1."""
    return f"{ERASURE_PREFIX}{number}"


def is_erasable(record_id: str) -> bool:
    """Return whether a record may be erased. Of the system records, only read records can, as they quote queries."""
    return not record_id.startswith(RESERVED_ID_PREFIX) or record_id.startswith(READ_PREFIX)


class OrderChain(NamedTuple):
    """Identifies the first ``length`` orders by a hash chain, so that logs can be compared cheaply."""

    length: int = 0
    digest: str = ""

    def extended(self, line: bytes) -> OrderChain:
        return OrderChain(self.length + 1, sha256(self.digest.encode() + line).hexdigest())


NO_CHAIN = OrderChain()


class Orders:
    """An immutable sequence of orders, indexed by the offsets that they list.

    If the sequence is part of a history, ``start`` is the chain of the orders that precede it.
    """

    def __init__(self, orders: Iterable[Order] = (), *, start: OrderChain = NO_CHAIN) -> None:
        self.start = start
        self._orders = tuple(orders)
        self._chains = list(accumulate((order.line for order in self), OrderChain.extended, initial=start))
        # Parallel arrays, sorted by offset. The orders can list millions of records.
        self._offsets = array("q")
        self._times_ms = array("q")
        self._counts = array("q")  # the length of the shortest prefix that includes the order
        listed = [zip(order.offsets, order.times_ms, repeat(count)) for count, order in enumerate(self, start=1)]
        for offset, time_ms, count in heapq.merge(*listed):
            self._offsets.append(offset)
            self._times_ms.append(time_ms)
            self._counts.append(count)

    def __len__(self) -> int:
        return len(self._orders)

    def __iter__(self) -> Iterator[Order]:
        return iter(self._orders)

    def __contains__(self, order: Order) -> bool:
        return order in self._orders

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Orders) and (self.start, self.chain) == (other.start, other.chain)

    def __hash__(self) -> int:
        return hash(self.chain)

    @property
    def chain(self) -> OrderChain:
        """The chain up to the last order."""
        return self._chains[len(self)]

    def numbered(self) -> Iterator[tuple[int, Order]]:
        """Yield each order with its number in the history."""
        return enumerate(self, start=self.start.length + 1)

    def up_to(self, number: int) -> Orders:
        """Return the orders up to and including this number. They share this object's index."""
        prefix = copy(self)
        prefix._orders = self._orders[: max(0, number - self.start.length)]
        return prefix

    def covers(self, record_id: str, *, offset: int, time_ms: int) -> bool:
        """Return whether any of these orders authorizes erasing the record."""
        times_ms = (self._times_ms[index] for index in self._indexes(range(offset, offset + 1)))
        return time_ms in times_ms and is_erasable(record_id)

    def offsets_in(self, offsets: range) -> Iterator[int]:
        """Yield the listed offsets within the range in ascending order, possibly with repetitions."""
        return (self._offsets[index] for index in self._indexes(offsets))

    def affecting(self, offsets: range) -> OrderChain:
        """Return the chain up to the last order that lists an offset within the range."""
        count = max((self._counts[index] for index in self._indexes(offsets)), default=0)
        return self._chains[count] if count else NO_CHAIN

    def _indexes(self, offsets: range) -> Iterator[int]:
        indexes = range(bisect_left(self._offsets, offsets.start), bisect_left(self._offsets, offsets.stop))
        return (index for index in indexes if self._counts[index] <= len(self._orders))


NO_ORDERS = Orders()


def erased_leaves(records: Records) -> Iterator[Leaf]:
    """Yield the leaves of the erased records. Raises ValueError if such a leaf is malformed."""
    if ERASED_SALT not in records.salts:  # keeps the common case cheap
        return
    for index, headers in enumerate(records.headers):
        salt = records.salts[SALT_BYTES * index : SALT_BYTES * (index + 1)]
        if erased_digests(salt, headers, records.payloads[index]):
            yield parse_leaf(records.leaves[index])


def apply_orders(append: Append, orders: Orders) -> Append:
    """Erase the covered records in a verified batch. Return ``append`` itself if there is nothing to erase."""
    erased = erase_covered(append.records, orders, first_offset=append.batch.first_offset)
    if erased is append.records:
        return append
    return replace(append, batch=replace(append.batch, body=encode_records(erased)), records=erased)


def erase_covered(records: Records, orders: Orders, *, first_offset: int) -> Records:
    """Like :func:`apply_orders`, for the records of any number of batches."""
    indexes = []
    for offset in orders.offsets_in(range(first_offset, first_offset + len(records))):
        record = records.at(offset - first_offset, offset=offset)
        if not record.is_erased and orders.covers(record.id, offset=offset, time_ms=record.time_ms):
            indexes.append(offset - first_offset)
    if not indexes:
        return records
    salts = bytearray(records.salts)
    payloads = list(records.payloads)
    headers = list(records.headers) or [NO_HEADERS] * len(records)
    for index in indexes:
        salts[SALT_BYTES * index : SALT_BYTES * (index + 1)] = ERASED_SALT
        payloads[index] = b""
        headers[index] = erased_headers(records.leaves[index])
    return Records(records.leaves, bytes(salts), payloads, headers)


class Erasure(NamedTuple):
    """An erasure record."""

    number: int
    offset: int
    time_ms: int
    order: Order


def _erasures_among(records: Records, ids: Sequence[str], first_offset: int) -> Iterator[Erasure]:
    """Yield the erasure records. Malformed ones are skipped, because they authorize nothing."""
    for index, record_id in enumerate(ids):
        if record_id.startswith(ERASURE_PREFIX):
            with suppress(ValueError):
                number = int(record_id.removeprefix(ERASURE_PREFIX))
                record = records.at(index, offset=first_offset + index)
                order = order_in_record(record.payload, record.headers)
                yield Erasure(number, record.offset, record.time_ms, order)


class ErasureAudit:
    """Checks that every erased record in a copy of the log is covered by an erasure record.

    Attributes:
        erasures: The erasure records added so far.
    """

    def __init__(self) -> None:
        self.erasures: list[Erasure] = []
        # The erased records, as parallel arrays.
        self._offsets = array("q")
        self._times_ms = array("q")
        self._system_offset: int | None = None  # an erased record that no order can cover

    @property
    def erased_records(self) -> int:
        return len(self._offsets)

    def add(self, append: Append) -> None:
        """Note the erased records and the erasure records in a verified batch."""
        self.add_records(append.records, append.ids, first_offset=append.batch.first_offset)

    def add_records(self, records: Records, ids: Sequence[str], *, first_offset: int) -> None:
        """Like :meth:`add`, for the records of any number of batches."""
        if ERASURE_PREFIX in "".join(ids):  # much faster than testing each ID
            self.erasures += _erasures_among(records, ids, first_offset)
        for leaf in erased_leaves(records):
            self._offsets.append(leaf.offset)
            self._times_ms.append(leaf.time_ms)
            if not is_erasable(leaf.id):
                self._system_offset = leaf.offset

    def extend(self, later: ErasureAudit) -> None:
        """Add what another audit has noted about the records that follow."""
        self.erasures += later.erasures
        self._offsets += later._offsets
        self._times_ms += later._times_ms
        if later._system_offset is not None:
            self._system_offset = later._system_offset

    def erased(self) -> Iterator[tuple[int, int]]:
        """Yield the offset and time_ms of each erased record."""
        return zip(self._offsets, self._times_ms, strict=True)

    def uncovered(self, orders: Orders) -> int | None:
        """Return the offset of an erased record that these orders do not cover, or None."""
        for offset, time_ms in self.erased():
            if not orders.covers("", offset=offset, time_ms=time_ms):
                return offset
        return self._system_offset

    def check(self, trusted: Iterable[Order] = (), *, size: int = MAX_INT64) -> None:
        """Check that ``trusted`` and the erasure records below offset ``size`` cover all erased records.

        Raises VerificationError.
        """
        logged = [erasure.order for erasure in self.erasures if erasure.offset < size]
        offset = self.uncovered(Orders({*logged, *trusted}))
        if offset is not None:
            raise VerificationError(
                "erasure",
                f"the record at offset {offset} was erased, but no verified erasure record covers it, and no order "
                "signed by a key in erasure_keys: either the log was tampered with, or the copy predates the erasure "
                "record and needs a config with that key",
            )
