"""Restore the Merkle tree from what a store keeps of it.

A *tile* has up to 256 neighboring hashes. Those of level 0 are leaf hashes, and each hash of the next level covers one
full tile (:mod:`replicad.log.tree`). A store keeps all tiles above level 0. Those of level 0 that it does not keep are
computed from the records.

Retention drops old records. The *begin* is the oldest offset that is kept, and the *base* has the hashes that stand for
the records below it. Its *edge* is the last tile of each level at the begin.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from replicad.errors import TreeCorruptionError
from replicad.log.base import Base
from replicad.log.tree import (
    HASH_BYTES,
    TILE_WIDTH,
    Hashes,
    Tree,
    edge_length,
    edge_start,
    single_hashes,
    tile_levels,
    tile_node,
    tile_of,
)

#: Returns the hashes of the tile (level, index), or None if it is not stored.
StoredTile = Callable[[int, int], bytes | None]
#: Returns the leaf hashes of the records start to stop - 1, which belong to one tile.
LeafHashes = Callable[[int, int], list[bytes]]


class PartialTile(NamedTuple):
    """The last tile on one level, which is not full."""

    level: int
    number: int  # its index on that level
    length: int  # 0 to 255 hashes


def partial_tiles(size: int) -> Iterator[PartialTile]:
    """Yield the last tile on each level of the tree over ``size`` records, the lowest first."""
    for level in range(tile_levels(size)):
        yield PartialTile(level, edge_start(size, level) // TILE_WIDTH, edge_length(size, level))


def hash_in(tile: bytes, index: int) -> bytes:
    """Return one of the joined hashes of a tile."""
    return tile[index * HASH_BYTES : (index + 1) * HASH_BYTES]


def dropped_hashes(base: Base | None, start: int, stop: int) -> list[bytes]:
    """Return the leaf hashes of those records from ``start`` up to ``stop`` that retention has dropped.

    The base has them only for the tile in which the log begins, so ``start`` must not be in an earlier one.
    """
    if base is None:
        return []
    leaf_tile = base.edge[0]
    return [hash_in(leaf_tile, offset % TILE_WIDTH) for offset in range(start, min(stop, base.begin))]


def restore_tree(size: int, *, tile: StoredTile, leaf_hashes: LeafHashes) -> Tree:
    """Return the tree of a log of ``size`` records. Raises CorruptionError if a tile is missing or has a wrong length."""
    edge = []
    for level, index, length in partial_tiles(size):
        if level == 0:
            edge.append(leaf_hashes(size - length, size))
            continue
        if length == 0:
            edge.append([])
            continue
        hashes = tile(level, index) or b""
        if len(hashes) != length * HASH_BYTES:
            raise TreeCorruptionError(f"tile ({level}, {index}) is damaged or missing")
        edge.append(single_hashes(hashes))
    return Tree.restore(size, edge)


def stored_hashes(log_size: int, *, tile: StoredTile, leaf_hashes: LeafHashes) -> Hashes:
    """Return the function that looks up a hash in the tree of ``log_size`` records.

    That function raises CorruptionError if a tile is missing.
    """
    tiles: dict[tuple[int, int], bytes] = {}  # a cache: successive nodes are mostly in the same tile

    def content_of(tile_level: int, tile_index: int) -> bytes:
        stored = tile(tile_level, tile_index)
        if stored is None and tile_level == 0:
            start = tile_index * TILE_WIDTH
            return b"".join(leaf_hashes(start, min(start + TILE_WIDTH, log_size)))
        return stored or b""

    def hashes(level: int, index: int) -> bytes:
        place = tile_of(level, index)
        if place not in tiles:
            tiles[place] = content_of(*place)
        try:
            return tile_node(tiles[place], level, index)
        except LookupError as exc:
            raise TreeCorruptionError(f"tile {place} of the stored tree is damaged or missing") from exc

    return hashes
