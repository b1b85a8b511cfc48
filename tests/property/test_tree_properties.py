"""Property tests that the Merkle tree matches RFC 6962, however its leaves are grouped into appends."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from replicad.log.tree import (
    HASH_BYTES,
    TILE_WIDTH,
    Tree,
    edge_start,
    leaf_hashes,
    root_at,
    tile_levels,
    tile_node,
    tile_of,
)
from tests.support import naive_tree

LEAVES = st.lists(st.binary(max_size=8), min_size=1, max_size=60)
GROUPS = st.lists(st.integers(0, 300), min_size=1, max_size=12)


def leaves_of(count: int, seed: int = 0) -> list[bytes]:
    return [f"{seed} {index}".encode() for index in range(count)]


class Kept:
    """A tree with its tiles as a store keeps them."""

    def __init__(self) -> None:
        self.tree, self.tiles, self.leaf_hashes = Tree(), dict[tuple[int, int], bytes](), list[bytes]()

    def grow(self, hashes: list[bytes]) -> None:
        self.tiles |= {(tile.level, tile.index): tile.hashes for tile in self.tree.append(hashes)}
        self.leaf_hashes += hashes

    def hashes(self, level: int, index: int) -> bytes:
        place = tile_of(level, index)
        tile = self.tiles.get(place) or b"".join(self.leaf_hashes[place[1] * TILE_WIDTH :])  # the last of level 0
        return tile_node(tile, level, index)

    def restored(self) -> Tree:
        size = self.tree.size
        edge = [self.leaf_hashes[edge_start(size, 0) :]]
        for level in range(1, tile_levels(size)):
            stored = self.tiles.get((level, edge_start(size, level) // TILE_WIDTH), b"")
            edge.append([stored[at : at + HASH_BYTES] for at in range(0, len(stored), HASH_BYTES)])
        return Tree.restore(size, edge)


def kept(count: int) -> Kept:
    store = Kept()
    store.grow(leaf_hashes(leaves_of(count)))
    return store


def root_of(leaves: list[bytes]) -> bytes:
    tree = Tree()
    tree.append(leaf_hashes(leaves))
    return tree.root()


@given(LEAVES)
def test_the_root_matches_the_naive_implementation(leaves: list[bytes]) -> None:
    assert root_of(leaves) == naive_tree.mth(leaves)


@given(GROUPS)
def test_grouping_copying_and_restoring_do_not_change_the_tree(groups: list[int]) -> None:
    store = Kept()
    leaves = leaves_of(sum(groups))
    for group in groups:
        start = store.tree.size
        tried = store.tree.copy()
        tried.append(leaf_hashes([b"tried and not kept"] * (group + 1)))
        store.tree = store.restored()
        store.grow(leaf_hashes(leaves[start : start + group]))
    assert store.tree.root() == naive_tree.mth(leaves)


@given(st.data(), st.integers(1, 600))
def test_past_roots_are_computed_from_tiles_and_edge(data: st.DataObject, size: int) -> None:
    store = kept(size)
    past = data.draw(st.integers(0, size))
    assert root_at(store.hashes, past) == naive_tree.mth(leaves_of(past))


@given(st.data(), st.integers(2, 100))
def test_no_proof_verifies_a_rewritten_log(data: st.DataObject, new: int) -> None:
    honest = leaves_of(new)
    old = data.draw(st.integers(1, new - 1))
    rewritten = list(honest)
    rewritten[data.draw(st.integers(0, old - 1))] = b"rewritten"
    proof = naive_tree.proof(old, data.draw(st.sampled_from([honest, rewritten])))
    old_root, new_root = root_of(honest[:old]), root_of(rewritten)
    assert old_root != root_of(rewritten[:old])
    assert not naive_tree.verify_consistency(old=old, old_root=old_root, new=new, new_root=new_root, proof=proof)
    assert naive_tree.verify_consistency(
        old=old, old_root=old_root, new=new, new_root=root_of(honest), proof=naive_tree.proof(old, honest)
    )
