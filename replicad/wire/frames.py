"""Convert replication frames between replication.proto and :mod:`replicad.core.messages`.

Each frame class uses the same field names as its protobuf message. Decoders check only that a frame is well formed (a
known kind, numbers in range, hashes of the right length) and otherwise raise PeerError("malformed"). Signatures,
epochs, offsets and roots are validated by the core.

Most frames are copied field by field, driven by the tables at the top and bottom of this module. Only the most frequent
frames and those that carry batches have dedicated code.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import fields
from typing import Any, cast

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
    TimeoutNow,
    Truncate,
    Truncated,
    WorkerFrame,
)
from replicad.log.base import Base, parse_retention_record
from replicad.log.batch import Batch
from replicad.log.erasure import Order, decode_order
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import malformed, parse_peer
from replicad.log.splice import bytes_field, integer_field
from replicad.log.tree import HASH_BYTES
from replicad.wire.v1 import replication_pb2 as pb
from replicad.wire.v1.log_pb2 import OrdersResponse

MAX_NAMES = 64  # per list in a Ping; exceeds the maximum cluster size

#: Maps each field of the ``kind`` oneof to its frame class.
_MASTER_KINDS: dict[str, type[MasterFrame]] = {
    "prepare": Prepare,
    "root_query": RootQuery,
    "truncate": Truncate,
    "install_base": InstallBase,
    "heartbeat": Heartbeat,
    "fetch": Fetch,
    "pre_vote": PreVote,
    "timeout_now": TimeoutNow,
    "ping": Ping,
    "refused": Refused,
}
_WORKER_KINDS: dict[str, type[WorkerFrame]] = {
    "promise": Promise,
    "root": RootAnswer,
    "truncated": Truncated,
    "ack": Ack,
    "supply": Supply,
    "refused": Refused,
    "pre_vote_reply": PreVoteReply,
    "ping": Ping,
}
_KIND_OF = {frame: kind for kind, frame in (*_MASTER_KINDS.items(), *_WORKER_KINDS.items())}


def encode_master_frame(frame: MasterFrame) -> bytes:
    """Encode a frame from a master as a MasterFrame message."""
    if isinstance(frame, AppendBatch):
        return _encode_append(frame)
    if isinstance(frame, InstallBase):
        base = pb.Base(retain=frame.base.retain.encode(), edge=frame.base.edge)
        install = pb.InstallBase(base=base, batch=_batch_message(frame.batch, frame.batch.body))
        return pb.MasterFrame(install_base=install).SerializeToString()
    return pb.MasterFrame(**_kind_and_values(frame)).SerializeToString()


def decode_master_frame(data: bytes) -> MasterFrame:
    """Decode a frame from a master."""
    message = parse_peer(pb.MasterFrame, data)
    if message.WhichOneof("kind") == "append":
        return AppendBatch(_batch_from(message.append.batch), _require_int64(message.append.commit_size))
    return cast(MasterFrame, _decode_kind(message, _MASTER_KINDS))


def encode_worker_frame(frame: WorkerFrame) -> bytes:
    """Encode a frame from a worker as a WorkerFrame message."""
    if isinstance(frame, Ack):  # the most frequent frame; assignment is faster than constructor arguments
        message = pb.WorkerFrame()
        ack = message.ack
        ack.size = frame.size
        ack.probe = frame.probe
        ack.partial = frame.partial
        ack.unfit = frame.unfit
        return message.SerializeToString()
    if isinstance(frame, Supply):
        supply = pb.Supply(batches=[_batch_message(batch, batch.body) for batch in frame.batches], size=frame.size)
        return pb.WorkerFrame(supply=supply).SerializeToString()
    return pb.WorkerFrame(**_kind_and_values(frame)).SerializeToString()


def decode_worker_frame(data: bytes) -> WorkerFrame:
    """Decode a frame from a worker."""
    return cast(WorkerFrame, _decode_kind(parse_peer(pb.WorkerFrame, data), _WORKER_KINDS))


def encode_batch(batch: Batch) -> bytes:
    """Encode a batch as a Batch message."""
    return _batch_message(batch, batch.body).SerializeToString()


def decode_batch(data: bytes) -> Batch:
    """Decode a Batch message."""
    return _batch_from(parse_peer(pb.Batch, data))


def orders_of(response: OrdersResponse) -> list[Order]:
    """Decode a node's erasure orders. Their signatures are not verified here."""
    try:
        return list(map(decode_order, response.orders))
    except ValueError as exc:
        raise malformed(f"invalid erasure order: {exc}") from exc


