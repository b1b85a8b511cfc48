"""Check the log for damage by the disk, step by step, while it is in use.

A scrub checks each batch's checksum, that it continues the previous batch, and its entries in the indexes and tiles. It
changes nothing. It does not check signatures, which detect forged records: :mod:`replicad.storage.verify` does that.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from itertools import takewhile

from replicad.errors import DamagedError, PeerError
from replicad.log.base import begin_of
from replicad.log.batch import Append, Batch
from replicad.log.body import decode_records
from replicad.log.check import check_records
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Tree, leaf_hashes
from replicad.storage.sqlite.derived import find_entry_damage, find_time_index_damage
from replicad.storage.sqlite.reader import checked_base, id_bound, stored_base, stored_batches
from replicad.storage.store import Corruption, Gap, ScrubStep

_PREVIOUS_BATCH = "SELECT max(first_offset) FROM batches WHERE first_offset < ?"
_NEXT_BATCH = "SELECT min(first_offset) FROM batches WHERE first_offset > ?"


def scrub_step(connection: sqlite3.Connection, tree: Tree, *, until: int, max_bytes: int) -> ScrubStep:
    """Check the batches that follow ``tree``. Stop at offset ``until``, after ``max_bytes``, or at the first damage."""
    bodies, begin = 0, begin_of(checked_base(connection, tree.size))
    try:
        ids_from = id_bound(connection)
        with closing(stored_batches(connection, tree.size, until=until)) as found:
            for batch, intact in found:
                tree, fault = _check(connection, tree, batch, intact=intact, ids_from=ids_from)
                bodies += len(batch.body)
                if fault:  # a tile also has hashes of dropped records
                    fault = fault._replace(offset=max(fault.offset, begin))
                if fault or bodies >= max_bytes:
                    return ScrubStep(tree, bodies, fault)
    except (sqlite3.DatabaseError, DamagedError) as exc:
        if isinstance(exc, sqlite3.OperationalError):
            raise
        return ScrubStep(tree, bodies, Corruption(tree.size, str(exc)))
    if tree.size < until:
        return ScrubStep(tree, bodies, Corruption(tree.size, f"the batch with offset {tree.size} is missing"))
    return ScrubStep(tree, bodies, None)


def _check(
    connection: sqlite3.Connection, tree: Tree, batch: Batch, *, intact: bool, ids_from: int
) -> tuple[Tree, Corruption | None]:
    """Return the tree including the batch; if the batch is damaged, ``tree`` and the damage."""
    if not intact:
        return tree, Corruption(tree.size, "the batch is damaged: its checksum is wrong")
    if batch.first_offset != tree.size:
        return tree, Corruption(tree.size, f"no batch begins at offset {tree.size}")
    try:
        records = decode_records(batch.body)
        ids = check_records(batch, records)
    except PeerError as exc:
        return tree, Corruption(tree.size, f"{exc.reason}: {exc}")
    after = tree.copy()
    append = Append(batch, ids, after.append(leaf_hashes(records.leaves)))
    if after.root() != batch.root:
        return tree, Corruption(tree.size, "the batch does not have the root that was signed")
    mismatch = find_entry_damage(connection, append, ids_from=ids_from) or find_time_index_damage(connection, batch)
    return (tree, mismatch._replace(append=append)) if mismatch else (after, None)


def gap_at(connection: sqlite3.Connection, offset: int, *, size: int) -> Gap:
    """Return the damaged range around the batch with ``offset``, which counts as damaged, in a log of ``size``."""
    if offset < (begin := begin_of(stored_base(connection))):
        return Gap(begin, begin, 0, None)
    earlier = takewhile(lambda b: b.first_offset >= begin, _intact_batches(connection, _PREVIOUS_BATCH, offset + 1))
    before = next((b for b in earlier if b.end <= offset), None)
    start = before.end if before else begin
    after = next((b for b in _intact_batches(connection, _NEXT_BATCH, offset) if b.first_offset >= start), None)
    return Gap(start, after.first_offset if after else size, before.epoch if before else 0, after)


def _intact_batches(connection: sqlite3.Connection, query: str, offset: int) -> Iterator[Batch]:
    """Return the intact batches beyond ``offset``, in the direction of ``query``."""
    while (offset := connection.execute(query, (offset,)).fetchone()[0]) is not None:
        batch = intact_batch(connection, offset)
        if batch is not None:
            yield batch


def next_intact(connection: sqlite3.Connection, offset: int) -> int:
    """Return the offset of the first intact batch after ``offset``; MAX_INT64 if there is none."""
    return next((batch.first_offset for batch in _intact_batches(connection, _NEXT_BATCH, offset)), MAX_INT64)


def intact_batch(connection: sqlite3.Connection, first_offset: int) -> Batch | None:
    """Return the batch that begins at ``first_offset``, if it is intact."""
    try:
        with closing(stored_batches(connection, first_offset, until=first_offset + 1)) as found:
            batch, intact = next(found)
    except (sqlite3.DatabaseError, DamagedError, StopIteration):
        return None
    return batch if intact and batch.first_offset == first_offset else None
