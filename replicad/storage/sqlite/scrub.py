"""Incrementally check a live log for disk corruption.

The scrub verifies each batch's checksums, Merkle root, index entries and tiles without modifying anything. It does not
verify signatures; use :mod:`replicad.storage.verify` to detect forged records.

Progress is tracked by a ``tree`` of the records checked so far, whose size is the next offset to check.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing, suppress

from replicad.errors import CorruptionError
from replicad.log.base import start_offset_of
from replicad.log.batch import Append, Batch
from replicad.log.block import Block
from replicad.log.erasure import Orders
from replicad.log.record import ERASED_SALT, SALT_BYTES, erased_digests
from replicad.log.tree import Tree, leaf_hashes
from replicad.storage.sqlite.batches import (
    heads_from,
    intact_after,
    intact_before,
    records_by_batch,
    with_body,
)
from replicad.storage.sqlite.blocks import check_no_overlap
from replicad.storage.sqlite.derived import find_entry_corruption
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.ids.lookup import IndexCheck
from replicad.storage.sqlite.state import base_unless_expired, stored_start_offset
from replicad.storage.sqlite.tree import read_tree
from replicad.storage.store import Corruption, Gap, ScrubStep


def check_batches(
    connection: sqlite3.Connection,
    tree: Tree,
    *,
    until: int,
    max_bytes: int,
    accepted: Orders | None,
    must_be_erased: Callable[[Append], bool],
) -> tuple[ScrubStep, list[Append]]:
    """Check the batches starting at offset ``tree.size``.

    Stops at offset ``until``, after ``max_bytes`` bytes, or at the first corrupt batch. Returns the result and the
    batches that passed, which the caller must still check against the ID index buckets.

    A record may be erased only if the ``accepted`` orders cover it.
    """
    begin = start_offset_of(base_unless_expired(connection, needed_offset=tree.size))
    checked_bytes = 0
    passed: list[Append] = []
    fault = None
    try:
        ids_from = reserved.complete_from(connection)
        with closing(records_by_batch(connection, tree.size, until=until)) as batches:
            for head, block in batches:
                append, after = checked_append(tree, head, block)
                check_authorized(block, accepted)
                check_no_overlap(connection, head.first_offset, head.end)
                checked_bytes += len(append.batch.body)
                fault = find_entry_corruption(connection, append, begin=begin, ids_from=ids_from)
                if must_be_erased(append):
                    fault = Corruption(head.first_offset, "erased content has reappeared")
                if fault:
                    # The batch is intact, so it can be repaired locally. A corrupt tile hash may belong to a deleted
                    # record, so clamp the reported offset to the start offset.
                    fault = Corruption(max(fault.offset, begin), fault.reason, append)
                    break
                passed.append(append)
                tree = after
                if checked_bytes >= max_bytes:
                    break
    except sqlite3.OperationalError:  # e.g., an I/O error rather than corruption
        raise
    except (sqlite3.DatabaseError, CorruptionError) as exc:
        fault = Corruption(tree.size, str(exc))
    if not fault and not passed and tree.size < until:
        fault = Corruption(tree.size, f"the batch containing offset {tree.size} is missing")
    return ScrubStep(tree, checked_bytes, fault), passed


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


def check_ids(check: IndexCheck, appends: Sequence[Append], *, tree: Tree, step: ScrubStep) -> ScrubStep:
    """Check that the records in a scrub step are present in the ID index, and return the updated ``step``.

    ``appends`` and ``step`` are the results of :func:`check_batches`, and ``tree`` must be the Merkle tree that was
    passed to that function.
    """
    fault = min(check.missing(), key=lambda fault: fault.offset, default=None)
    if fault is None:
        return step
    # Stop before the faulty batch so that the scrub rechecks it after the repair.
    before = [append for append in appends if append.batch.end <= fault.offset]
    tree = tree.copy()
    for append in before:
        tree.append(leaf_hashes(append.records.leaves))
    return ScrubStep(tree, step.bodies, fault._replace(append=appends[len(before)]))


def gap_at(connection: sqlite3.Connection, offset: int, *, size: int) -> Gap:
    """Return the corrupt range around the batch containing ``offset``, which is assumed to be corrupt.

    ``size`` is the log size. In the result, ``last_epoch`` is 0 if no intact batch precedes the range, and ``after`` is
    None if none follows it. node/repairer.py fetches the range from a peer and passes it to the store's ``replace``.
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
