"""Reconstruct the Merkle tree from stored tiles.

Level 0 tiles contain leaf hashes, and each hash at a higher level covers one full tile of the level below
(:mod:`replicad.log.tree`). All tiles above level 0 are stored. Level 0 tiles that are not stored are recomputed from
the records. That includes the last, partial one, which would otherwise have to be written with every batch.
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
#: Returns the leaf hashes for offsets [start, stop), which must lie within one tile.
LeafHashes = Callable[[int, int], list[bytes]]


class PartialTile(NamedTuple):
    """The rightmost, incomplete tile at one level."""

    level: int
    number: int  # tile index within the level
    length: int  # 0 to 255 hashes


def partial_tiles(size: int) -> Iterator[PartialTile]:
    """Yield the partial tile at each level of a tree of ``size`` records, lowest level first."""
    for level in range(tile_levels(size)):
        yield PartialTile(level, edge_start(size, level) // TILE_WIDTH, edge_length(size, level))


def hash_in(tile: bytes, index: int) -> bytes:
    """Return the hash at position ``index`` in a tile."""
    return tile[index * HASH_BYTES : (index + 1) * HASH_BYTES]


def deleted_hashes(base: Base | None, start: int, stop: int) -> list[bytes]:
    """Return the leaf hashes of any records in ``[start, stop)`` that retention has deleted.

    The hashes come from the log base, which preserves them only for the tile that contains the log's start offset. The
    ``start`` argument must therefore not precede that tile.
    """
    if base is None:
        return []
    leaf_tile = base.edge[0]
    return [hash_in(leaf_tile, offset % TILE_WIDTH) for offset in range(start, min(stop, base.begin))]


def restore_tree(size: int, *, tile: StoredTile, leaf_hashes: LeafHashes) -> Tree:
    """Rebuild the tree of ``size`` records. Raises CorruptionError if a tile is missing or the wrong length."""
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
            raise TreeCorruptionError(f"Merkle tree tile ({level}, {index}) is corrupt or missing")
        edge.append(single_hashes(hashes))
    return Tree.restore(size, edge)


def stored_hashes(log_size: int, *, tile: StoredTile, leaf_hashes: LeafHashes) -> Hashes:
    """Return a hash lookup function for the tree of ``log_size`` records.

    The function raises CorruptionError if a tile is missing.
    """
    tiles: dict[tuple[int, int], bytes] = {}  # cached because successive lookups usually hit the same tile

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
            raise TreeCorruptionError(f"tile {place} of the stored tree is corrupt or missing") from exc

    return hashes