def _kind_and_values(frame: MasterFrame | WorkerFrame) -> dict[str, Any]:
    """Return the frame as arguments for its protobuf message: ``{kind: {field: value}}``."""
    kind = type(frame)
    return {_KIND_OF[kind]: {name: getattr(frame, name) for name, _ in _FIELDS[kind]}}


def _batch_message(batch: Batch, body: bytes) -> pb.Batch:
    """Build a protobuf Batch message. Pass an empty ``body`` if the body will be serialized separately."""
    message = pb.Batch(body=body)
    # Assignment is faster than constructor arguments.
    message.epoch = batch.epoch
    message.first_offset = batch.first_offset
    message.count = batch.count
    message.time_ms = batch.time_ms
    message.root = batch.root
    message.signer = batch.signer
    message.signature = batch.signature
    return message


def _encode_append(frame: AppendBatch) -> bytes:
    """Encode an Append frame by hand, as an optimization for the only frame type that is both large and frequent.

    The protobuf library would copy the batch body at each nesting level (Batch, Append and MasterFrame), whereas this
    function copies it only once.
    """
    head = _batch_message(frame.batch, b"")
    batch = [head.SerializeToString(), *bytes_field(pb.Batch.BODY_FIELD_NUMBER, (frame.batch.body,))]
    append = bytes_field(pb.Append.BATCH_FIELD_NUMBER, batch)
    append += integer_field(pb.Append.COMMIT_SIZE_FIELD_NUMBER, frame.commit_size)
    return b"".join(bytes_field(pb.MasterFrame.APPEND_FIELD_NUMBER, append))


def _decode_kind(message: pb.MasterFrame | pb.WorkerFrame, kinds: dict[str, Any]) -> object:
    """Decode the frame in the message's ``kind`` oneof, validating each field according to _CHECKS."""
    kind = message.WhichOneof("kind")
    if kind is None:
        raise malformed("unknown frame kind")
    content = getattr(message, kind)
    frame_class = kinds[kind]
    values = []
    for name, check in _FIELDS[frame_class]:
        value = getattr(content, name)
        values.append(check(value) if check else value)
    return frame_class(*values)


def _batch_from(message: pb.Batch) -> Batch:
    """Decode a batch and range-check its numbers. The body and signature are not verified here."""
    if not message.count:
        raise malformed("the batch contains no records")
    _require_int64(message.first_offset + message.count)  # the end of the batch must be in range, too
    return Batch(
        epoch=_require_int64(message.epoch),
        first_offset=message.first_offset,
        count=message.count,
        time_ms=_require_int64(message.time_ms),
        root=_require_hash(message.root),
        signer=message.signer,
        signature=message.signature,
        body=message.body,
    )


def _batches_from(messages: Iterable[pb.Batch]) -> tuple[Batch, ...]:
    return tuple(map(_batch_from, messages))


def _base_from(message: pb.Base) -> Base:
    """Decode and validate a log base."""
    try:
        base = Base(parse_retention_record(message.retain), tuple(message.edge))
        base.tree()  # raises ValueError if the hashes do not fit the tree
    except ValueError as exc:
        raise malformed(f"invalid log base: {exc}") from exc
    return base


def _require_int64(value: int) -> int:
    """Check that an unsigned protobuf value fits in the database's signed 64-bit integers, and return it."""
    if value > MAX_INT64:
        raise malformed(f"{value} is out of range for a size, offset, epoch or time")
    return value


def _require_few_names(values: Sequence[str]) -> tuple[str, ...]:
    if len(values) > MAX_NAMES:
        raise malformed(f"a list of {len(values)} names exceeds the limit of {MAX_NAMES}")
    return tuple(values)


def _require_hash(value: bytes) -> bytes:
    if len(value) != HASH_BYTES:
        raise malformed(f"the root hash must be {HASH_BYTES} bytes, not {len(value)}")
    return value


#: Validators by field name. Each returns the value or raises PeerError.
_CHECKS: dict[str, Callable[[Any], Any]] = {
    **dict.fromkeys(("epoch", "last_epoch", "promised_epoch", "log_id", "stamp", "receiver_stamp"), _require_int64),
    **dict.fromkeys(("size", "commit_size", "from_offset", "max_bytes", "begin"), _require_int64),
    **dict.fromkeys(("links_down", "digests", "client_ports_closed"), _require_few_names),
    "root": _require_hash,
    "batches": _batches_from,
    "batch": _batch_from,
    "base": _base_from,
}
#: The fields of each frame class in order, as (name, validator or None) pairs.
_FIELDS = {kind: [(field.name, _CHECKS.get(field.name)) for field in fields(kind)] for kind in _KIND_OF}
