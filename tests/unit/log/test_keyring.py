"""Tests for deciding which of a node's keys is valid for a batch, and the errors for invalid keys."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from replicad.errors import PeerError
from replicad.log.batch import Batch
from replicad.log.keyring import Keyring, TrustedKey


@dataclass
class FakeKey:
    """A fake key: a signature is its name and the statement. It counts the verifications."""

    name: str
    asked: int = 0

    def sign(self, statement: bytes) -> bytes:
        return self.name.encode() + statement

    def verify(self, signature: bytes, statement: bytes) -> bool:
        self.asked += 1
        return signature == self.sign(statement)


OLDEST, OLD, NEW = "oldest", "old", "new"


def keys_with(**untils: int | None) -> dict[str, TrustedKey]:
    """Keys by name, newest first."""
    return {name: TrustedKey(name, FakeKey(name), until) for name, until in untils.items()}


def batch(signer: str = "n1", *, first: int = 0, count: int = 1, by: str) -> Batch:
    return Batch(1, first, count, 0, b"", signer, by.encode() + b"statement", b"")


def refusal(ring: Keyring, each: Batch) -> PeerError:
    with pytest.raises(PeerError) as caught:
        ring.check(each, b"statement")
    return caught.value


def test_a_key_with_until_is_valid_only_for_batches_that_end_by_then() -> None:
    ring = Keyring({"n1": list(keys_with(new=None, old=100).values())})
    ring.check(batch(first=90, count=10, by=OLD), b"statement")
    for first, count in ((90, 11), (99, 2), (100, 1), (5000, 1)):
        error = refusal(ring, batch(first=first, count=count, by=OLD))
        assert error.reason == "revoked"
        assert f"offsets {first} to {first + count - 1} is signed with key old of n1" in str(error)
        assert "valid only below offset 100" in str(error)


def test_a_key_with_until_0_is_valid_for_no_batch() -> None:
    ring = Keyring({"n1": list(keys_with(new=None, old=0).values())})
    assert refusal(ring, batch(by=OLD)).reason == "revoked"


def test_all_keys_without_until_are_valid_at_every_offset() -> None:
    ring = Keyring({"n1": list(keys_with(new=None, old=None).values())})
    for by in (NEW, OLD, OLD, NEW):
        for first in (0, 1 << 40):
            ring.check(batch(first=first, by=by), b"statement")


def test_a_signature_by_an_unknown_key_says_how_to_add_the_key() -> None:
    ring = Keyring({"n1": list(keys_with(new=None, old=5).values())})
    error = refusal(ring, batch(first=7, by="successor"))
    assert error.reason == "signature"
    assert "no key valid at that offset (new)" in str(error)
    assert "add its public key to this node's config and reload this node" in str(error)


def test_unknown_node_and_the_key_of_another_node_are_rejected() -> None:
    ring = Keyring({"n1": list(keys_with(new=None).values()), "n2": list(keys_with(old=None).values())})
    assert refusal(ring, batch("n9", by=NEW)).reason == "signer"
    assert refusal(ring, batch("n2", by=NEW)).reason == "signature"


def test_consecutive_batches_of_one_key_cost_one_verification_each() -> None:
    keys = keys_with(new=None, old=100, oldest=50)
    ring = Keyring({"n1": list(keys.values())})

    def asked() -> int:
        return sum(key.verifier.asked for key in keys.values())  # type: ignore[attr-defined]

    ring.check(batch(first=1000, by=NEW), b"statement")
    assert asked() == 1
    for by, start in ((OLDEST, 0), (OLD, 50), (NEW, 100)):
        ring.check(batch(first=start, by=by), b"statement")
        before = asked()
        for first in range(start + 1, start + 20):
            ring.check(batch(first=first, by=by), b"statement")
        assert asked() == before + 19
