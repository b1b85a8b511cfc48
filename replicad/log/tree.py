"""The Merkle tree defined in RFC 6962, section 2.1, and unchanged in RFC 9162.

A leaf hashes to SHA-256(0x00 || leaf), an interior node to SHA-256(0x01 || left || right), and the empty tree to
SHA-256(""). Node (level, index) covers the leaves in [index * 2**level, (index + 1) * 2**level).

A subtree is *complete* once it contains all 2**level leaves, after which its hash never changes. A tree consists of one
complete subtree for each set bit in its size, and their roots are called *peaks*. For example, with 7 leaves::

    leaves   0 1 2 3   4 5      6
    peaks    (2, 0)    (1, 2)   (0, 6)

The peaks are sufficient to append leaves and compute the current root (:class:`Tree`).

Proofs and earlier roots require more hashes. As in C2SP tlog-tiles, only every eighth level is stored, in tiles of 256
adjacent hashes, and the levels in between are recomputed. Tile level n corresponds to tree level 8 * n. The rightmost,
partial tiles of all tile levels form the *edge*, from which the peaks can be derived.

An inclusion proof shows that a tree contains a leaf, and a consistency proof shows that a tree extends an older one
(RFC 9162, sections 2.1.3 and 2.1.4). Both consist of the sibling hashes along a path to the root.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, lru_cache, partial
from hashlib import sha256
from itertools import starmap

from replicad.errors import invariant
from replicad.log.batch import Tile

HASH_BYTES = 32
EMPTY_ROOT = sha256(b"").digest()
TILE_HEIGHT = 8  # tree levels per tile
TILE_WIDTH = 1 << TILE_HEIGHT
CACHED_NODES = 1024  # keys are at most half a tile, so the cache uses up to 4 MiB, and typically under 1 MiB
_UNDIVIDED_BYTES = 4 * HASH_BYTES  # subtrees this small are not worth splitting into cached halves

#: Returns the hash of the complete subtree (level, index). Raises LookupError if it is not complete.
Hashes = Callable[[int, int], bytes]
#: A subtree's leaf range, [start, stop).
_Span = tuple[int, int]


def leaf_hash(leaf: bytes) -> bytes:
    return sha256(b"\x00" + leaf).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    return sha256(b"\x01" + left + right).digest()


def leaf_hashes(leaves: Iterable[bytes]) -> list[bytes]:
    """Hash many leaves. Faster than calling :func:`leaf_hash` in a loop."""
    return [sha256(b"\x00" + leaf).digest() for leaf in leaves]


def single_hashes(joined: bytes) -> list[bytes]:
    """Split a full or partial tile into individual hashes."""
    return [joined[at : at + HASH_BYTES] for at in range(0, len(joined), HASH_BYTES)]


def _parents(nodes: Sequence[bytes]) -> list[bytes]:
    """Hash an even number of adjacent nodes in pairs to produce the next level up."""
    pairs = iter(nodes)  # zipping an iterator with itself yields pairs
    return [sha256(b"\x01" + left + right).digest() for left, right in zip(pairs, pairs, strict=True)]


def _fold(peaks: Iterable[bytes]) -> bytes:
    """Compute the root from the peaks, given smallest (rightmost) first."""
    root = b""
    for peak in peaks:
        root = node_hash(peak, root) if root else peak
    return root or EMPTY_ROOT


class Tree:
    """The right edge of a Merkle tree, which supports appends and root computation in O(log size) memory.

    1. ``_peaks[level]`` is the root of the complete subtree with 2**level leaves if that bit is set in ``size``, and
       b"" otherwise.
    2. ``_edge[tile_level]`` holds the 0 to 255 hashes of that level's partial tile.
    """

    __slots__ = ("_edge", "_peaks", "size")

    def __init__(self) -> None:
        self.size = 0
        self._peaks: list[bytes] = []
        self._edge: list[list[bytes]] = [[]]

    @classmethod
    def restore(cls, size: int, edge: Sequence[Sequence[bytes]]) -> Tree:
        """Rebuild a tree of ``size`` leaves from each tile level's partial tile, lowest level first."""
        tree = cls()
        tree.size = size
        tree._edge = [list(hashes) for hashes in edge] or [[]]
        tree._peaks = [b""] * size.bit_length()
        for tile_level, hashes in enumerate(tree._edge):
            invariant(
                len(hashes) == edge_length(size, tile_level),
                f"the last tile at tile level {tile_level} has the wrong number of hashes",
            )
            nodes = list(hashes)
            level = TILE_HEIGHT * tile_level
            while nodes:
                if len(nodes) % 2:
                    tree._peaks[level] = nodes.pop()
                nodes = _parents(nodes)
                level += 1
        return tree

    def copy(self) -> Tree:
        """Return an independent copy, so that an unverified batch can be appended without modifying this tree."""
        copy = Tree()
        copy.size = self.size
        copy._peaks = self._peaks.copy()
        copy._edge = [hashes.copy() for hashes in self._edge]
        return copy

    def edge(self) -> tuple[bytes, ...]:
        """Return each tile level's partial tile as concatenated hashes, lowest level first."""
        return tuple(b"".join(hashes) for hashes in self._edge[: tile_levels(self.size)])

    def root(self) -> bytes:
        """Return the root hash, called MTH in RFC 6962."""
        return _fold(peak for peak in self._peaks if peak)

    def append(self, hashes: Sequence[bytes]) -> list[Tile]:
        """Append leaf hashes. Return the newly completed tiles and any changed tiles above level 0."""
        tiles: list[Tile] = []
        nodes = list(hashes)  # newly completed nodes at `level`
        level = 0
        old_size = self.size
        self.size += len(nodes)
        self._peaks += [b""] * (self.size.bit_length() - len(self._peaks))
        while nodes:
            if level % TILE_HEIGHT == 0:
                tiles += self._extend_edge(level // TILE_HEIGHT, old_size >> level, nodes)
            if self._peaks[level]:  # left sibling of the first new node
                nodes.insert(0, self._peaks[level])
                self._peaks[level] = b""
            if len(nodes) % 2:  # the last node has no right sibling yet
                self._peaks[level] = nodes.pop()
            nodes = _parents(nodes)
            level += 1
        return tiles

    def _extend_edge(self, tile_level: int, first: int, nodes: Sequence[bytes]) -> list[Tile]:
        """Add nodes to a tile level, starting at node index ``first``, and return the tiles to store."""
        if tile_level == len(self._edge):
            self._edge.append([])
        edge = self._edge[tile_level]
        index = first // TILE_WIDTH
        invariant(
            first % TILE_WIDTH == len(edge), f"the last tile at tile level {tile_level} does not end at node {first}"
        )
        edge.extend(nodes)
        tiles = []
        while len(edge) >= TILE_WIDTH:
            tiles.append(Tile(tile_level, index, b"".join(edge[:TILE_WIDTH])))
            del edge[:TILE_WIDTH]
            index += 1
        if edge and tile_level > 0:  # partial level 0 tiles are not stored because every append changes them
            tiles.append(Tile(tile_level, index, b"".join(edge)))
        return tiles


def edge_start(size: int, tile_level: int) -> int:
    """Return the index of the first node in a tile level's partial tile."""
    return (size >> (TILE_HEIGHT * tile_level)) // TILE_WIDTH * TILE_WIDTH


def edge_length(size: int, tile_level: int) -> int:
    """Return the number of nodes in a tile level's partial tile."""
    return (size >> (TILE_HEIGHT * tile_level)) % TILE_WIDTH


def tile_levels(size: int) -> int:
    """Return the number of tile levels in a tree of ``size`` leaves, which is at least 1."""
    return max(1, (size.bit_length() + TILE_HEIGHT - 1) // TILE_HEIGHT)


def edge_of(hashes: Hashes, size: int) -> list[bytes]:
    """Return the tree's edge at ``size`` leaves: the partial tile of each tile level, lowest first."""
    edge = []
    for tile_level in range(tile_levels(size)):
        level = TILE_HEIGHT * tile_level
        indexes = range(edge_start(size, tile_level), size >> level)
        edge.append(b"".join(hashes(level, index) for index in indexes))
    return edge


def tree_from_edge(size: int, edge: Sequence[bytes]) -> Tree:
    """Rebuild a tree from the result of :func:`edge_of`. Raises ValueError if the edge does not match ``size``."""
    if list(map(len, edge)) != [HASH_BYTES * edge_length(size, level) for level in range(tile_levels(size))]:
        raise ValueError(f"the Merkle tree edge does not match a tree of {size} leaves")
    return Tree.restore(size, [single_hashes(tile) for tile in edge])


def subtree_root(nodes: Sequence[bytes]) -> bytes:
    """Compute the root of a complete subtree from all nodes at any one of its levels."""
    while len(nodes) > 1:
        nodes = _parents(nodes)
    return nodes[0]


def tile_node(tile: bytes, level: int, index: int) -> bytes:
    """Return the hash of the complete subtree (level, index), computed from the tile that contains it.

    Raises LookupError if the required hashes are missing from the tile.
    """
    above = level % TILE_HEIGHT  # height above the tile; the node covers 2**above of the tile's hashes
    start = (index << above) % TILE_WIDTH * HASH_BYTES
    stop = start + (HASH_BYTES << above)
    if stop > len(tile):
        raise LookupError(f"the tile does not contain Merkle tree node ({level}, {index}) yet")
    return _node_above(tile[start:stop]) if above else tile[start:stop]


@lru_cache(maxsize=CACHED_NODES)
def _node_above(joined: bytes) -> bytes:
    """Compute the root of a complete subtree from the concatenated hashes at one of its levels.

    Results are cached because proofs for nearby records share most of their nodes. The cache is keyed by content rather
    than position, so it cannot mask corruption or go stale after a truncation or repair.
    """
    if len(joined) <= _UNDIVIDED_BYTES:
        return subtree_root(single_hashes(joined))
    middle = len(joined) // 2
    return node_hash(_node_above(joined[:middle]), _node_above(joined[middle:]))


def tile_of(level: int, index: int) -> tuple[int, int]:
    """Return the (tile level, tile index) of the tile that contains node (level, index)."""
    tile_level, above = divmod(level, TILE_HEIGHT)
    return tile_level, (index << above) // TILE_WIDTH


def root_at(hashes: Hashes, size: int) -> bytes:
    """Return the root of the tree's first ``size`` leaves."""
    return _root_of(hashes, 0, size)


def _root_of(hashes: Hashes, start: int, stop: int) -> bytes:
    """Return the root of the subtree covering leaves ``[start, stop)``."""
    peaks = []
    while start < stop:
        level = (stop - start).bit_length() - 1  # level of the largest complete subtree that fits
        peaks.append(hashes(level, start >> level))
        start += 1 << level
    return _fold(reversed(peaks))


def _split(start: int, stop: int) -> int:
    """Return the index of the first leaf in a subtree's right child.

    The left child's size is the largest power of two that is less than the subtree's leaf count.
    """
    return start + (1 << ((stop - start - 1).bit_length() - 1))


def _siblings(index: int, size: int) -> list[_Span]:
    """Return the leaf range of each sibling on the path from leaf ``index`` to the root."""
    siblings = []
    start = 0
    stop = size
    while stop - start > 1:  # walk down from the root
        split = _split(start, stop)
        if index < split:
            siblings.append((split, stop))
            stop = split
        else:
            siblings.append((start, split))
            start = split
    siblings.reverse()
    return siblings


def inclusion_proof(hashes: Hashes, index: int, size: int) -> list[bytes]:
    """Return the inclusion proof for leaf ``index`` in a tree of ``size`` leaves, ordered bottom-up."""
    return inclusion_proofs(hashes, [index], size)[0]


def inclusion_proofs(hashes: Hashes, indexes: Sequence[int], size: int) -> list[list[bytes]]:
    """Return :func:`inclusion_proof` for each of these ascending indexes, computing shared hashes once."""
    invariant(
        0 <= indexes[0] <= indexes[-1] < size, f"no leaves {indexes[0]} to {indexes[-1]} in a tree of size {size}"
    )
    root_of = cache(partial(_root_of, hashes))
    return [list(starmap(root_of, _siblings(index, size))) for index in indexes]


def is_included(leaf: bytes, proof: Sequence[bytes], *, index: int, size: int, root: bytes) -> bool:
    """Return whether ``proof`` places ``leaf`` at ``index`` in the tree with the given size and root."""
    siblings = _siblings(index, size)
    if not 0 <= index < size or not _has_hashes(proof, len(siblings)):
        return False
    node = leaf_hash(leaf)
    for (start, _), sibling in zip(siblings, proof, strict=True):
        node = node_hash(sibling, node) if start < index else node_hash(node, sibling)
    return node == root


def _consistency_subtrees(old_size: int, size: int) -> list[_Span]:
    """Return the old tree's last complete subtree, followed by the siblings on its path to the new root."""
    width = old_size & -old_size  # the lowest set bit is that subtree's leaf count
    level = width.bit_length() - 1
    # Follow the last old leaf's path, skipping the steps inside the subtree.
    siblings = _siblings(old_size - 1, size)[level:]
    return [(old_size - width, old_size), *siblings]


def consistency_proof(hashes: Hashes, old_size: int, size: int) -> list[bytes]:
    """Return the consistency proof from ``old_size`` to ``size``, which is empty if the sizes are equal."""
    invariant(0 < old_size <= size, f"no consistency proof from size {old_size} to {size}")
    return [_root_of(hashes, start, stop) for start, stop in _proof_subtrees(old_size, size)]


def _proof_subtrees(old_size: int, size: int) -> list[_Span]:
    """Return the leaf range of each hash in a consistency proof.

    The old root is omitted because the verifier already knows it.
    """
    if old_size == size:
        return []
    return [span for span in _consistency_subtrees(old_size, size) if span != (0, old_size)]


def inclusion_beyond(hashes: Hashes, index: int, *, old_size: int, size: int, proof: Sequence[bytes]) -> list[bytes]:
    """Compute an inclusion proof for a tree of ``size`` leaves when only the first ``old_size`` leaves are available.

    This is needed if an archive contains fewer records than its checkpoint describes. ``hashes`` supplies the hashes of
    the available leaves. The remaining hashes come from ``proof``, which must be a valid consistency proof from
    ``old_size`` to ``size``.
    """
    known = proof_nodes(proof, old_size=old_size, size=size)

    def root_of(start: int, stop: int) -> bytes:
        if (start, stop) in known:
            return known[start, stop]
        if stop <= old_size:
            return _root_of(hashes, start, stop)
        split = _split(start, stop)
        return node_hash(root_of(start, split), root_of(split, stop))

    return [root_of(*sibling) for sibling in _siblings(index, size)]


def proof_nodes(proof: Sequence[bytes], *, old_size: int, size: int) -> dict[_Span, bytes]:
    """Return the hashes of a valid consistency proof, keyed by the leaf range that each covers."""
    return dict(zip(_proof_subtrees(old_size, size), proof, strict=True))


def consistency_from_nodes(nodes: Mapping[_Span, bytes], old_size: int, size: int) -> list[bytes]:
    """Assemble a consistency proof from ``old_size`` to ``size`` using the hashes of two other proofs.

    ``nodes`` must combine the :func:`proof_nodes` of two consistency proofs, one from ``old_size`` and one from
    ``size``. Each proof must lead to a tree larger than ``size``, though not necessarily to the same tree.

    These hashes are sufficient because the old tree ends inside one of the new tree's complete subtrees. The first
    proof supplies the hashes inside that subtree, and the second proof supplies the roots of the other subtrees.
    """
    return consistency_proof(lambda level, index: nodes[index << level, (index + 1) << level], old_size, size)


def hashes_after(edge: Sequence[bytes], first: int, leaves: Sequence[bytes]) -> Hashes:
    """Return a function that computes subtree hashes for a range of leaves, such as those in one archive file.

    ``leaves`` contains the leaf hashes starting at index ``first``, and ``edge`` is the result of :func:`edge_of` for a
    tree of ``first`` leaves. If a subtree's last leaf is in the range, the function can hash both that subtree and its
    left sibling.
    """

    def node(level: int, index: int) -> bytes:
        start = index << level
        stop = start + (1 << level)
        if stop <= first:
            return tile_node(edge[level // TILE_HEIGHT], level, index)
        if start >= first:
            return subtree_root(leaves[start - first : stop - first])
        return node_hash(node(level - 1, 2 * index), node(level - 1, 2 * index + 1))

    return node


def is_consistent(proof: Sequence[bytes], *, old_size: int, old_root: bytes, size: int, root: bytes) -> bool:
    """Return whether ``proof`` shows that the new tree extends the old one. Always False for an empty old tree."""
    if not 0 < old_size <= size:
        return False
    if old_size == size:
        return not proof and old_root == root
    first, *siblings = _consistency_subtrees(old_size, size)
    # The proof omits the old root if the old tree is a single complete subtree.
    nodes = [old_root, *proof] if first == (0, old_size) else proof
    if not _has_hashes(nodes, 1 + len(siblings)):
        return False
    # Compute both roots. Left siblings belong to both trees, right siblings only to the new one.
    old = nodes[0]
    new = nodes[0]
    for (start, _), sibling in zip(siblings, nodes[1:], strict=True):
        if start < old_size:
            old = node_hash(sibling, old)
            new = node_hash(sibling, new)
        else:
            new = node_hash(new, sibling)
    return (old, new) == (old_root, root)


def _has_hashes(proof: Sequence[bytes], count: int) -> bool:
    return len(proof) == count and all(len(node) == HASH_BYTES for node in proof)
