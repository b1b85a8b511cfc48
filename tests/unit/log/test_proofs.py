"""Tests for Merkle proofs, checkpoints, policies and receipts.

tests/vectors contains a receipt and checkpoints for a 70,000-record log, which Go's x/mod/sumdb accepts.
tests/integration/web_ui/test_browser_verifier.py also runs every receipt and policy from these tests through the
browser verifier.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from replicad.errors import KeyFileError, VerificationError
from replicad.log.body import decode_records
from replicad.log.checkpoint import Checkpoint, cosigner_key, origin_of, parse_checkpoint, parse_hash
from replicad.log.policy import parse_policy, policy_text
from replicad.log.public_key import make_verifier
from replicad.log.receipt import RecordProof, parse_receipt, verify_receipt
from replicad.log.seal import Part
from replicad.log.tree import (
    EMPTY_ROOT,
    Tree,
    consistency_proof,
    inclusion_proof,
    is_consistent,
    is_included,
    leaf_hashes,
    node_hash,
    root_at,
)
from tests.support import naive_tree
from tests.support.builders import CLUSTER, messages, sealer, signer

VECTORS = Path(__file__).parents[2] / "vectors"
LEAVES = [b"%d" % number for number in range(65_537)]
LEAF_HASHES = leaf_hashes(LEAVES)
ORIGIN, NODES = origin_of(CLUSTER, 1, "0123456789abcdef"), ("n1", "n2", "n3")
PAYLOAD, HEADERS = b"pay 100 EUR", {"customer": "4711", "kind": "order"}
PRIME = 2**255 - 19  # of Ed25519
Y_OF_ORDER_8 = 0x05FC536D880238B13933C6D305ACDFD5F098EFF289F4C345B027B2C28F95E826


@cache
def hashes(level: int, index: int) -> bytes:
    return node_hash(hashes(level - 1, 2 * index), hashes(level - 1, 2 * index + 1)) if level else LEAF_HASHES[index]


@pytest.mark.parametrize("size", [1, 2, 255, 256, 257, 65_535, 65_536, 65_537])
def test_proofs_hold_for_the_first_the_last_and_random_offsets(size: int) -> None:
    root = root_at(hashes, size)
    for index in {0, size - 1, *Random(size).choices(range(size), k=20)}:
        proof = inclusion_proof(hashes, index, size)
        assert is_included(LEAVES[index], proof, index=index, size=size, root=root)
        assert not is_included(b"other", proof, index=index, size=size, root=root)
        assert not is_included(LEAVES[index], proof, index=index + 1, size=size, root=root)
        old, proof = index + 1, consistency_proof(hashes, index + 1, size)
        assert is_consistent(proof, old_size=old, old_root=root_at(hashes, old), size=size, root=root)
        assert not is_consistent(proof, old_size=old, old_root=EMPTY_ROOT, size=size, root=root)


def test_consistency_proofs_match_rfc_6962_and_detect_changed_hashes() -> None:
    for size in range(1, 34):
        for old in range(1, size + 1):
            proof = consistency_proof(hashes, old, size)
            assert proof == naive_tree.proof(old, LEAVES[:size])
            trees: Any = {
                "old_size": old,
                "old_root": root_at(hashes, old),
                "size": size,
                "root": root_at(hashes, size),
            }
            changed = [[*proof[:at], EMPTY_ROOT, *proof[at + 1 :]] for at in range(len(proof) + 1)]
            assert not any(is_consistent(each, **trees) for each in changed)


def test_an_empty_tree_proves_nothing_and_hashes_must_have_their_length() -> None:
    for size in (0, 5):
        assert not is_consistent([], old_size=0, old_root=EMPTY_ROOT, size=size, root=root_at(hashes, size))
    assert not is_included(LEAVES[0], [b""], index=0, size=2, root=node_hash(hashes(0, 0), b""))


def policy(cosigners: int = 2) -> str:
    return policy_text(ORIGIN, CLUSTER, {node: [signer(node).verifier] for node in NODES}, cosigners=cosigners)


def signed(checkpoint: Checkpoint, *cosigners: tuple[str, int]) -> Checkpoint:
    """Sign as the master n1, and cosign with these nodes and generations of their keys."""
    keys = [signer(*each) for each in cosigners or [(node, 1) for node in NODES]]
    lines = [checkpoint.cosign(cosigner_key(CLUSTER, key.verifier), key.sign, time_s=1_790_000_000) for key in keys]
    return checkpoint.with_signatures([checkpoint.sign(signer("n1").verifier.public_key, signer("n1").sign), *lines])


def proof_of(version: int = 2) -> RecordProof:
    posted = messages("order-7", "other", payloads=[PAYLOAD, b""], headers=[HEADERS, {}])
    batch = sealer().seal([Part(posted, "shop")], tree=Tree(), epoch=1, time_ms=5, version=version).batch
    records = decode_records(batch.body)
    checkpoint = signed(Checkpoint(ORIGIN, 2, batch.root))
    return RecordProof(records.leaves[0], records.salts[:16], 0, tuple(leaf_hashes(records.leaves[1:])), checkpoint)


def refusal(receipt: RecordProof | str | bytes, trusted: str = "", **more: Any) -> str:
    with pytest.raises(VerificationError) as caught:
        verify_receipt(receipt.encode() if isinstance(receipt, RecordProof) else receipt, trusted or policy(), **more)
    return caught.value.check


def test_the_vectors_are_accepted() -> None:
    receipt, trusted, payload = ((VECTORS / name).read_bytes() for name in ("receipt.tlog-proof", "policy", "payload"))
    verified = verify_receipt(receipt, trusted, payload=payload)
    assert (verified.id, verified.offset, verified.size, len(verified.cosigners)) == ("order-69999", 69_999, 70_000, 3)
    assert parse_receipt(receipt).encode().encode() == receipt
    head, _, note = (VECTORS / "add-checkpoint").read_text(encoding="utf-8").partition("\n\n")
    old = parse_checkpoint((VECTORS / "old.checkpoint").read_bytes())
    parse_checkpoint(note).check_extends(old, list(map(parse_hash, head.split("\n")[1:])))


@pytest.mark.parametrize("version", [1, 2])
def test_a_receipt_proves_payload_and_headers_and_says_what_was_not_checked(version: int) -> None:
    proof = proof_of(version)
    verified = verify_receipt(proof.encode(), policy(), payload=PAYLOAD, headers=HEADERS)
    assert verified == (ORIGIN, 0, "order-7", "shop", 5, 2, dict.fromkeys(NODES, 1_790_000_000), 3, True, True)
    assert verify_receipt(proof.encode(bare=True), policy())[-2:] == (False, False)
    assert refusal(proof, payload=b"pay 900 EUR") == "payload"
    assert {refusal(proof, headers=each) for each in ({}, {"kind": "order"}, {"": ""})} == {"headers"}
    assert refusal(proof.encode(bare=True), payload=PAYLOAD) == "salt"


def test_only_a_leaf_of_version_1_lets_the_holder_of_a_bare_receipt_test_headers() -> None:
    assert verify_receipt(proof_of(1).encode(bare=True), policy(), headers=HEADERS).headers_checked
    assert proof_of(1).leaf[61:93] != proof_of(2).leaf[61:93]
    assert refusal(proof_of(2).encode(bare=True), headers=HEADERS) == "salt"


@pytest.mark.extended
def test_receipt_with_any_byte_changed_removed_or_added_is_rejected() -> None:
    receipt, trusted = proof_of().encode().encode(), parse_policy(policy(3))
    for at, byte in enumerate(receipt):
        for other in (bytes([byte ^ 1]), bytes([byte ^ 32]), b"", bytes([byte, byte])):
            with pytest.raises(VerificationError):
                verify_receipt(receipt[:at] + other + receipt[at + 1 :], trusted, payload=PAYLOAD)


def test_bytes_cannot_be_moved_from_the_payload_into_the_salt() -> None:
    proof = proof_of()
    assert refusal(replace(proof, salt=proof.salt + PAYLOAD[:1]), payload=PAYLOAD[1:]) == "format"


def test_proof_for_another_root_beside_a_valid_checkpoint_is_rejected() -> None:
    assert refusal(replace(proof_of(), checkpoint=proof_of(1).checkpoint)) == "inclusion"


def test_a_leaf_must_be_at_its_own_offset() -> None:
    proof = proof_of()
    root = node_hash(proof.hashes[0], *leaf_hashes([proof.leaf]))
    assert refusal(replace(proof, index=1, checkpoint=signed(Checkpoint(ORIGIN, 2, root)))) == "offset"


def test_a_node_counts_once_with_two_lines_or_two_keys() -> None:
    proof = proof_of()
    keys = {node: [signer(node, 2).verifier, signer(node).verifier] for node in NODES}
    rotating, unsigned = policy_text(ORIGIN, CLUSTER, keys, cosigners=2), replace(proof.checkpoint, signatures=())
    assert parse_policy(rotating).cosigners == 2
    for second in (("n1", 1), ("n1", 2)):
        assert refusal(replace(proof, checkpoint=signed(unsigned, ("n1", 1), second)), rotating) == "quorum"
    verified = verify_receipt(replace(proof, checkpoint=signed(unsigned, ("n1", 1), ("n2", 2))).encode(), rotating)
    assert (list(verified.cosigners), verified.nodes) == (["n1", "n2"], 3)


def test_bad_signature_line_is_rejected_for_known_key_and_ignored_for_unknown() -> None:
    proof = proof_of()
    of_log, *_, last = proof.checkpoint.signatures

    def with_line(line: Any) -> RecordProof:
        return replace(proof, checkpoint=proof.checkpoint.with_signatures([line]))

    assert refusal(with_line(last._replace(value=bytes(72)))) == "cosignature"
    assert refusal(with_line(of_log._replace(value=bytes(64)))) == "signature"
    assert verify_receipt(with_line(last._replace(key_id=b"else", value=b"?")).encode(), policy()).offset == 0


def test_the_log_must_have_signed_under_the_origin_of_the_policy() -> None:
    proof = proof_of()
    other = signed(Checkpoint(origin_of(CLUSTER, 1, "f" * 16), 2, proof.checkpoint.root))
    assert refusal(replace(proof, checkpoint=other)) == "origin"
    only_cosigned = replace(proof.checkpoint, signatures=proof.checkpoint.signatures[1:])
    assert refusal(replace(proof, checkpoint=only_cosigned)) == "signature"


def test_changed_line_ends_are_explained() -> None:
    with pytest.raises(VerificationError, match="CRLF"):
        parse_receipt(proof_of().encode().replace("\n", "\r\n"))


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("quorum replicad/voters\n", "", "missing `log` or `quorum` line"),
        ("quorum replicad/voters", "quorum n1\nquorum n2", "line 9: expected"),
        ("quorum replicad/voters", "quorum n4", "'n4' is not defined"),
        ("voters 2", "voters 0", "1 to 3 of its members"),
        ("voters 2", "voters 4", "1 to 3 of its members"),
        ("2 n1 n2 n3", "2 n1 n1 n3", "only once"),
        ("witness n2 ", "witness n1 ", "already defined"),
        ("witness n2 ", "witness none ", "already defined"),
        ("witness n2 ", "log ", "key type"),
        ("\ngroup", "=\ngroup", "base64"),
        ("group", f"witness twin {cosigner_key('other', signer('n1').verifier).line}\ngroup", "same public key"),
    ],
)
def test_invalid_policy_is_rejected_with_the_reason(old: str, new: str, error: str) -> None:
    with pytest.raises(KeyFileError, match=error):
        parse_policy(policy().replace(old, new))


@pytest.mark.parametrize("y", [1, PRIME - 1, 0, Y_OF_ORDER_8, PRIME - Y_OF_ORDER_8, PRIME, PRIME + 1])
def test_policy_with_a_key_for_which_anybody_can_sign_is_rejected(y: int) -> None:
    for sign_of_x in (0, 1 << 255):
        key = make_verifier(ORIGIN, (y + sign_of_x).to_bytes(32, "little"))
        for line in (f"log {key.line}", f"witness weak {cosigner_key(CLUSTER, key).line}"):
            with pytest.raises(KeyFileError, match="weak"):
                parse_policy(f"{line}\n{policy()}")


def test_a_policy_may_have_comments_urls_and_a_node_named_none() -> None:
    text = policy_text(ORIGIN, CLUSTER, {"none": [signer("none").verifier]}, cosigners=1)
    assert parse_policy("# comment\n\n" + text.replace("\n", " https://example.org\n", 2)).cosigners == 1


def test_the_signatures_of_a_checkpoint_are_verified_once(monkeypatch: pytest.MonkeyPatch) -> None:
    receipt = (VECTORS / "receipt.tlog-proof").read_text()
    policy = (VECTORS / "policy").read_text()
    first = verify_receipt(receipt, policy)
    monkeypatch.setattr(Checkpoint, "has_cosignature", Mock(side_effect=AssertionError))
    second = verify_receipt(receipt, policy)
    assert second == first
    assert second.cosigners is not first.cosigners


def test_an_accepted_checkpoint_vouches_for_no_other_and_to_no_other_policy() -> None:
    accepted = parse_receipt((VECTORS / "receipt.tlog-proof").read_text()).checkpoint
    policy = parse_policy((VECTORS / "policy").read_text())
    policy.verify(accepted)
    *intact, last = accepted.signatures
    others = [
        replace(accepted, root=EMPTY_ROOT),
        replace(accepted, size=accepted.size + 1),
        replace(accepted, extensions=("more",)),
        replace(accepted, signatures=accepted.signatures[:1]),
        replace(accepted, signatures=(*intact, last._replace(value=bytes(len(last.value))))),
    ]
    for other in others * 2:  # twice, because a rejection must not be cached as a success
        with pytest.raises(VerificationError):
            policy.verify(other)
    with pytest.raises(VerificationError):
        replace(policy, logs=()).verify(accepted)
