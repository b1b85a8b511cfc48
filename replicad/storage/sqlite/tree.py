"""The stored Merkle tree, backed by the ``tiles`` table and the records.

Tiles above level 0 are always stored. Level 0 tiles would cost 32 bytes per record, so they are normally recomputed
from the records, with the log base supplying the hashes of deleted ones. For example, if the start offset is 520,
hashes 512 to 519 come from the log base. As an exception, full tiles of large records are stored, because rehashing
them would slow down every proof and the hashes add less than 1% to their size.

Readers treat a tile with a bad checksum as missing, unless a signed root confirms its hashes.
"""

from __future__ import annotations

import sqlite3
import threading
import zlib
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from typing import NamedTuple

from replicad.errors import CorruptionError, RootMismatchError, TreeCorruptionError
from replicad.log.batch import Append, Batch, Tile
from replicad.log.record import Records
from replicad.log.tree import HASH_BYTES, TILE_WIDTH, Hashes, Tree, edge_length, edge_start, leaf_hashes, tile_levels
from replicad.storage.sqlite.batches import heads_from, log_end, records_by_batch
from replicad.storage.sqlite.blocks import decoded_blocks
from replicad.storage.sqlite.state import StoredState, base_unless_expired, stored_start_offset
from replicad.storage.tiles import deleted_hashes, hash_in, partial_tiles, restore_tree, stored_hashes

LARGE_RECORD_BYTES = 4096
_SLOW_RECORD_BYTES = 64 << 10  # a tile of smaller records is hashed within about 0.1 s
_CACHED_TILES = 64  # about 1 MB

# The casts tolerate corrupt column types.
_TILE = """SELECT CAST(ifnull(hashes, '') AS BLOB), CAST(ifnull(checksum, 0) AS INTEGER) FROM tiles
WHERE level = ? AND "index" = ?"""


def tiles_to_store(append: Append) -> list[Tile]:
    """Return the batch's tiles that must be stored."""
    has_large_records = len(append.batch.body) > LARGE_RECORD_BYTES * append.batch.count
    return [tile for tile in append.tiles if tile.level > 0 or has_large_records]


class TilesChange(NamedTuple):
    """The changes that an append makes to the ``tiles`` table."""

    tiles: list[Tile]  # to store
    open_bytes: int  # approximate size of the records in the partial tile after the append


def plan_tiles(open_bytes: int, appends: Sequence[Append]) -> TilesChange:
    """Select the Merkle tree tiles to store for these batches.

    :func:`tiles_to_store` considers one batch at a time. This function also selects a level 0 tile if earlier batches
    added large records to it, even if the batch that completes the tile contains only small records.
    """
    tiles = []
    for append in appends:
        batch = append.batch
        tiles += tiles_to_store(append)
        in_last_tile = batch.end % TILE_WIDTH
        if batch.count <= in_last_tile:  # the batch does not complete a tile
            open_bytes += len(batch.body)
            continue
        if open_bytes > LARGE_RECORD_BYTES * TILE_WIDTH:
            tiles += [tile for tile in append.tiles if tile.level == 0][:1]
        open_bytes = len(batch.body) * in_last_tile // batch.count
    return TilesChange(tiles, open_bytes)


@dataclass(frozen=True, slots=True)
class TileRow:
    """A row in the ``tiles`` table."""

    level: int
    index: int
    hashes: bytes
    checksum: int

    @property
    def is_intact(self) -> bool:
        return self == tile_row(Tile(self.level, self.index, self.hashes))


def tile_row(tile: Tile) -> TileRow:
    """Build a tile's row, including a CRC-32 of its position and hashes."""
    checksum = zlib.crc32(tile.hashes, zlib.crc32(b"%d %d" % (tile.level, tile.index)))
    return TileRow(tile.level, tile.index, tile.hashes, checksum)


def stored_row(connection: sqlite3.Connection, level: int, index: int) -> TileRow | None:
    """Return a tile's row without validating it, or None if it does not exist."""
    row = connection.execute(_TILE, (level, index)).fetchone()
    return TileRow(level, index, *row) if row else None


def stored_tile(connection: sqlite3.Connection, level: int, index: int) -> bytes | None:
    """Return a tile's concatenated hashes, or None if it is missing or corrupt."""
    row = stored_row(connection, level, index)
    return row.hashes if row and row.is_intact else None


