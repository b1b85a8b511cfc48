"""The stored Merkle tree: the table ``tiles``, and the records.

A *leaf* is the part of a record that the tree covers. A *tile* has up to 256 neighboring hashes: of leaves on level 0,
and of full tiles of the level below on the others. The *edge* is the last tile of each level, which is not full yet.
If retention has dropped the records below an offset, the *begin*, the log keeps the edge at that offset in its *base*.

Tiles above level 0 are stored. Those of level 0 would take 32 bytes a record, so they are computed from the records. If
the begin is 520, the hashes of 512 to 519 come from the base. The exception are full tiles of large records, which are
stored: hashing them would make each proof slow, and their hashes add less than 1 %.

Readers treat a tile with a wrong checksum like a missing one, unless a signed root confirms its hashes.
"""

from __future__ import annotations

import sqlite3
import threading
import zlib
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from replicad.errors import RootMismatchError, TreeCorruptionError
from replicad.log.batch import Append, Batch, Tile
from replicad.log.record import Records
from replicad.log.tree import HASH_BYTES, TILE_WIDTH, Hashes, Tree, edge_length, edge_start, leaf_hashes, tile_levels
from replicad.storage.sqlite.batches import heads_from, log_end, records_by_batch
from replicad.storage.sqlite.blocks import decoded_blocks
from replicad.storage.sqlite.state import StoredState, base_unless_expired, stored_start_offset
from replicad.storage.tiles import dropped_hashes, hash_in, partial_tiles, restore_tree, stored_hashes

_LARGE_RECORD_BYTES = 4096
_CACHED_TILES = 64  # about 1 MB

# The casts are for damaged types.
_TILE = """SELECT CAST(ifnull(hashes, '') AS BLOB), CAST(ifnull(checksum, 0) AS INTEGER) FROM tiles
WHERE level = ? AND "index" = ?"""


def tiles_to_store(append: Append) -> list[Tile]:
    """Return those tiles of a batch that must be stored."""
    has_large_records = len(append.batch.body) > _LARGE_RECORD_BYTES * append.batch.count
    return [tile for tile in append.tiles if tile.level > 0 or has_large_records]


class TilesChange(NamedTuple):
    """What an append does to the table."""

    tiles: list[Tile]  # to store
    open_bytes: int  # about how large the records in the last tile are afterwards


def plan_tiles(open_bytes: int, appends: Sequence[Append]) -> TilesChange:
    """Return the tiles of :func:`tiles_to_store`, and those that small records fill after large ones."""
    tiles = []
    for append in appends:
        batch = append.batch
        tiles += tiles_to_store(append)
        in_last_tile = batch.end % TILE_WIDTH
        if batch.count <= in_last_tile:  # it fills no tile
            open_bytes += len(batch.body)
            continue
        if open_bytes > _LARGE_RECORD_BYTES * TILE_WIDTH:
            tiles += [tile for tile in append.tiles if tile.level == 0][:1]
        open_bytes = len(batch.body) * in_last_tile // batch.count
    return TilesChange(tiles, open_bytes)


@dataclass(frozen=True, slots=True)
class TileRow:
    """A row of the table."""

    level: int
    index: int
    hashes: bytes
    checksum: int

    @property
    def is_intact(self) -> bool:
        return self == tile_row(Tile(self.level, self.index, self.hashes))


def tile_row(tile: Tile) -> TileRow:
    """Return the row of a tile, with a CRC-32 of its place and its hashes."""
    checksum = zlib.crc32(tile.hashes, zlib.crc32(b"%d %d" % (tile.level, tile.index)))
    return TileRow(tile.level, tile.index, tile.hashes, checksum)


def stored_row(connection: sqlite3.Connection, level: int, index: int) -> TileRow | None:
    """Return the row of a tile, which may be damaged; None if there is none."""
    row = connection.execute(_TILE, (level, index)).fetchone()
    return TileRow(level, index, *row) if row else None


def stored_tile(connection: sqlite3.Connection, level: int, index: int) -> bytes | None:
    """Return the joined hashes of a tile; None if it is not stored, or damaged."""
    row = stored_row(connection, level, index)
    return row.hashes if row and row.is_intact else None


def _computed_leaf_hashes(connection: sqlite3.Connection, start: int, stop: int) -> list[bytes]:
    """Compute the leaf hashes of the records ``start`` to ``stop - 1``, which belong to one tile."""
    # The base has the hashes of dropped records only for the tile in which the log begins. Earlier tiles have expired.
    last_of_tile = edge_start(start, 0) + TILE_WIDTH - 1
    hashes = dropped_hashes(base_unless_expired(connection, needed_offset=last_of_tile), start, stop)
    for block in decoded_blocks(connection, start + len(hashes), stop):
        hashes += leaf_hashes(block.records().leaves)
    return hashes


