"""Pages of records in the public API. Search processes import this module, so it must not load gRPC."""

from __future__ import annotations

from replicad.query.record import RecordData
from replicad.v1 import log_pb2 as pb

PAGE_BYTES = (4 << 20) - 64  # space for records in a response: gRPC's default limit minus the other fields

Page = pb.ListResponse | pb.TailResponse


def set_record(message: pb.Record, record: RecordData) -> None:
    """Fill an empty message with the record."""
    message.offset = record.offset
    message.id = record.id
    message.author = record.author
    message.epoch = record.epoch
    message.payload = record.payload
    message.committed = record.committed
    if record.headers:
        message.headers.update(record.headers)
    if record.undecided:
        message.undecided = True
    if record.extracted:
        message.extracted.update(record.extracted)
    message.time.FromMilliseconds(record.time_ms)
