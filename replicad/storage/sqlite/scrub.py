"""Check the log for damage by the disk, step by step, while it is in use.

A scrub checks the checksums of each batch, that its records give its root, and its entries in the indexes and tiles. It
changes nothing. It does not check signatures, which detect forged records: :mod:`replicad.storage.verify` does that.

A *tile* has up to 256 neighboring hashes of the log's Merkle tree. The *begin* is the oldest offset that retention has
kept. A ``tree`` covers the records that are checked so far, so its size is the next offset to check.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace

from replicad.errors import CorruptionError
from replicad.log.base import start_offset_of
from replicad.log.batch import Append, Batch
from replicad.log.block import Block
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
    connection: sqlite3.Connection, tree: Tree, *, until: int, max_bytes: int
) -> tuple[ScrubStep, list[Append]]:
    """Check the batches that follow ``tree``. Stop at offset ``until``, after ``max_bytes``, or at the first damage.

    Also returns the batches that have passed. The caller must check that the buckets have their ids.
    """
    begin = start_offset_of(base_unless_expired(connection, needed_offset=tree.size))
    checked_bytes = 0
    passed: list[Append] = []
    fault = None
    try:
        ids_from = reserved.complete_from(connection)
        with closing(records_by_batch(connection, tree.size, until=until)) as batches:
            for head, block in batches:
                append, after = _checked(tree, head, block)
                check_no_overlap(connection, head.first_offset, head.end)
                checked_bytes += len(append.batch.body)
                fault = find_entry_corruption(connection, append, begin=begin, ids_from=ids_from)
                if fault:
                    # The batch is intact, so the repair needs no other node. A damaged hash in a tile may be that of a
                    # dropped record, so report a kept offset.
                    fault = Corruption(max(fault.offset, begin), fault.reason, append)
                    break
                passed.append(append)
                tree = after
                if checked_bytes >= max_bytes:
                    break
    except sqlite3.OperationalError:  # no damage of the file, but e.g. an I/O error
        raise
    except (sqlite3.DatabaseError, CorruptionError) as exc:
        fault = Corruption(tree.size, str(exc))
    if not fault and not passed and tree.size < until:
        fault = Corruption(tree.size, f"the batch with offset {tree.size} is missing")
    return ScrubStep(tree, checked_bytes, fault), passed


def _checked(tree: Tree, head: Batch, block: Block) -> tuple[Append, Tree]:
    """Return the batch, and a new tree that includes it. Raises CorruptionError."""
    if head.first_offset != tree.size:
        raise CorruptionError(f"no batch begins at offset {tree.size}")
    if any(arrival.epoch != head.epoch or arrival.time_ms != head.time_ms for arrival in set(block.arrivals)):
        raise CorruptionError("the batch has another epoch or time than its records")
    records = block.records()
    after = tree.copy()
    tiles = after.append(leaf_hashes(records.leaves))
    if after.root() != head.root:
        raise CorruptionError("the batch does not have the root that was signed")
    ids = [record_id.decode("ascii", "replace") for record_id in block.ids]
    return Append(with_body(head, records), ids, tiles, records), after


def check_ids(
    connection: sqlite3.Connection, check: IndexCheck, appends: Sequence[Append], *, tree: Tree, step: ScrubStep
) -> ScrubStep:
    """Complete the result of :func:`check_batches`, which began at ``tree``, with a look-up of the batches' ids."""
    fault = min(check.missing(), key=lambda fault: fault.offset, default=None)
    if fault is None:
        duplicates = check.duplicates(connection, unique_from=reserved.complete_from(connection))
        return replace(step, duplicates=tuple(duplicates))
    # The step ends before the batch with the fault, so that the scrub checks it again after the repair.
    before = [append for append in appends if append.batch.end <= fault.offset]
    tree = tree.copy()
    for append in before:
        tree.append(leaf_hashes(append.records.leaves))
    return ScrubStep(tree, step.bodies, fault._replace(append=appends[len(before)]))


def gap_at(connection: sqlite3.Connection, offset: int, *, size: int) -> Gap:
    """Return the damaged range around the batch with ``offset``, which counts as damaged, in a log of ``size``.

    node/repairer.py fetches that range from another node, and writes it with the store's ``replace``. In the result,
    ``last_epoch`` is 0 if no intact batch precedes the range, and ``after`` is None if none follows it.
    """
    begin = stored_start_offset(connection)
    if offset < begin:  # dropped meanwhile: nothing is left to repair
        return Gap(start=begin, end=begin, last_epoch=0, after=None)
    before = _batch_before_gap(connection, offset, begin=begin)
    start = before.end if before else begin
    last_epoch = before.epoch if before else 0
    after = next((batch for batch in intact_after(connection, offset) if batch.first_offset >= start), None)
    end = after.first_offset if after else size
    return Gap(start, end, last_epoch, after, _signed_root(connection, end))


def _batch_before_gap(connection: sqlite3.Connection, offset: int, *, begin: int) -> Batch | None:
    """Return the last intact batch below ``offset`` at whose end the tree can be read; None if there is none.

    A repair needs that tree, and it is computed from up to 255 records. If they are damaged too, the gap includes them.
    """
    for batch in intact_before(connection, offset + 1):
        if batch.first_offset < begin:  # dropped, but not swept yet
            return None
        if batch.end > offset:
            continue
        try:
            read_tree(connection, batch.end)
        except CorruptionError as exc:
            if exc.offset is not None:  # otherwise a tile is damaged, and a wider gap would not help
                offset = exc.offset  # skip the batches down to that damage
                continue
        return batch
    return None


def _signed_root(connection: sqlite3.Connection, size: int) -> bytes | None:
    """Return the root of the batch that ends at ``size``, if its head is intact."""
    with suppress(CorruptionError), closing(heads_from(connection, size - 1, until=size)) as heads:
        return next((head.root for head in heads if head.end == size), None)
    return None
