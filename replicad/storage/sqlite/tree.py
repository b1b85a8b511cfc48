"""The stored Merkle tree: the table ``tiles``, and the newest records.

A *leaf* is the part of a record that the tree covers. A *tile* has up to 256 neighboring hashes: of leaves on level 0,
and of full tiles of the level below on the others. The *edge* is the last tile of each level, which is not full yet.
If retention has dropped the records below an offset, the *begin*, the log keeps the edge at that offset in its *base*.

All tiles are stored except the last one of level 0, which changes with every append. With 600 records, the hashes of
0 to 511 are in two stored tiles, and those of 512 to 599 are computed from the batches. If the begin is 520, those of
512 to 519 come from the base.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from functools import partial

from replicad.errors import DamagedError
from replicad.log.body import decode_body
from replicad.log.limits import MAX_INT64
from replicad.log.tree import HASH_BYTES, TILE_WIDTH, Hashes, Tree, edge_length, edge_start, leaf_hashes, tile_levels
from replicad.storage.sqlite.batches import batches_from, log_end, stored_batches
from replicad.storage.sqlite.schema import check_types
from replicad.storage.sqlite.state import base_unless_expired, stored_begin
from replicad.storage.tiles import dropped_hashes, hash_in, partial_tiles, restore_tree, stored_hashes


def stored_tile(connection: sqlite3.Connection, level: int, index: int) -> bytes | None:
    """Return the joined hashes of a tile; None if it is not stored. Raises DamagedError."""
    row = connection.execute('SELECT hashes FROM tiles WHERE level = ? AND "index" = ?', (level, index)).fetchone()
    return check_types(row, (bytes,), "tiles")[0] if row else None


def _computed_leaf_hashes(
    connection: sqlite3.Connection, start: int, stop: int, *, accept_damage: bool = False
) -> list[bytes]:
    """Compute the leaf hashes of the records ``start`` to ``stop - 1``, which belong to one tile that is not stored.

    ``accept_damage`` ignores the checksums of batches, so that a damaged payload does not make the tree unreadable. A
    leaf is stored beside its payload, with the hash of the original, and only leaves are read here. The caller must
    compare the root with the signed one, which reveals a damaged leaf.
    """
    # The base has the hashes of dropped records only for the tile in which the log begins. Earlier tiles have expired.
    last_of_tile = edge_start(start, 0) + TILE_WIDTH - 1
    hashes = dropped_hashes(base_unless_expired(connection, needed_offset=last_of_tile), start, stop)
    first_kept = start + len(hashes)
    if accept_damage:
        batches = (batch for batch, _intact in stored_batches(connection, first_kept, until=stop))
    else:
        batches = batches_from(connection, first_kept, until=stop)
    with closing(batches):
        for batch in batches:
            leaves = decode_body(batch).leaves
            first_index = max(first_kept - batch.first_offset, 0)
            hashes += leaf_hashes(leaves[first_index : stop - batch.first_offset])
    if len(hashes) != stop - start:
        raise DamagedError(f"offsets {start} to {stop - 1} have only {len(hashes)} records")
    return hashes


def read_tree(connection: sqlite3.Connection, size: int = MAX_INT64) -> Tree:
    """Return the tree over the log, or over its first ``size`` records, from tiles and the last records.

    Raises DamagedError if a tile is missing, or the root is not the signed one.

    The root is compared only if a batch ends at ``size``. That batch can be missing when the check for damage (the
    scrub) asks for the tree at the end of a range that it could not repair, in order to go on behind it.
    """
    end = log_end(connection, size)
    if size == MAX_INT64:
        size = end.size
    base = base_unless_expired(connection, needed_offset=size)
    if base and size == base.begin:
        return base.tree()

    def last_tile(level: int, index: int) -> bytes:
        """Return the tile without the hashes that records beyond ``size`` have added."""
        stored = stored_tile(connection, level, index) or b""
        return stored[: edge_length(size, level) * HASH_BYTES]

    def last_leaf_hashes(start: int, stop: int) -> list[bytes]:
        stored = stored_tile(connection, 0, start // TILE_WIDTH)
        if stored is not None:  # records beyond `size` have filled it
            return [hash_in(stored, index) for index in range(stop - start)]
        if start == stop:
            return []
        return _computed_leaf_hashes(connection, start, stop, accept_damage=True)

    tree = restore_tree(size, tile=last_tile, leaf_hashes=last_leaf_hashes)
    if end.size == size and tree.root() != end.root:
        _check_last_batches(connection, size)  # the better error: a node can repair a batch whose offset it knows
        raise DamagedError(f"the tiles do not match the root that was signed for {end.size} records")
    return tree


def _check_last_batches(connection: sqlite3.Connection, size: int) -> None:
    """Raise DamagedError, with its offset, for a damaged batch in the last tile of the first ``size`` records."""
    start = max(edge_start(size, 0), stored_begin(connection))
    for _ in batches_from(connection, start, until=size):
        pass


def tree_hashes(connection: sqlite3.Connection, log_size: int) -> Hashes:
    """Return the function that looks up a hash in the stored tree, for roots and proofs."""
    return stored_hashes(
        log_size, tile=partial(stored_tile, connection), leaf_hashes=partial(_computed_leaf_hashes, connection)
    )


def cut_tiles(connection: sqlite3.Connection, size: int) -> None:
    """For a truncation, keep only the tiles of ``size`` records: full ones, and partial ones above level 0.

    The caller then reads the tree from them, which raises DamagedError if one is too short.
    """
    for level, index, length in partial_tiles(size):
        kept_hashes = length if level > 0 else 0
        connection.execute(
            'UPDATE tiles SET hashes = substr(hashes, 1, ?) WHERE level = ? AND "index" = ?',
            (kept_hashes * HASH_BYTES, level, index),
        )
        first_deleted = index + 1 if kept_hashes else index
        connection.execute('DELETE FROM tiles WHERE level = ? AND "index" >= ?', (level, first_deleted))
    connection.execute("DELETE FROM tiles WHERE level >= ?", (tile_levels(size),))
