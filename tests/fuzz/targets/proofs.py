"""Parsers of checkpoints, receipts and policies."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from replicad.errors import KeyFileError, VerificationError
from replicad.log.checkpoint import parse_checkpoint
from replicad.log.policy import parse_policy
from replicad.log.receipt import parse_receipt, verify_receipt
from tests.fuzz.registry import Target


def _vector(name: str) -> bytes:
    return (Path(__file__).parents[2] / "vectors" / name).read_bytes()


def _seeds(name: str) -> Callable[[], list[bytes]]:
    return lambda: [_vector(name)]


def checkpoint(data: bytes) -> None:
    assert parse_checkpoint(data).note.encode() == data


def receipt(data: bytes) -> None:
    """Check that a receipt has one encoding, and that only the genuine record is proved."""
    assert parse_receipt(data).encode().encode() == data
    verified = verify_receipt(data, _vector("policy"), payload=_vector("payload"))
    assert (verified.id, verified.offset, verified.size) == ("order-69999", 69_999, 70_000)


def policy(data: bytes) -> None:
    parsed = parse_policy(data)
    assert 0 <= parsed.cosigners <= len(parsed.witnesses)


_OF_CHECKPOINTS = tuple(f"log.checkpoint.parse_{each}" for each in ("checkpoint", "signature", "number", "hash"))
TARGETS = (
    Target("proofs.checkpoint", checkpoint, (VerificationError,), _OF_CHECKPOINTS, _seeds("old.checkpoint")),
    Target(
        "proofs.receipt", receipt, (VerificationError,), ("log.receipt.parse_receipt",), _seeds("receipt.tlog-proof")
    ),
    Target("proofs.policy", policy, (KeyFileError,), ("log.policy.parse_policy",), _seeds("policy")),
)