def _computed_leaf_hashes(connection: sqlite3.Connection, start: int, stop: int) -> list[bytes]:
    """Compute the leaf hashes for offsets ``[start, stop)``, which must lie within one tile."""
    # The log base keeps leaf hashes only for the tile containing the start offset. Earlier tiles have expired.
    last_of_tile = edge_start(start, 0) + TILE_WIDTH - 1
    hashes = deleted_hashes(base_unless_expired(connection, needed_offset=last_of_tile), start, stop)
    for block in decoded_blocks(connection, start + len(hashes), stop):
        hashes += leaf_hashes(block.records().leaves)
    return hashes


class LeafHashCache:
    """A thread-safe LRU cache of leaf hashes, organized by tile.

    Every receipt for a recent record needs the last tile, so without the cache that tile's records would be hashed
    repeatedly. Only the hashes of committed records are cached, because uncommitted records can still change.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._tiles: OrderedDict[int, list[bytes]] = OrderedDict()  # tile's first offset -> its leading hashes

    def leaf_hashes(self, connection: sqlite3.Connection, start: int, stop: int, *, commit_size: int) -> list[bytes]:
        """Return the leaf hashes for ``[start, stop)``, where ``start`` is a tile boundary."""
        with self._lock:
            hashes = self._tiles.get(start, [])
        if start + len(hashes) < stop:
            hashes = hashes + _computed_leaf_hashes(connection, start + len(hashes), stop)
        self.put(start, hashes, commit_size=commit_size)
        return hashes[: stop - start]

    def put(self, start: int, hashes: list[bytes], *, commit_size: int) -> None:
        """Cache the committed ones among a tile's leading hashes."""
        with self._lock:
            self._tiles[start] = hashes[: max(0, commit_size - start)]
            self._tiles.move_to_end(start)
            if len(self._tiles) > _CACHED_TILES:
                self._tiles.popitem(last=False)


class LargeLeaves:
    """The leaf hashes of the large records in the last tile, for use by the writer thread.

    Every role change loads the tree. Rehashing up to 255 MiB each time would take longer than the election timeout, so
    a writer could prolong a failover for minutes.
    """

    def __init__(self) -> None:
        self._hashes: dict[int, bytes] = {}  # by offset

    def add(self, first_offset: int, leaves: Sequence[bytes], *, size_bytes: int) -> None:
        """Remember consecutive records if they are large. ``size_bytes`` is their total size."""
        if size_bytes > _SLOW_RECORD_BYTES * len(leaves):
            tile_start = edge_start(first_offset, 0)
            self._hashes = {offset: known for offset, known in self._hashes.items() if offset >= tile_start}
            self._hashes.update(enumerate(leaf_hashes(leaves), first_offset))

    def read_tree(self, connection: sqlite3.Connection, size: int, *, cache: LeafHashCache, commit_size: int) -> Tree:
        """Like :func:`read_tree`, but without rereading the remembered records.

        The verified hashes are also added to ``cache``, because a new master's first reads need them.
        """
        with suppress(CorruptionError):
            tree = _restore_tree(connection, size, compute=self._leaf_hashes)
            if tree.root() == log_end(connection, size).root:
                start = edge_start(size, 0)
                if any(start <= offset < size for offset in self._hashes):
                    cache.put(start, self._leaf_hashes(connection, start, size), commit_size=commit_size)
                return tree
        self._hashes.clear()  # a truncation may have replaced the records
        return read_tree(connection, size)

    def _leaf_hashes(self, connection: sqlite3.Connection, start: int, stop: int) -> list[bytes]:
        known = self._hashes.copy()
        hashes = deleted_hashes(base_unless_expired(connection, needed_offset=stop), start, stop)
        for is_known, group in groupby(range(start + len(hashes), stop), key=known.__contains__):
            offsets = list(group)
            if is_known:
                hashes += [known[offset] for offset in offsets]
                continue
            for block in decoded_blocks(connection, offsets[0], offsets[-1] + 1):
                leaves = block.records().leaves
                self.add(block.first_offset, leaves, size_bytes=block.size_bytes)
                hashes += leaf_hashes(leaves)
        return hashes


def read_tree(connection: sqlite3.Connection, size: int) -> Tree:
    """Rebuild the Merkle tree of the first ``size`` records from the stored tiles and the trailing records.

    Raises CorruptionError if a tile is missing or the result does not match the signed root.

    If no stored batch ends at ``size``, there is no signed root to compare against and that check is skipped. This can
    happen when the scrub resumes after a range that could not be repaired.
    """
    tree = _restore_tree(connection, size)
    if _contradicts_signed_root(connection, tree):
        _check_last_batches(connection, size)  # prefer an error with an offset, which allows a repair
        raise RootMismatchError(
            f"the stored Merkle tree tiles or the last records do not match the signed root at size {size}"
        )
    return tree