class LeafHashCache:
    """The leaf hashes of the tiles that were used last. Several threads may use it.

    It has only committed records, which never change. Receipts for new records all need the last tile, and so each of
    its records is hashed only once.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._tiles: OrderedDict[int, list[bytes]] = OrderedDict()  # the first hashes of each, by its first offset

    def leaf_hashes(self, connection: sqlite3.Connection, start: int, stop: int, *, commit_size: int) -> list[bytes]:
        """Return the leaf hashes from ``start``, where a tile begins, up to ``stop``."""
        with self._lock:
            hashes = self._tiles.get(start, [])
        if start + len(hashes) < stop:
            hashes = hashes + _computed_leaf_hashes(connection, start + len(hashes), stop)
        with self._lock:
            self._tiles[start] = hashes[: max(0, commit_size - start)]
            self._tiles.move_to_end(start)
            if len(self._tiles) > _CACHED_TILES:
                self._tiles.popitem(last=False)
        return hashes[: stop - start]


def read_tree(connection: sqlite3.Connection, size: int) -> Tree:
    """Return the tree over the first ``size`` records, from tiles and the last of these records.

    Raises CorruptionError if a tile is missing, or the root is not the signed one.

    The root is compared only if a batch ends at ``size``. That batch can be missing when the check for damage (the
    scrub) asks for the tree at the end of a range that it could not repair, in order to go on behind it.
    """
    tree = _restore_tree(connection, size)
    if _contradicts_signed_root(connection, tree):
        _check_last_batches(connection, size)  # the better error: a node can repair a batch whose offset it knows
        raise RootMismatchError(
            f"the tiles or the last records do not match the root that was signed for {size} records"
        )
    return tree


def _restore_tree(connection: sqlite3.Connection, size: int) -> Tree:
    """Return the tree of :func:`read_tree`, which may not have the signed root."""
    base = base_unless_expired(connection, needed_offset=size)
    if base and size == base.begin:
        return base.tree()

    def last_tile(level: int, index: int, *, needs_checksum: bool = True) -> bytes:
        """Return the tile without the hashes that records beyond ``size`` have added."""
        row = stored_row(connection, level, index)
        if row is None or (needs_checksum and not row.is_intact):
            return b""
        return row.hashes[: edge_length(size, level) * HASH_BYTES]

    def last_leaf_hashes(start: int, stop: int) -> list[bytes]:
        stored = stored_tile(connection, 0, start // TILE_WIDTH)
        if stored is not None:  # records beyond `size` have filled it
            return [hash_in(stored, index) for index in range(stop - start)]
        if start == stop:
            return []
        return _computed_leaf_hashes(connection, start, stop)

    try:
        tree = restore_tree(size, tile=last_tile, leaf_hashes=last_leaf_hashes)
    except TreeCorruptionError:
        # The hashes that are needed may be right nevertheless. Then the node can start, and its scrub repairs the tile.
        tree = restore_tree(size, tile=partial(last_tile, needs_checksum=False), leaf_hashes=last_leaf_hashes)
        end = log_end(connection, size)
        if end.size != size or tree.root() != end.root:
            raise
    return tree


def _contradicts_signed_root(connection: sqlite3.Connection, tree: Tree) -> bool:
    end = log_end(connection, tree.size)
    return end.size == tree.size and end.root != tree.root() and tree.size != stored_start_offset(connection)


def _check_last_batches(connection: sqlite3.Connection, size: int) -> None:
    """Raise CorruptionError, with its offset, for a damaged or edited batch in the last tile of ``size`` records."""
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
    """Append a batch's records to the tree before it. Raises RootMismatchError unless they give its signed root."""
    tree.append(leaf_hashes(records.leaves))
    if tree.root() != head.root:
        raise edited_batch(range(head.first_offset, head.end))


def edited_batch(offsets: range) -> RootMismatchError:
    """Return the error for the batch with these offsets."""
    text = f"the batch at offset {offsets.start} was changed: it does not have the root that was signed"
    return RootMismatchError(text, offsets=offsets)


def tree_hashes(connection: sqlite3.Connection, state: StoredState, cache: LeafHashCache) -> Hashes:
    """Return the function that looks up a hash in the stored tree, for roots and proofs."""
    computed = partial(cache.leaf_hashes, connection, commit_size=state.commit_size)
    return stored_hashes(state.size, tile=partial(stored_tile, connection), leaf_hashes=computed)


def cut_tiles(connection: sqlite3.Connection, size: int) -> None:
    """For a truncation, keep only the tiles of ``size`` records: full ones, and partial ones above level 0.

    The caller then reads the tree from them, which raises CorruptionError if one is too short.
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
