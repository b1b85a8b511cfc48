"""Tests for statuses and pagination in the public API."""

from __future__ import annotations

import pytest

from replicad.errors import SERVICE_ERRORS, Applied, BadRequest, ServiceError
from replicad.query.event import Event
from replicad.search.engine.collectors import PageFiller
from replicad.v1 import log_pb2 as pb
from replicad.wire.errors import error_from_trailer, post_failure
from replicad.wire.public import decode_list, decode_tail
from replicad.wire.records import Record

NOT_APPLIED = {
    "INVALID_ARGUMENT",
    "ALREADY_EXISTS",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNAUTHENTICATED",
    "PERMISSION_DENIED",
}
MIB = 1 << 20


@pytest.mark.parametrize("kind", [kind for kind in SERVICE_ERRORS.values() if kind.applied is not Applied.NOT_A_POST])
def test_the_status_says_whether_a_post_was_applied_also_after_forwarding(kind: type[ServiceError]) -> None:
    failure = post_failure(kind("why", offset=0, master_address="a:1", retry_after_s=0.5))
    assert (failure.code.name in NOT_APPLIED) == (kind.applied is Applied.NO)
    received = error_from_trailer(failure.trailer)
    assert isinstance(received, kind)
    assert post_failure(received) == failure


@pytest.mark.parametrize(
    ("sizes", "start", "offsets", "next_offset"),
    [
        ([MIB] * 5, 1, [1, 2, 3], 4),
        ([1, 4 * MIB], 1, [1], 2),
        ([4 * MIB, 1], 1, [1], 2),
        ([4 * MIB], 0, [], 1),  # the filter has skipped offset 0
    ],
)
def test_only_a_single_record_may_exceed_the_default_limit(
    sizes: list[int], start: int, offsets: list[int], next_offset: int
) -> None:
    records = [Record(n, 1, 0, f"id-{n}", "shop", {}, bytes(size), True) for n, size in enumerate(sizes, 1)]
    page = pb.ListResponse()
    filler = PageFiller(page, limit=1000, first_offset=start)
    refused = next(record.offset for record in records if not filler.add(Event(record)))
    assert ([record.offset for record in page.records], refused) == (offsets, next_offset)


def test_times_between_two_milliseconds_keep_their_meaning() -> None:
    request = pb.ListRequest(filter={"since": {"nanos": 1}, "until": {"seconds": 1, "nanos": 1}})
    query = decode_list(request.SerializeToString())
    assert (query.filter.since_ms, query.filter.until_ms) == (1, 1001)


@pytest.mark.parametrize("level", [pb.LEVEL_LINEARIZABLE, 99])
def test_tail_rejects_other_levels(level: pb.Level) -> None:
    with pytest.raises(BadRequest, match="level: "):
        decode_tail(pb.TailRequest(level=level).SerializeToString())
