"""Restore the Merkle tree from stored tiles, and from the last records for the tile that is not full yet."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from replicad.errors import DamagedError
from replicad.log.base import Base
from replicad.log.tree import (
    HASH_BYTES,
    TILE_WIDTH,
    Hashes,
    Tree,
    edge_length,
    edge_start,
    tile_levels,
    tile_node,
    tile_of,
)

#: Returns the hashes of the tile (level, index), or None if it is not stored.
StoredTile = Callable[[int, int], bytes | None]
#: Returns the leaf hashes of the records start to stop - 1, at most 255.
LeafHashes = Callable[[int, int], list[bytes]]


def partial_tiles(size: int) -> Iterator[tuple[int, int, int]]:
    """Return (level, index, number of hashes) of the last tile on each level, lowest first; it has 0 to 255 hashes."""
    for level in range(tile_levels(size)):
        yield level, edge_start(size, level) // TILE_WIDTH, edge_length(size, level)


def dropped_hashes(base: Base | None, start: int, stop: int) -> list[bytes]:
    """Return the leaf hashes of the dropped ones among these records, which are in the tile of the begin or later."""
    places = (offset % TILE_WIDTH * HASH_BYTES for offset in range(start, min(stop, base.begin if base else 0)))
    return [base.edge[0][at : at + HASH_BYTES] for at in places] if base else []


def restore_tree(size: int, *, tile: StoredTile, leaf_hashes: LeafHashes) -> Tree:
    """Return the tree of a log of ``size`` records. Raises DamagedError if a tile is missing or has a wrong length."""
    edge = []
    for level, index, length in partial_tiles(size):
        if level == 0:
            edge.append(leaf_hashes(size - length, size))
            continue
        hashes = (tile(level, index) or b"") if length else b""
        if len(hashes) != length * HASH_BYTES:
            raise DamagedError(f"tile ({level}, {index}) has {len(hashes)} bytes, expected {length * HASH_BYTES}")
        edge.append([hashes[at : at + HASH_BYTES] for at in range(0, len(hashes), HASH_BYTES)])
    return Tree.restore(size, edge)


def stored_hashes(log_size: int, *, tile: StoredTile, leaf_hashes: LeafHashes) -> Hashes:
    """Return the hashes of the tree of ``log_size`` records. That function raises DamagedError if a tile is missing."""
    tiles: dict[tuple[int, int], bytes] = {}  # successive nodes are mostly in the same tile

    def hashes(level: int, index: int) -> bytes:
        place = tile_of(level, index)
        found = tiles.get(place)
        if found is None:
            found = tile(*place)
            if found is None and place[0] == 0:
                start = place[1] * TILE_WIDTH
                found = b"".join(leaf_hashes(start, min(start + TILE_WIDTH - 1, log_size)))
            tiles[place] = found = found or b""
        try:
            return tile_node(found, level, index)
        except LookupError as exc:
            raise DamagedError(f"tile {place} lacks node ({level}, {index}) of a log of {log_size} records") from exc

    return hashes