def _restore_tree(
    connection: sqlite3.Connection,
    size: int,
    *,
    compute: Callable[[sqlite3.Connection, int, int], list[bytes]] = _computed_leaf_hashes,
) -> Tree:
    """Like :func:`read_tree`, but the result is not guaranteed to match the signed root."""
    base = base_unless_expired(connection, needed_offset=size)
    if base and size == base.begin:
        return base.tree()

    def last_tile(level: int, index: int, *, needs_checksum: bool = True) -> bytes:
        """Return the tile, excluding hashes added by records beyond ``size``."""
        row = stored_row(connection, level, index)
        if row is None or (needs_checksum and not row.is_intact):
            return b""
        return row.hashes[: edge_length(size, level) * HASH_BYTES]

    def last_leaf_hashes(start: int, stop: int) -> list[bytes]:
        stored = stored_tile(connection, 0, start // TILE_WIDTH)
        if stored is not None:  # the tile was completed by records beyond `size`
            return [hash_in(stored, index) for index in range(stop - start)]
        if start == stop:
            return []
        return compute(connection, start, stop)

    try:
        tree = restore_tree(size, tile=last_tile, leaf_hashes=last_leaf_hashes)
    except TreeCorruptionError:
        # The hashes that we need may still be correct. If so, the node can start, and the scrub will repair the tile.
        tree = restore_tree(size, tile=partial(last_tile, needs_checksum=False), leaf_hashes=last_leaf_hashes)
        end = log_end(connection, size)
        if end.size != size or tree.root() != end.root:
            raise
    return tree


def _contradicts_signed_root(connection: sqlite3.Connection, tree: Tree) -> bool:
    end = log_end(connection, tree.size)
    return end.size == tree.size and end.root != tree.root() and tree.size != stored_start_offset(connection)


def _check_last_batches(connection: sqlite3.Connection, size: int) -> None:
    """Check the batches whose records fall in the last level 0 tile of a tree of ``size`` records.

    If a batch is corrupt or has been modified, raise CorruptionError with that batch's offset.
    """
    start = max(edge_start(size - 1, 0), stored_start_offset(connection))
    heads = list(heads_from(connection, start, until=size))
    if not heads:
        return
    tree = _restore_tree(connection, heads[0].first_offset)
    if _contradicts_signed_root(connection, tree):  # the fault is in a tile, or in earlier records
        return
    with closing(records_by_batch(connection, start, until=size)) as batches:
        for head, block in batches:
            append_checked(tree, head, block.records())


def append_checked(tree: Tree, head: Batch, records: Records) -> None:
    """Append a batch's records to ``tree``. Raises RootMismatchError if the result differs from the signed root."""
    tree.append(leaf_hashes(records.leaves))
    if tree.root() != head.root:
        raise edited_batch(range(head.first_offset, head.end))


def edited_batch(offsets: range) -> RootMismatchError:
    """Build the error for a batch that has been tampered with."""
    text = f"the batch at offset {offsets.start} was modified: it does not match its signed root"
    return RootMismatchError(text, offsets=offsets)


def tree_hashes(connection: sqlite3.Connection, state: StoredState, cache: LeafHashCache) -> Hashes:
    """Return a hash lookup function for computing roots and proofs from the stored tree."""
    computed = partial(cache.leaf_hashes, connection, commit_size=state.commit_size)
    return stored_hashes(state.size, tile=partial(stored_tile, connection), leaf_hashes=computed)


def cut_tiles(connection: sqlite3.Connection, size: int) -> None:
    """Truncate the stored Merkle tree to ``size`` records, keeping full tiles and the partial tiles above level 0.

    This function does not report corrupt tiles. They are detected when the caller rereads the tree, which raises
    CorruptionError if a tile is too short.
    """
    for level, index, length in partial_tiles(size):
        kept_hashes = length if level > 0 else 0
        if kept_hashes:
            hashes = stored_tile(connection, level, index) or b""
            row = tile_row(Tile(level, index, hashes[: kept_hashes * HASH_BYTES]))
            connection.execute(
                'UPDATE tiles SET hashes = ?, checksum = ? WHERE level = ? AND "index" = ?',
                (row.hashes, row.checksum, level, index),
            )
        first_deleted = index + 1 if kept_hashes else index
        connection.execute('DELETE FROM tiles WHERE level = ? AND "index" >= ?', (level, first_deleted))
    connection.execute("DELETE FROM tiles WHERE level >= ?", (tile_levels(size),))
