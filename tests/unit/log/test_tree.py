"""Check the Merkle tree against a literal RFC 6962 implementation and the Certificate Transparency test vectors."""

from __future__ import annotations

import random
from collections.abc import Sequence
from hashlib import sha256
from unittest.mock import Mock

import pytest

from replicad.errors import InvariantError
from replicad.log.batch import Tile
from replicad.log.tree import (
    EMPTY_ROOT,
    HASH_BYTES,
    TILE_WIDTH,
    Hashes,
    Tree,
    edge_length,
    edge_start,
    leaf_hash,
    leaf_hashes,
    node_hash,
    root_at,
    subtree_root,
    tile_levels,
    tile_node,
    tile_of,
)
from tests.support import naive_tree

# The leaves, roots and consistency proofs of github.com/transparency-dev/merkle, testonly/constants.go and
# reference_test.go: the data that RFC 6962 implementations compare themselves by.
CT_LEAVES = [
    bytes.fromhex(leaf)
    for leaf in ("", "00", "10", "2021", "3031", "40414243", "5051525354555657", "606162636465666768696a6b6c6d6e6f")
]
CT_ROOTS = [
    bytes.fromhex(root)
    for root in (
        "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
        "6e340b9cffb37a989ca544e6bb780a2c78901d3fb33738768511a30617afa01d",
        "fac54203e7cc696cf0dfcb42c92a1d9dbaf70ad9e621f4bd8d98662f00e3c125",
        "aeb6bcfe274b70a14fb067a5e5578264db0fa9b51af5e0ba159158f329e06e77",
        "d37ee418976dd95753c1c73862b9398fa2a2cf9b4ff0fdfe8b30cd95209614b7",
        "4e3bbb1f7b478dcfe71fb631631519a3bca12c9aefca1612bfce4c13a86264d4",
        "76e67dadbcdf1e10e1b74ddc608abd2f98dfb16fbce75277b5232a127f2087ef",
        "ddb89be403809e325750d3d263cd78929c2942b7942a34b77e122c9594a74c8c",
        "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328",
    )
]
CT_CONSISTENCY = {  # (old, new): proof
    (1, 1): (),
    (1, 8): (
        "96a296d224f285c67bee93c30f8a309157f0daa35dc5b87e410b78630a09cfc7",
        "5f083f0a1a33ca076a95279832580db3e0ef4584bdff1f54c8a360f50de3031e",
        "6b47aaf29ee3c2af9af889bc1fb9254dabd31177f16232dd6aab035ca39bf6e4",
    ),
    (2, 5): (
        "5f083f0a1a33ca076a95279832580db3e0ef4584bdff1f54c8a360f50de3031e",
        "bc1a0643b12e4d2d7c77918f44e0f4f79a838b6cf9ec5b5c283e1f4d88599e6b",
    ),
    (6, 8): (
        "0ebc5d3437fbe2db158b9f126a1d118e308181031d0a949f8dededebc558ef6a",
        "ca854ea128ed050b41b35ffc1b87b8eb2bde461e9e3b5596ece6b9d5975a0ae0",
        "d37ee418976dd95753c1c73862b9398fa2a2cf9b4ff0fdfe8b30cd95209614b7",
    ),
    (6, 7): (
        "0ebc5d3437fbe2db158b9f126a1d118e308181031d0a949f8dededebc558ef6a",
        "b08693ec2e721597130641e8211e7eedccb4c26413963eee6c1e2ed16ffb1a5f",
        "d37ee418976dd95753c1c73862b9398fa2a2cf9b4ff0fdfe8b30cd95209614b7",
    ),
}
ALL_SIZES = 600  # past two full tiles and into a third
LEAVES = [f"leaf {index}".encode() for index in range(ALL_SIZES)]
BEYOND_A_TILE_OF_TILES = TILE_WIDTH * TILE_WIDTH + 300  # three tile levels


def grown(leaves: Sequence[bytes]) -> Tree:
    tree = Tree()
    tree.append(leaf_hashes(leaves))
    return tree


def node_hashes(leaves: Sequence[bytes]) -> Hashes:
    """The hash of any complete subtree of these leaves; LookupError beyond them."""
    levels = [leaf_hashes(leaves)]
    while len(levels[-1]) > 1:
        below = levels[-1]
        levels.append([node_hash(below[at], below[at + 1]) for at in range(0, len(below) - 1, 2)])
    return lambda level, index: levels[level][index]


# --- roots ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", range(9))
def test_roots_match_certificate_transparency_vectors(size: int) -> None:
    assert grown(CT_LEAVES[:size]).root() == CT_ROOTS[size]
    assert naive_tree.mth(CT_LEAVES[:size]) == CT_ROOTS[size]


