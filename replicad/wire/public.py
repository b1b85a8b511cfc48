"""Encode and decode public API messages (proto/replicad/v1/log.proto).

The post decoders take two size limits. A single payload may be at most ``payload_bytes`` long, and a frame's payloads
and headers may total at most ``payload_bytes + frame_bytes``.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Literal

from replicad.core.settings import BATCH_RECORDS
from replicad.errors import BadRequest, ServiceError
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import parse_peer, parse_request
from replicad.log.record import ENCRYPTION_HEADER, MAX_AUTHOR_BYTES, decode_headers
from replicad.log.results import FrameResult, Run
from replicad.query.filters import Filter
from replicad.text.periods import Periods, periods_of
from replicad.v1 import log_pb2 as pb
from replicad.wire.errors import error_from_detail, error_to_detail
from replicad.wire.posts import (
    FRAME_HEADERS,
    Admit,
    FrameError,
    PostFrame,
    admit_all,
    check_count,
    checked_messages,
    parse_frame,
)
from replicad.wire.records import Record
from replicad.wire.timeline import MAX_KEYS, FirstKeys
from replicad.wire.v1 import log_pb2 as internal

_OFFSET_AT = 5  # in an encoded result: after the tags and lengths of `results` and `posted`, and the offset's tag
VALUE_COLUMNS: tuple[Literal["value", "second_value", "third_value"], ...] = ("value", "second_value", "third_value")
MAX_SKIPPED_AUTHORS = 256  # each one adds a condition to the query
PAGE_RECORDS = 1000  # the default if the request does not specify a limit

LEVEL_NUMBERS = {
    "confirmed": pb.LEVEL_UNSPECIFIED,
    "committed": pb.LEVEL_COMMITTED,
    "local": pb.LEVEL_LOCAL,
    "linearizable": pb.LEVEL_LINEARIZABLE,
}
_LEVELS = {number: name for name, number in LEVEL_NUMBERS.items()}
_ROLES = {"master": pb.ROLE_MASTER, "worker": pb.ROLE_WORKER}


def decode_post(data: bytes, *, payload_bytes: int, frame_bytes: int) -> PostFrame:
    """Decode and validate a PostRequest as a single-message frame. Raises BadRequest or TooLarge."""
    request = parse_request(pb.PostRequest, data)
    messages = checked_messages([request], payload_bytes=payload_bytes, frame_bytes=frame_bytes)
    expected_size = request.expected_size if request.HasField("expected_size") else None
    # Use sequence number 0, since only streaming RPCs need to match results to requests.
    return PostFrame(0, messages, request.write_concern, request.timeout_ms, expected_size)


def decode_post_stream(data: bytes, *, payload_bytes: int, frame_bytes: int, admit: Admit = admit_all) -> PostFrame:
    """Decode and validate a PostStreamRequest. Raises the same errors as decode_post_frame()."""
    # Each message counts as three protobuf fields (itself, ID and payload), as does each header (itself, key and
    # value).
    request = parse_frame(pb.PostStreamRequest, data, fields=3 * (BATCH_RECORDS + FRAME_HEADERS))
    try:
        check_count(len(request.messages))
        admit(len(request.messages))
        messages = checked_messages(request.messages, payload_bytes=payload_bytes, frame_bytes=frame_bytes)
    except ServiceError as error:
        raise FrameError(request.sequence, error, len(request.messages)) from error
    return PostFrame(request.sequence, messages, request.write_concern, request.timeout_ms)


def encode_post_stream(result: FrameResult) -> bytes:
    """Encode a PostStreamResponse."""
    response = pb.PostStreamResponse(sequence=result.sequence)
    if result.error is not None:
        response.error.CopyFrom(error_to_detail(result.error))
    # The public API returns one result per message. Concatenating encoded messages appends their repeated fields.
    parts = [(run.first_index, _encode_run(run, result.nodes)) for run in result.runs]
    for index, error in result.errors:
        parts.append((index, pb.PostStreamResponse(results=[{"error": error_to_detail(error)}]).SerializeToString()))
    return b"".join([response.SerializeToString(), *(encoded for _, encoded in sorted(parts))])


def _encode_run(run: Run, nodes: int) -> bytes:
    """Encode a run as a PostStreamResponse that has only ``results``.

    Up to 128 consecutive results differ in a single byte, the start of the offset's varint, so one is a template.
    """
    parts = []
    start = run.first_offset
    end = start + run.count
    while start < end:
        stop = min(end, (start | 0x7F) + 1) if start else 1  # protobuf omits an offset of 0
        response = pb.PostStreamResponse()
        posted = response.results.add().posted
        posted.offset = start
        posted.duplicate = run.duplicate
        posted.nodes = nodes
        template = response.SerializeToString()
        results = bytearray(template * (stop - start))
        if stop - start > 1:
            results[_OFFSET_AT :: len(template)] = range(template[_OFFSET_AT], template[_OFFSET_AT] + stop - start)
        parts.append(results)
        start = stop
    return b"".join(parts)


def public_request(encoded_frame: bytes) -> bytes:
    """Convert an encoded PostFrame to an encoded PostStreamRequest."""
    frame = internal.PostFrame.FromString(encoded_frame)
    request = pb.PostStreamRequest(
        sequence=frame.sequence, write_concern=frame.write_concern, timeout_ms=frame.timeout_ms
    )
    all_headers = frame.headers or [b""] * len(frame.ids)
    decoded = {headers: decode_headers(headers) for headers in set(all_headers)}
    for message_id, payload, headers in zip(frame.ids, frame.payloads, all_headers, strict=True):
        request.messages.add(id=message_id, payload=payload, headers=decoded[headers])
    return request.SerializeToString()


def public_results(data: bytes) -> list[FrameResult]:
    """Decode a PostStreamResponse. Raises PeerError."""
    response = parse_peer(pb.PostStreamResponse, data)
    if response.HasField("error"):
        return [FrameResult(response.sequence, error=error_from_detail(response.error))]
    runs = []
    errors = []
    node_counts = []
    for index, result in enumerate(response.results):
        if result.HasField("posted"):
            posted = result.posted
            runs.append(Run(first_index=index, count=1, first_offset=posted.offset, duplicate=posted.duplicate))
            node_counts.append(posted.nodes)
        elif result.HasField("error"):
            errors.append((index, error_from_detail(result.error)))
    return [FrameResult(response.sequence, runs, errors, nodes=min(node_counts, default=0))]


@dataclass(frozen=True, slots=True)
class ReadRequest:
    """A decoded List, Tail, Count or Fields request."""

    from_offset: int | None  # None means the start offset
    level: str
    limit: int
    min_size: int  # wait until the node's log reaches this size
    filter: Filter
    before_offset: int = MAX_INT64
    newest_first: bool = False
    scan: bool = False  # read all records instead of using the search index
    by: tuple[str, ...] = ()  # the fields by which a count is grouped
    periods: Periods | None = None  # the time buckets of a count
    distinct: str = ""  # at most one of these two fields is set
    sum: str = ""
    seen: bool = False  # report each row's first and last time
    event_order: FirstKeys | None = None  # list keys instead of records
    offsets: frozenset[int] = frozenset()  # if not empty, list only these
    skip_costly: bool = False  # attribute the cost and the rows of a count to authors
    skipped_authors: tuple[str, ...] = ()
    only_author: str = ""
    skip_hints: bool = False


def decode_list(data: bytes) -> ReadRequest:
    """Decode and check a ListRequest. Raises BadRequest."""
    request = parse_request(pb.ListRequest, data)
    limit = request.limit or PAGE_RECORDS
    read = replace(_read_request(request), limit=limit, newest_first=request.newest_first, scan=request.scan)
    if len(request.offsets) > PAGE_RECORDS:
        raise BadRequest(f"offsets has {len(request.offsets)} entries; specify at most {PAGE_RECORDS}")
    if request.HasField("event_order"):
        if limit > MAX_KEYS:
            raise BadRequest(f"limit must be at most {MAX_KEYS} with event_order")
        keys = FirstKeys.decode(request.event_order, limit=limit, newest_first=request.newest_first)
        read = replace(read, event_order=keys)
    return replace(read, offsets=frozenset(request.offsets), skip_hints=request.skip_hints)


def decode_tail(data: bytes) -> ReadRequest:
    """Decode and check a TailRequest. Raises BadRequest."""
    request = parse_request(pb.TailRequest, data)
    if request.level == pb.LEVEL_LINEARIZABLE:
        raise BadRequest("level: Tail does not support LEVEL_LINEARIZABLE; use LEVEL_COMMITTED")
    request.level = request.level or pb.LEVEL_COMMITTED
    return _read_request(request)


def decode_count(data: bytes) -> ReadRequest:
    """Decode and check a CountRequest. Raises BadRequest."""
    request = parse_request(pb.CountRequest, data)
    if request.level == pb.LEVEL_LOCAL:
        raise BadRequest(
            "level: Count does not support LEVEL_LOCAL because uncommitted records can change; use LEVEL_COMMITTED"
        )
    if request.HasField("skip_costly") and (request.seen or len(request.by) > 2):
        raise BadRequest("skip_costly supports neither `seen` nor a third field in `by`")
    authors = request.skip_costly.authors
    only_author = request.skip_costly.only_author
    if len(authors) > MAX_SKIPPED_AUTHORS or any(len(author) > MAX_AUTHOR_BYTES for author in (*authors, only_author)):
        raise BadRequest(f"skip_costly is too large; specify at most {MAX_SKIPPED_AUTHORS} principal names")
    return replace(
        _read_request(request),
        scan=request.scan,
        by=tuple(request.by),
        periods=count_periods(request),
        distinct=request.distinct,
        sum=request.sum,
        seen=request.seen,
        skip_costly=request.HasField("skip_costly"),
        skipped_authors=tuple(authors),
        only_author=only_author,
        skip_hints=request.skip_hints,
    )


def count_periods(request: pb.CountRequest) -> Periods | None:
    """Return the time buckets that a count requests, if any. Raises BadRequest."""
    try:
        return periods_of(request.every_ms, every_months=request.every_months, timezone=request.timezone)
    except ValueError as exc:
        raise BadRequest(str(exc)) from exc


def decode_fields(data: bytes) -> ReadRequest:
    """Decode and check a FieldsRequest. Raises BadRequest."""
    request = parse_request(pb.FieldsRequest, data)
    return replace(_read_request(request), limit=request.limit or PAGE_RECORDS, newest_first=True)


def _read_request(request: pb.ListRequest | pb.TailRequest | pb.CountRequest | pb.FieldsRequest) -> ReadRequest:
    """Decode the range, read level and filter that all read requests have in common. Raises BadRequest."""
    if request.level not in _LEVELS:
        raise BadRequest(f"level: unknown value {request.level}; use a value from the Level enum")
    from_offset = request.from_offset if request.HasField("from_offset") else None
    read = ReadRequest(from_offset, _LEVELS[request.level], MAX_INT64, min_size=0, filter=Filter.decode(request.filter))
    if isinstance(request, pb.TailRequest):
        return read
    min_size = request.min_offset + 1 if request.HasField("min_offset") else 0
    before_offset = request.before_offset if request.HasField("before_offset") else MAX_INT64
    return replace(read, min_size=min_size, before_offset=before_offset)


def record_of(record: pb.Record) -> Record:
    """Convert a protobuf record to the client library's Record."""
    headers = MappingProxyType(dict(sorted(record.headers.items())))
    time_ms = record.time.seconds * 1000 + record.time.nanos // 1_000_000

    return Record(
        record.offset,
        record.epoch,
        time_ms,
        record.id,
        record.author,
        headers,
        record.payload,
        committed=record.committed,
        encrypted=ENCRYPTION_HEADER in headers,
        extracted=dict(sorted(record.extracted.items())),
        undecided=record.undecided,
    )


def encode_status(status: internal.StatusResponse) -> bytes:
    """Encode the public part of a node's status."""
    return pb.StatusResponse(
        cluster=status.cluster,
        node=status.node,
        version=status.version,
        role=_ROLES[status.role],
        detail=f"{status.state}: {status.detail}",
        size=status.size,
        commit_size=status.commit_size,
        master=status.master,
        origin=status.origin,
        begin=status.begin,
        progress=status.progress,
        nodes=[
            pb.Node(name=node.name, address=node.address, role=_ROLES[node.role], voter=not node.no_vote)
            for node in status.nodes
        ],
    ).SerializeToString()


def row_values(row: pb.CountRow, fields: int) -> tuple[str | None, ...]:
    """Return a row's values in the first ``fields`` of ``by``."""
    return tuple([getattr(row, column) if row.HasField(column) else None for column in VALUE_COLUMNS[:fields]])
