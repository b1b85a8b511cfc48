"""Check a stored log in short steps. Used by the scrub, and by everything that verifies a backup or a data directory.

A step reads about a thousand records, verifies them with :mod:`replicad.log.range_check`, and compares the reserved ID
index, the tiles and the time index with them. The caller checks the ID index buckets, which need a lock on a live log.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing, suppress
from typing import NamedTuple

from replicad.errors import CorruptionError, DerivedDataCorruptionError, PeerError, PromiseLostError
from replicad.log.batch import Batch
from replicad.log.block import Block, EncodedBlock, join_blocks
from replicad.log.keyring import Keyring, NoKeyring
from replicad.log.range_check import RANGE_RECORDS, CheckedRange, check_range
from replicad.log.record import LEAF_HEAD
from replicad.log.tree import Tree
from replicad.storage.sqlite.batches import MAX_BATCH_BYTES, heads_from, too_many_records
from replicad.storage.sqlite.blocks import blocks_from, check_no_overlap
from replicad.storage.sqlite.derived import find_entry_corruption
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.state import stored_start_offset
from replicad.storage.store import parsing_block


class Signatures(NamedTuple):
    """Which batch signatures to verify, and with which keys."""

    cluster: str = ""
    keyring: Keyring = NoKeyring()
    of_all_batches: bool = False  # otherwise only those of the anchors


class Step(NamedTuple):
    """The batches that passed, and why the next one did not.

    The error is a DerivedDataCorruptionError if that batch is intact, but an index or a tile does not match it.
    """

    ranges: list[CheckedRange]  # empty at the end of the log
    error: CorruptionError | PeerError | sqlite3.DatabaseError | None = None


def check_step(
    connection: sqlite3.Connection, tree: Tree, *, last_epoch: int, until: int, max_bytes: int, signatures: Signatures
) -> Step:
    """Check batches from offset ``tree.size``, until ``max_bytes`` are read or a batch ends at or after ``until``.

    The connection must be in a transaction. Raises sqlite3.OperationalError for an I/O error.
    """
    until = min(until, tree.size + RANGE_RECORDS)
    ranges: list[CheckedRange] = []
    is_locating = False
    while tree.size < until:
        try:
            heads, block = _read(connection, range(tree.size, tree.size + 1 if is_locating else until), max_bytes)
            if block is None:
                break
            checked = _check(connection, heads, block, tree=tree, last_epoch=last_epoch, signatures=signatures)
        except sqlite3.OperationalError:
            raise
        except (CorruptionError, PeerError, sqlite3.DatabaseError) as error:
            if is_locating:
                return Step(ranges, error)
            is_locating = True  # repeat the step one batch at a time, to find the first invalid one
            continue
        ranges.append(checked)
        if not is_locating:
            break
        tree = checked.tree
        last_epoch = heads[-1].epoch
    return Step(ranges)


def _check(
    connection: sqlite3.Connection,
    heads: list[Batch],
    block: Block,
    *,
    tree: Tree,
    last_epoch: int,
    signatures: Signatures,
) -> CheckedRange:
    """Verify the batches and their derived data. Raises PeerError or CorruptionError."""
    checked = check_range(
        heads,
        block,
        tree=tree,
        last_epoch=last_epoch,
        cluster=signatures.cluster,
        keyring=signatures.keyring,
        all_signatures=signatures.of_all_batches,
    )
    begin = stored_start_offset(connection)
    if fault := find_entry_corruption(connection, checked, begin=begin, ids_from=reserved.complete_from(connection)):
        raise DerivedDataCorruptionError(fault.reason, offset=fault.offset)
    return checked


def _read(connection: sqlite3.Connection, starts: range, max_bytes: int) -> tuple[list[Batch], Block | None]:
    """Return the batches that start at these offsets, up to about ``max_bytes``, and their records if there are any."""
    heads: list[Batch] = []
    blocks: list[EncodedBlock] = []
    end = starts.start  # of the blocks
    size_bytes = 0
    with (
        closing(heads_from(connection, starts.start, until=starts.stop)) as stored_heads,
        closing(blocks_from(connection, starts.start, 1 << 62)) as stored_blocks,
        suppress(PromiseLostError),  # raised only after the last batch, and checked separately
    ):
        for head in stored_heads:
            while end < head.first_offset + head.count:
                if size_bytes > max_bytes + MAX_BATCH_BYTES:
                    raise too_many_records(head)
                block = next(stored_blocks)
                blocks.append(block)
                end = block.end
                size_bytes += len(block.content) + LEAF_HEAD.size * block.count
            heads.append(head)
            if size_bytes >= max_bytes:
                break
    if not heads:
        return heads, None
    offsets = range(starts.start, heads[-1].end)
    check_no_overlap(connection, offsets, read=[block.first_offset for block in blocks])
    parts = []
    for block in blocks:
        wanted = range(max(offsets.start, block.first_offset), min(offsets.stop, block.end))
        with parsing_block(wanted.start):
            parts.append(block.decode(wanted))
    return heads, join_blocks(parts)