def test_the_empty_tree_has_the_hash_of_the_empty_string() -> None:
    assert Tree().root() == EMPTY_ROOT == sha256(b"").digest()


def test_a_leaf_and_a_node_of_the_same_bytes_have_different_hashes() -> None:
    left, right = leaf_hash(b"a"), leaf_hash(b"b")
    assert node_hash(left, right) != leaf_hash(left + right)


def test_every_root_while_growing_one_by_one_is_the_naive_one() -> None:
    tree = Tree()
    for size in range(ALL_SIZES):
        assert tree.size == size
        assert tree.root() == naive_tree.mth(LEAVES[:size])
        tree.append([leaf_hash(LEAVES[size])])


def test_the_root_does_not_depend_on_how_leaves_were_grouped() -> None:
    rng = random.Random(6962)
    one_by_one = Tree()
    roots = [one_by_one.root()]
    for leaf in LEAVES:
        one_by_one.append([leaf_hash(leaf)])
        roots.append(one_by_one.root())
    for _ in range(60):
        tree = Tree()
        while tree.size < ALL_SIZES:
            step = rng.choice((0, 1, 2, 3, 7, 50, 255, 256, 257, 599))
            tree.append(leaf_hashes(LEAVES[tree.size : tree.size + step]))
            assert tree.root() == roots[tree.size]


@pytest.mark.extended
def test_a_tree_of_three_tile_levels_has_the_naive_root_at_random_sizes() -> None:
    rng = random.Random(1)
    leaves = [rng.randbytes(8) for _ in range(BEYOND_A_TILE_OF_TILES)]
    tree = Tree()
    for size in [*sorted(rng.sample(range(ALL_SIZES, len(leaves)), 3)), TILE_WIDTH**2, len(leaves)]:
        tree.append(leaf_hashes(leaves[tree.size : size]))
        assert tree.root() == naive_tree.mth(leaves[:size])


# --- copies, restoring, tiles -----------------------------------------------------------------------------------


def test_growing_a_copy_leaves_the_original_unchanged() -> None:
    for size in (0, 1, 255, 256, 511, 600):
        tree = grown(LEAVES[:size])
        before, twin = tree.root(), tree.copy()
        twin.append(leaf_hashes([b"another", b"and one more"]))
        assert (tree.size, tree.root()) == (size, before)
        assert twin.root() == grown([*LEAVES[:size], b"another", b"and one more"]).root()
        tree.append([leaf_hash(b"other")])
        assert tree.root() != twin.root()


