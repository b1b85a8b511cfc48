"""Tests for building the keyring from a config's current and former nodes."""

from __future__ import annotations

import hashlib

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from replicad.config.model import parse
from replicad.errors import PeerError
from replicad.log.batch import Batch
from replicad.security.keyring import keyring_of
from replicad.security.signing_key import Signer
from tests.unit.config.test_model import former_node, sample


def batch(signer: str, end: int) -> Batch:
    """Return a batch with this end, signed with the node's key over b"statement"."""
    key = Ed25519PrivateKey.from_private_bytes(hashlib.sha256(signer.encode()).digest())
    return Batch(1, end - 1, 1, 0, b"", signer, Signer(signer, key).sign(b"statement"), b"")


def test_signatures_of_a_former_node_are_valid_only_up_to_until() -> None:
    ring = keyring_of(parse(sample(former_nodes=[former_node("node-0", until=7)]), env={}))
    ring.check(batch("node-0", 7), b"statement")
    ring.check(batch("node-1", 8), b"statement")
    with pytest.raises(PeerError, match="valid only below offset 7") as caught:
        ring.check(batch("node-0", 8), b"statement")
    assert caught.value.reason == "revoked"


def test_signatures_of_an_unlisted_former_node_are_invalid() -> None:
    with pytest.raises(PeerError) as caught:
        keyring_of(parse(sample(), env={})).check(batch("node-0", 7), b"statement")
    assert caught.value.reason == "signer"
