"""Incrementally check a live log for disk corruption.

The scrub verifies the records, their checksums, index entries and tiles without modifying anything. It does not verify
signatures; use :mod:`replicad.storage.verify` to detect forged records.

Progress is tracked by a ``tree`` of the records checked so far, whose size is the next offset to check.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import closing, suppress

from replicad.errors import CorruptionError, DerivedDataCorruptionError
from replicad.log.base import start_offset_of
from replicad.log.batch import Append, Batch
from replicad.log.block import Block
from replicad.log.erasure import Orders, apply_orders
from replicad.log.range_check import CheckedRange
from replicad.log.record import ERASED_SALT, SALT_BYTES, erased_digests
from replicad.log.tree import Tree, leaf_hashes
from replicad.storage.sqlite.batches import (
    heads_from,
    intact_after,
    intact_before,
    records_by_batch,
    with_body,
)
from replicad.storage.sqlite.state import base_unless_expired, stored_start_offset
from replicad.storage.sqlite.steps import Signatures, check_step
from replicad.storage.sqlite.tree import read_tree
from replicad.storage.store import Corruption, Gap, ScrubStep


def check_batches(
    connection: sqlite3.Connection,
    tree: Tree,
    *,
    until: int,
    max_bytes: int,
    accepted: Orders | None,
    applied: Sequence[Orders],
) -> tuple[ScrubStep, list[CheckedRange]]:
    """Check the batches starting at offset ``tree.size``.

    Stops at offset ``until``, after ``max_bytes`` bytes, or at the first corrupt batch. Returns the result and the
    ranges that were read. The caller must still check the records below the result's tree against the ID index buckets.

    A record may be erased only if the ``accepted`` orders cover it, and must be erased if all of ``applied`` do.
    """
    begin = start_offset_of(base_unless_expired(connection, needed_offset=tree.size))
    ranges, error = check_step(
        connection, tree, last_epoch=0, until=until, max_bytes=max_bytes, signatures=Signatures()
    )
    checked_bytes = 0
    for checked in ranges:
        checked_bytes += checked.block.size_bytes + sum(map(len, checked.records.leaves))
        tree = checked.tree
        try:
            check_authorized(checked.block, accepted)
        except CorruptionError as exc:
            head = checked.head_at(exc.offset or 0)
            fault = Corruption(head.first_offset, str(exc))
            return ScrubStep(checked.tree_at(head.first_offset), checked_bytes, fault), ranges
        for append in checked.appends_with(list(applied[0].offsets_in(checked.offsets))):
            if all(apply_orders(append, orders) is not append for orders in applied):
                fault = Corruption(append.batch.first_offset, "erased content has reappeared")
                return stop_before(checked, fault, checked_bytes), ranges
    if isinstance(error, DerivedDataCorruptionError):
        # The batch is intact, so it can be repaired locally. A corrupt tile hash may belong to a deleted record, so
        # clamp the reported offset to the start offset.
        [(head, block)] = records_by_batch(connection, tree.size, until=tree.size + 1)
        append, _ = checked_append(tree, head, block)
        return ScrubStep(tree, checked_bytes, Corruption(max(error.offset or 0, begin), str(error), append)), ranges
    if error or (not ranges and tree.size < until):
        reason = str(error or f"the batch containing offset {tree.size} is missing")
        return ScrubStep(tree, checked_bytes, Corruption(tree.size, reason)), ranges
    return ScrubStep(tree, checked_bytes, None), ranges


def stop_before(checked: CheckedRange, fault: Corruption, checked_bytes: int) -> ScrubStep:
    """End a step before the intact batch that has a repairable fault, so that it is rechecked after the repair."""
    head = checked.head_at(fault.offset)
    tree = checked.tree_at(head.first_offset)
    append, _ = checked_append(tree, head, checked.block.cut(head.first_offset, head.end))
    return ScrubStep(tree, checked_bytes, fault._replace(append=append))


def checked_append(tree: Tree, head: Batch, block: Block) -> tuple[Append, Tree]:
    """Verify a batch against ``tree`` and return it with the extended tree. Raises CorruptionError."""
    if head.first_offset != tree.size:
        raise CorruptionError(f"no batch starts at offset {tree.size}")
    if any(arrival.epoch != head.epoch or arrival.time_ms != head.time_ms for arrival in set(block.arrivals)):
        raise CorruptionError("the batch's epoch or timestamp does not match its records")
    records = block.records()
    after = tree.copy()
    tiles = after.append(leaf_hashes(records.leaves))
    if after.root() != head.root:
        raise CorruptionError("the batch does not match its signed root")
    ids = [record_id.decode("ascii", "replace") for record_id in block.ids]
    return Append(with_body(head, records), ids, tiles, records), after


def check_authorized(block: Block, orders: Orders | None) -> None:
    """Raise CorruptionError if a record is erased but not covered by the orders. None skips the check."""
    if orders is None or ERASED_SALT not in block.salts:
        return
    for index, headers in enumerate(block.headers):
        if erased_digests(block.salts[SALT_BYTES * index : SALT_BYTES * (index + 1)], headers, block.payloads[index]):
            offset = block.first_offset + index
            record_id = block.ids[index].decode("ascii", "replace")
            if not orders.covers(record_id, offset=offset, time_ms=block.arrivals[index].time_ms):
                raise CorruptionError(f"the record at offset {offset} was erased without an order", offset=offset)


def gap_at(connection: sqlite3.Connection, offset: int, *, size: int) -> Gap:
    """Return the corrupt range around the batch containing ``offset``, which is assumed to be corrupt.

    ``size`` is the log size. In the result, ``last_epoch`` is 0 if no intact batch precedes the range, and ``after`` is
    None if none follows it. server/node/repairer.py fetches the range from a peer and passes it to the store's
    ``replace``.
    """
    begin = stored_start_offset(connection)
    if offset < begin:  # since deleted by retention, so there is nothing to repair
        return Gap(start=begin, end=begin, last_epoch=0, after=None)
    before = _batch_before_gap(connection, offset, begin=begin)
    start = before.end if before else begin
    last_epoch = before.epoch if before else 0
    after = next((batch for batch in intact_after(connection, offset) if batch.first_offset >= start), None)
    end = after.first_offset if after else size
    return Gap(start, end, last_epoch, after, _signed_root(connection, end))


def _batch_before_gap(connection: sqlite3.Connection, offset: int, *, begin: int) -> Batch | None:
    """Return the last intact batch before ``offset`` from which a repair can start, or None.

    A repair needs the Merkle tree as of that batch, which is computed from up to 255 preceding records. If any of those
    records is also corrupt, an earlier batch is chosen so that they are repaired too.
    """
    for batch in intact_before(connection, offset + 1):
        if batch.first_offset < begin:  # deleted but not yet swept
            return None
        if batch.end > offset:
            continue
        try:
            read_tree(connection, batch.end)
        except CorruptionError as exc:
            if exc.offset is not None:  # otherwise a tile is corrupt, and widening the gap would not help
                offset = exc.offset  # skip back past the corrupt record
                continue
        return batch
    return None


def _signed_root(connection: sqlite3.Connection, size: int) -> bytes | None:
    """Return the signed root of the batch that ends at ``size``, or None if its metadata is missing or corrupt."""
    with suppress(CorruptionError), closing(heads_from(connection, size - 1, until=size)) as heads:
        return next((head.root for head in heads if head.end == size), None)
    return None