class Tiles:
    """The tiles and leaf hashes that a store keeps of a tree."""

    def __init__(self) -> None:
        self.tree = Tree()
        self.tiles: dict[tuple[int, int], bytes] = {}
        self.leaf_hashes: list[bytes] = []

    def grow(self, leaves: Sequence[bytes]) -> list[Tile]:
        hashes = leaf_hashes(leaves)
        tiles = self.tree.append(hashes)
        self.leaf_hashes += hashes
        for tile in tiles:
            shorter = self.tiles.get((tile.level, tile.index), b"")
            assert tile.hashes.startswith(shorter), "a tile replaces its shorter self"
            self.tiles[tile.level, tile.index] = tile.hashes
        return tiles

    def edge(self) -> list[list[bytes]]:
        """The last tile of each level, as a start finds them: level 0 from the last leaves, others from the store."""
        size = self.tree.size
        edge = [self.leaf_hashes[edge_start(size, 0) :]]
        for level in range(1, tile_levels(size)):
            stored = self.tiles.get((level, edge_start(size, level) // TILE_WIDTH), b"")
            edge.append([stored[at : at + HASH_BYTES] for at in range(0, len(stored), HASH_BYTES)])
        return edge

    def hashes(self, level: int, index: int) -> bytes:
        """A complete subtree, from stored tiles or the last leaves."""
        place = tile_of(level, index)
        tile = self.tiles.get(place) or b"".join(self.leaf_hashes[place[1] * TILE_WIDTH :])  # the last of level 0
        return tile_node(tile, level, index)


def test_emitted_tiles_restore_the_tree_at_any_size() -> None:
    rng = random.Random(2)
    kept = Tiles()
    while kept.tree.size < BEYOND_A_TILE_OF_TILES:
        step = rng.choice((1, 3, 200, 256, 1000, 9000))
        kept.grow([rng.randbytes(4) for _ in range(step)])
        restored = Tree.restore(kept.tree.size, kept.edge())
        assert restored.root() == kept.tree.root()
        assert restored.append([leaf_hash(b"next")]) == kept.tree.copy().append([leaf_hash(b"next")])


def test_a_restored_tree_grows_like_the_original() -> None:
    for size in (0, 1, 2, 255, 256, 257, 511, 512, 600):
        kept = Tiles()
        kept.grow(LEAVES[:size])
        restored = Tree.restore(size, kept.edge())
        for leaf in LEAVES[:300]:
            restored.append([leaf_hash(leaf)])
        assert restored.root() == grown([*LEAVES[:size], *LEAVES[:300]]).root()


def test_restoring_from_an_edge_of_another_size_is_rejected() -> None:
    kept = Tiles()
    kept.grow(LEAVES[:300])
    with pytest.raises(InvariantError):
        Tree.restore(301, kept.edge())


def test_a_tile_is_emitted_when_full_and_upper_tiles_on_every_change() -> None:
    kept = Tiles()
    assert kept.grow(LEAVES[:255]) == []  # not full, and level 0 is made from leaves again
    first = Tile(0, 0, b"".join(leaf_hashes(LEAVES[:256])))
    above = Tile(1, 0, naive_tree.mth(LEAVES[:256]))
    assert kept.grow(LEAVES[255:256]) == [first, above]
    assert kept.grow(LEAVES[256:300]) == []
    second = Tile(0, 1, b"".join(leaf_hashes(LEAVES[256:512])))
    assert kept.grow(LEAVES[300:520]) == [second, Tile(1, 0, above.hashes + naive_tree.mth(LEAVES[256:512]))]


def test_edge_arithmetic_counts_the_unfilled_tiles() -> None:
    assert [tile_levels(size) for size in (0, 1, 255, 256, 65_535, 65_536)] == [1, 1, 1, 2, 2, 3]
    assert (edge_start(600, 0), edge_length(600, 0)) == (512, 88)
    assert (edge_start(600, 1), edge_length(600, 1)) == (0, 2)
    assert (edge_start(65_536 + 256, 1), edge_length(65_536 + 256, 1)) == (256, 1)
    assert (edge_start(512, 0), edge_length(512, 0)) == (512, 0)


def test_every_complete_subtree_is_found_in_a_tile_or_the_last_leaves() -> None:
    kept = Tiles()
    kept.grow(LEAVES)
    expected = node_hashes(LEAVES)
    for level in range(10):
        for index in range(ALL_SIZES >> level):
            assert kept.hashes(level, index) == expected(level, index), (level, index)


def test_a_subtree_that_is_not_complete_is_in_no_tile() -> None:
    kept = Tiles()
    kept.grow(LEAVES[:300])
    with pytest.raises(LookupError):
        tile_node(kept.tiles[1, 0], 8, 1)


def test_subtree_root_is_the_naive_root_of_a_power_of_two() -> None:
    for count in (1, 2, 4, 64, 256):
        assert subtree_root(leaf_hashes(LEAVES[:count])) == naive_tree.mth(LEAVES[:count])


def test_root_at_returns_every_earlier_root() -> None:
    hashes = node_hashes(LEAVES)
    for size in [*range(70), 255, 256, 257, 511, 512, 600]:
        assert root_at(hashes, size) == naive_tree.mth(LEAVES[:size])


@pytest.mark.parametrize(("old", "new"), CT_CONSISTENCY)
def test_the_roots_verify_with_the_certificate_transparency_consistency_proofs(old: int, new: int) -> None:
    proof = [bytes.fromhex(each) for each in CT_CONSISTENCY[old, new]]
    old_root, new_root = grown(CT_LEAVES[:old]).root(), grown(CT_LEAVES[:new]).root()
    assert naive_tree.verify_consistency(old=old, old_root=old_root, new=new, new_root=new_root, proof=proof)


def test_the_nodes_of_a_tile_are_hashed_again_only_above_a_change(monkeypatch: pytest.MonkeyPatch) -> None:
    leaves = leaf_hashes(b"cached %d" % number for number in range(128))
    changed = [*leaves[:-1], EMPTY_ROOT]
    root = subtree_root(leaves)
    changed_root = subtree_root(changed)
    assert tile_node(b"".join(leaves), 7, 0) == root

    hashing = Mock(wraps=sha256)
    monkeypatch.setattr("replicad.log.tree.sha256", hashing)
    assert tile_node(b"".join(leaves), 7, 0) == root
    assert hashing.call_count == 0
    assert tile_node(b"".join(changed), 7, 0) == changed_root
    assert hashing.call_count <= 8
