"""Fuzz targets for checkpoints, receipts, policies, position records and archive footers."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from io import BytesIO
from pathlib import Path

from replicad.admin.erasure import parse_pairs
from replicad.archive.layout import Footer, parse_footer
from replicad.errors import KeyFileError, VerificationError
from replicad.log.base import RetentionRecord, parse_retention_record
from replicad.log.checkpoint import parse_checkpoint, parse_consistency
from replicad.log.erasure import Orders, decode_order, make_order, parse_order_file
from replicad.log.policy import parse_policy
from replicad.log.position import Position, parse_position, position_id
from replicad.log.receipt import parse_receipt, verify_receipt
from replicad.log.timestamp import TimestampRecord, parse_timestamp_record
from replicad.security import rfc3161
from replicad.wire.evidence import verify_evidence
from tests.fuzz.registry import Target
from tests.support.erasure import KEY
from tests.support.odd_evidence import evidence_file
from tests.support.odd_receipts import POLICY, Claim


def _vector(name: str) -> bytes:
    return (Path(__file__).parents[2] / "vectors" / name).read_bytes()


def _seeds(name: str) -> Callable[[], list[bytes]]:
    return lambda: [_vector(name)]


def checkpoint(data: bytes) -> None:
    assert parse_checkpoint(data).note.encode() == data


def receipt(data: bytes) -> None:
    """Check that a receipt has a unique encoding and verifies only for the genuine record."""
    assert parse_receipt(data).encode().encode() == data
    verified = verify_receipt(data, _vector("policy"), payload=_vector("payload"))
    assert (verified.id, verified.offset, verified.size) == ("order-69999", 69_999, 70_000)


def _evidence_files() -> list[bytes]:
    return [evidence_file(Claim())]


def evidence(data: bytes) -> None:
    for record in verify_evidence(BytesIO(data), POLICY):
        assert (record.offset, record.payload, record.headers) == (Claim().offset, Claim().payload, Claim().headers)


@cache
def _timestamp_roots() -> rfc3161.Roots:
    return rfc3161.read_roots(Path(__file__).parents[2] / "vectors" / "timestamp-root.crt")


def timestamp_response(data: bytes) -> None:
    """Check that a modified response is either rejected or states the original facts."""
    token = rfc3161.verify_token(rfc3161.token_in(data), _timestamp_roots())
    assert token == rfc3161.verify_token(rfc3161.token_in(_vector("timestamp.tsr")), _timestamp_roots())


def _timestamp_payloads(record: TimestampRecord) -> list[bytes]:
    return list(record.message(time_ms=0, authority="").payloads)


def timestamp_record(data: bytes) -> None:
    record = parse_timestamp_record(data)
    assert parse_timestamp_record(*_timestamp_payloads(record)) == record


def orders(data: bytes) -> None:
    parsed = Orders(parse_order_file(data, lambda _: None))
    for order in parsed:
        assert decode_order(order.encode()).encode() == order.encode()
        assert parsed.covers("a", offset=order.offsets[0], time_ms=order.times_ms[0])


def pairs(data: bytes) -> None:
    assert all(offset >= 0 and time_ms >= 0 for offset, time_ms in parse_pairs(data))


def policy(data: bytes) -> None:
    parsed = parse_policy(data)
    assert 0 <= parsed.cosigners <= len(parsed.witnesses)


def consistency(data: bytes) -> None:
    parsed = parse_consistency(data.decode(errors="replace"))
    assert parse_consistency(parsed.text) == parsed
    assert not parsed.covers(b"")


def footer(data: bytes) -> None:
    assert parse_footer(data).encode().encode() == data


def _footers() -> list[bytes]:
    return [Footer(0, bytes(32), [b""], parse_consistency(_vector("add-checkpoint").decode())).encode().encode()]


_POSITION = Position("archive", 1, "add", "origin", 0, "owner", 1)


def position(data: bytes) -> None:
    parsed = parse_position(position_id("archive", 1), data)
    assert parse_position(position_id("archive", 1), parsed.message().payloads[0]) == parsed


def retain(data: bytes) -> None:
    assert parse_retention_record((parsed := parse_retention_record(data)).encode()) == parsed


_RETAIN = RetentionRecord(300, 2, 7, b'{"voters":["n1"]}')
_OF_CHECKPOINTS = tuple(f"log.checkpoint.parse_{each}" for each in ("checkpoint", "signature", "number", "hash"))
TARGETS = (
    Target("proofs.checkpoint", checkpoint, (VerificationError,), _OF_CHECKPOINTS, _seeds("old.checkpoint")),
    Target(
        "proofs.receipt", receipt, (VerificationError,), ("log.receipt.parse_receipt",), _seeds("receipt.tlog-proof")
    ),
    Target(
        "proofs.consistency",
        consistency,
        (VerificationError,),
        ("log.checkpoint.parse_consistency",),
        _seeds("add-checkpoint"),
    ),
    Target("proofs.timestamp_response", timestamp_response, (VerificationError,), (), _seeds("timestamp.tsr")),
    Target(
        "proofs.timestamp_record",
        timestamp_record,
        (VerificationError,),
        ("log.timestamp.parse_timestamp_record",),
        lambda: _timestamp_payloads(TimestampRecord(f"replicad/test/{0:016}-{0:016}", 7, b"token")),
    ),
    Target("proofs.evidence", evidence, (VerificationError,), (), _evidence_files),
    Target(
        "proofs.orders",
        orders,
        (ValueError,),
        ("log.erasure.parse_order", "log.erasure.decode_order", "log.erasure.parse_order_file"),
        lambda: [
            b'{"by":"anna","reason":"17","records":[[7,1000],[9,1001]]}\n',
            KEY.sign(make_order([(7, 1000)], by="anna", reason="17"), "test").encode(),
        ],
    ),
    Target(
        "proofs.pairs",
        pairs,
        (ValueError,),
        ("admin.erasure.parse_pairs",),
        lambda: [b"offset,time\n7,2026-12-26 09:30:11.974+00\n9,1798277411974\n"],
    ),
    Target("proofs.footer", footer, (VerificationError,), ("archive.layout.parse_footer",), _footers),
    Target(
        "proofs.position",
        position,
        (ValueError,),
        ("log.position.parse_position",),
        lambda: [*_POSITION.message().payloads],
    ),
    Target("proofs.retain", retain, (ValueError,), ("log.base.parse_retention_record",), lambda: [_RETAIN.encode()]),
    Target("proofs.policy", policy, (KeyFileError,), ("log.policy.parse_policy",), _seeds("policy")),
)
