"""Tests for encoding replication frames: round trips and malformed input."""

from __future__ import annotations

import pytest

from replicad.core.messages import (
    Ack,
    AppendBatch,
    Fetch,
    Heartbeat,
    InstallBase,
    MasterFrame,
    Ping,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    Refused,
    RootAnswer,
    RootQuery,
    Supply,
    Truncate,
    Truncated,
    WorkerFrame,
)
from replicad.errors import PeerError
from replicad.log.base import Base, RetentionRecord
from replicad.log.batch import Batch
from replicad.wire.frames import decode_master_frame, decode_worker_frame, encode_master_frame, encode_worker_frame
from replicad.wire.v1 import replication_pb2 as pb

ROOT = b"r" * 32
BATCH = Batch(3, 100, 2, 1_700_000_000_000, ROOT, "node-1", b"s" * 64, b"body")


@pytest.mark.parametrize(
    "frame",
    [
        Prepare("c", "node-1", 3),
        Prepare("c", "node-1", 3, 2**63 - 1),
        PreVote("c", "node-1", 2**62, 2**40, 2**63 - 1, 7),
        Ping(0),
        Ping(3, is_answer=True),
        Refused("another_instance", "text", 0),
        Heartbeat(5, 6, whole=True, cannot_commit=True),
        RootQuery(0),
        RootQuery(7),
        Truncate(0),
        Truncate(9),
        InstallBase(Base(RetentionRecord(2, 1, 0, b""), (bytes(64),)), BATCH),
        AppendBatch(BATCH, 99),
        Heartbeat(0, 0),
        Heartbeat(5, 6),
        Fetch(0, 0),
        Fetch(7, 1 << 20),
    ],
)
def test_a_master_frame_round_trips(frame: MasterFrame) -> None:
    assert decode_master_frame(encode_master_frame(frame)) == frame


@pytest.mark.parametrize(
    "frame",
    [
        Promise("node-2", 3, 100, ROOT, 98),
        RootAnswer(0, ROOT),
        Promise("node-2", 3, 100, ROOT, 98, partial=True),
        PreVoteReply("node-2", 4, "node-1", 3, 100, leads=True, partial=True, priority=9, log_id=2**63 - 1),
        PreVoteReply("node-2", 4, "", 3, 100, granted=True, partial=True, uptime_ms=2**40, asked_ms=2**41),
        PreVoteReply("node-2", 4, "", 3, 100, gave_up=True, start_id=2**62),
        Ping(3, is_answer=True),
        Ack(1, 2, partial=True),
        Ack(1, 2, unfit=True),
        Truncated(0),
        Ack(0, 0),
        Ack(5, 2**64 - 1),
        Supply((), 0),
        Supply((BATCH, BATCH), 102),
        Refused("", "", 0),
        Refused("epoch", "promised 4", 4),
    ],
)
def test_a_worker_frame_round_trips(frame: WorkerFrame) -> None:
    assert decode_worker_frame(encode_worker_frame(frame)) == frame


def test_a_hand_assembled_append_equals_the_protobuf_encoding() -> None:
    message = pb.MasterFrame()
    append = message.append
    append.commit_size = 99
    append.batch.CopyFrom(
        pb.Batch(
            epoch=3,
            first_offset=100,
            count=2,
            time_ms=1_700_000_000_000,
            root=ROOT,
            signer="node-1",
            signature=b"s" * 64,
            body=b"b" * 1000,
        )
    )
    batch = Batch(3, 100, 2, 1_700_000_000_000, ROOT, "node-1", b"s" * 64, b"b" * 1000)
    assert encode_master_frame(AppendBatch(batch, 99)) == message.SerializeToString()


def _append(**changes: object) -> bytes:
    fields: dict[str, object] = {"epoch": 1, "first_offset": 1, "count": 1, "time_ms": 1, "root": ROOT, **changes}
    return pb.MasterFrame(append=pb.Append(batch=pb.Batch(**fields))).SerializeToString()  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff",
        _append(count=0),
        _append(root=ROOT[:31]),
        _append(epoch=1 << 63),
        _append(first_offset=(1 << 63) - 1),
        _append(time_ms=1 << 63),
        pb.MasterFrame(fetch=pb.Fetch(from_offset=1 << 63)).SerializeToString(),
        encode_master_frame(AppendBatch(BATCH, 99))[:-1],
    ],
)
def test_malformed_master_frame_is_rejected(data: bytes) -> None:
    with pytest.raises(PeerError) as caught:
        decode_master_frame(data)
    assert caught.value.reason == "malformed"


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff",
        pb.WorkerFrame(promise=pb.Promise(root=b"")).SerializeToString(),
        pb.WorkerFrame(root=pb.Root(size=1, root=b"")).SerializeToString(),
        pb.WorkerFrame(ack=pb.Ack(size=1 << 63)).SerializeToString(),
        pb.WorkerFrame(supply=pb.Supply(batches=[pb.Batch(root=ROOT)])).SerializeToString(),
    ],
)
def test_malformed_worker_frame_is_rejected(data: bytes) -> None:
    with pytest.raises(PeerError) as caught:
        decode_worker_frame(data)
    assert caught.value.reason == "malformed"
