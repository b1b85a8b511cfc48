"""A literal implementation of RFC 6962, section 2.1, as a slow but independent reference for the Merkle tree."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256


def _split(count: int) -> int:
    """Return the RFC's k: the largest power of two less than ``count``."""
    k = 1
    while 2 * k < count:
        k *= 2
    return k


def mth(leaves: Sequence[bytes]) -> bytes:
    """Return MTH(D[n]), section 2.1."""
    if not leaves:
        return sha256(b"").digest()
    if len(leaves) == 1:
        return sha256(b"\x00" + leaves[0]).digest()
    k = _split(len(leaves))
    return sha256(b"\x01" + mth(leaves[:k]) + mth(leaves[k:])).digest()


def proof(old: int, leaves: Sequence[bytes]) -> list[bytes]:
    """Return PROOF(m, D[n]), section 2.1.2."""
    return _subproof(old, leaves, whole=True)


def _subproof(old: int, leaves: Sequence[bytes], *, whole: bool) -> list[bytes]:
    if old == len(leaves):
        return [] if whole else [mth(leaves)]
    k = _split(len(leaves))
    if old <= k:
        return [*_subproof(old, leaves[:k], whole=whole), mth(leaves[k:])]
    return [*_subproof(old - k, leaves[k:], whole=False), mth(leaves[:k])]


def _node(left: bytes, right: bytes) -> bytes:
    return sha256(b"\x01" + left + right).digest()


def verify_consistency(*, old: int, old_root: bytes, new: int, new_root: bytes, proof: Sequence[bytes]) -> bool:
    """Return whether ``proof`` shows that the old tree is a prefix of the new one (RFC 9162, section 2.1.4.2)."""
    if old == new:
        return not proof and old_root == new_root
    if not 0 < old < new or not proof:
        return False
    is_power_of_two = old & (old - 1) == 0
    path = [old_root, *proof] if is_power_of_two else list(proof)
    node = old - 1  # fn in the RFC
    last = new - 1  # sn in the RFC
    while node & 1:
        node >>= 1
        last >>= 1
    old_result = path[0]
    new_result = path[0]
    for sibling in path[1:]:
        if last == 0:
            return False
        if node & 1 or node == last:
            old_result = _node(sibling, old_result)
            new_result = _node(sibling, new_result)
            while not node & 1 and node:
                node >>= 1
                last >>= 1
        else:
            new_result = _node(new_result, sibling)
        node >>= 1
        last >>= 1
    return last == 0 and old_result == old_root and new_result == new_root
