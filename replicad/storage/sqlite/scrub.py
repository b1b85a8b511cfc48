"""Check the log for damage by the disk, step by step, while it is in use.

A scrub checks each batch's checksum, that it continues the previous batch, and its entries in the indexes and tiles. It
changes nothing. It does not check signatures, which detect forged records: :mod:`replicad.storage.verify` does that.

A *tile* has up to 256 neighboring hashes of the log's Merkle tree. The *begin* is the oldest offset that retention has
kept. A ``tree`` covers the records that are checked so far, so its size is the next offset to check.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing

from replicad.errors import DamagedError, PeerError
from replicad.log.base import begin_of
from replicad.log.batch import Append, Batch
from replicad.log.body import decode_records
from replicad.log.check import check_records
from replicad.log.tree import Tree, leaf_hashes
from replicad.storage.sqlite import id_index
from replicad.storage.sqlite.batches import intact_after, intact_before, stored_batches
from replicad.storage.sqlite.derived import find_entry_damage, find_time_index_damage
from replicad.storage.sqlite.state import base_unless_expired, stored_begin
from replicad.storage.store import Corruption, Gap, ScrubStep


def scrub_step(connection: sqlite3.Connection, tree: Tree, *, until: int, max_bytes: int) -> ScrubStep:
    """Check the batches that follow ``tree``. Stop at offset ``until``, after ``max_bytes``, or at the first damage."""
    begin = begin_of(base_unless_expired(connection, needed_offset=tree.size))
    checked_bytes = 0
    try:
        ids_from = id_index.complete_from(connection)
        with closing(stored_batches(connection, tree.size, until=until)) as batches:
            for batch, intact in batches:
                outcome = _check(connection, tree, batch, intact=intact, ids_from=ids_from)
                checked_bytes += len(batch.body)
                if isinstance(outcome, Corruption):
                    # A damaged hash in a tile may be that of a dropped record. Report a kept offset.
                    return ScrubStep(tree, checked_bytes, outcome._replace(offset=max(outcome.offset, begin)))
                tree = outcome
                if checked_bytes >= max_bytes:
                    return ScrubStep(tree, checked_bytes, None)
    except sqlite3.OperationalError:  # no damage of the file, but e.g. an I/O error
        raise
    except (sqlite3.DatabaseError, DamagedError) as exc:
        return ScrubStep(tree, checked_bytes, Corruption(tree.size, str(exc)))
    if tree.size < until:
        return ScrubStep(tree, checked_bytes, Corruption(tree.size, f"the batch with offset {tree.size} is missing"))
    return ScrubStep(tree, checked_bytes, None)


def _check(
    connection: sqlite3.Connection, tree: Tree, batch: Batch, *, intact: bool, ids_from: int
) -> Tree | Corruption:
    """Return a new tree that includes the batch, or the damage that was found."""
    if not intact:
        return Corruption(tree.size, "the batch is damaged: its checksum is wrong")
    if batch.first_offset != tree.size:
        return Corruption(tree.size, f"no batch begins at offset {tree.size}")
    try:
        records = decode_records(batch.body)
        ids = check_records(batch, records)
    except PeerError as exc:
        return Corruption(tree.size, f"{exc.reason}: {exc}")
    after = tree.copy()
    append = Append(batch, ids, after.append(leaf_hashes(records.leaves)))
    if after.root() != batch.root:
        return Corruption(tree.size, "the batch does not have the root that was signed")
    mismatch = find_entry_damage(connection, append, ids_from=ids_from) or find_time_index_damage(connection, batch)
    if mismatch:
        return mismatch._replace(append=append)  # the batch is intact, so the repair needs no other node
    return after


def gap_at(connection: sqlite3.Connection, offset: int, *, size: int) -> Gap:
    """Return the damaged range around the batch with ``offset``, which counts as damaged, in a log of ``size``.

    node/repairer.py fetches that range from another node, and writes it with the store's ``replace``. In the result,
    ``last_epoch`` is 0 if no intact batch precedes the range, and ``after`` is None if none follows it.
    """
    begin = stored_begin(connection)
    if offset < begin:  # dropped meanwhile: nothing is left to repair
        return Gap(start=begin, end=begin, last_epoch=0, after=None)
    start = begin
    last_epoch = 0
    for batch in intact_before(connection, offset + 1):
        if batch.first_offset < begin:  # dropped, but not swept yet
            break
        if batch.end <= offset:
            start = batch.end
            last_epoch = batch.epoch
            break
    for batch in intact_after(connection, offset):
        if batch.first_offset >= start:
            return Gap(start, batch.first_offset, last_epoch, after=batch)
    return Gap(start, size, last_epoch, after=None)
