"""Reduce records to what the rules need. This is most of the work, so it runs in worker processes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

from replicad.auditor.period.options import Selection
from replicad.errors import VerificationError
from replicad.log.block import Block
from replicad.log.erasure import ErasureAudit
from replicad.log.record import TIMESTAMP_PREFIX, Records
from replicad.log.tree import leaf_hashes

if TYPE_CHECKING:  # needs the server extra
    from replicad.auditor.period.matching import Matches

GROUP_BYTES = 32 << 20
_RECORD_BYTES = 200  # the memory for one record in a summary
_OFFSET_BYTES = 40  # and for each query that it may match

#: A picklable function that yields consecutive blocks, each with the result of its ``records()``. Raises ReplicadError,
#: or ValueError for a malformed record.
Reader = Callable[[], Iterable[tuple[Block, Records]]]


class ArrivalRun(NamedTuple):
    """Consecutive records that claim the same arrival time."""

    time_ms: int
    first_offset: int
    end: int


class RangeSummary(NamedTuple):
    """Consecutive records. Everything here is derived from the hashed leaves, so a matching token authenticates it."""

    first_offset: int
    hashes: list[bytes]
    arrivals: list[ArrivalRun]
    timestamps: dict[int, bytes]  # the payloads of timestamp records, by offset
    erasures: ErasureAudit
    matches: Sequence[Matches] = ()  # for each selection


def summarize(block: Block, records: Records) -> RangeSummary:
    """Raises ValueError if a record is malformed."""
    first = block.first_offset
    ids = [record_id.decode("ascii") for record_id in block.ids]
    arrivals = []
    end = first
    for time_ms, run in groupby(block.arrivals, attrgetter("time_ms")):
        arrivals.append(ArrivalRun(time_ms, end, end + len(list(run))))
        end = arrivals[-1].end
    timestamps = {
        first + index: block.payloads[index] for index, name in enumerate(ids) if name.startswith(TIMESTAMP_PREFIX)
    }
    erasures = ErasureAudit()
    erasures.add_records(records, ids, first_offset=first)
    return RangeSummary(first, leaf_hashes(records.leaves), arrivals, timestamps, erasures)


def read_summaries(read: Reader, selections: Sequence[Selection]) -> Iterator[list[RangeSummary]]:
    """Yield summaries in large groups, so that a worker can usually finish before its turn comes.

    Raises ReplicadError.
    """
    evaluations = None
    if selections:
        from replicad.auditor.period.matching import Evaluations  # noqa: PLC0415 - needs the server extra

        evaluations = Evaluations(selections)
    group = []
    size_bytes = 0
    try:
        for block, records in read():
            summary = summarize(block, records)
            group.append(summary._replace(matches=evaluations.matches(block)) if evaluations else summary)
            size_bytes += _size_bytes(summary)
            if size_bytes >= GROUP_BYTES:
                yield group
                group = []
                size_bytes = 0
    except (ValueError, OverflowError) as exc:
        raise VerificationError("record", f"a record is malformed: {exc}") from exc
    if group:
        yield group


def _size_bytes(summary: RangeSummary) -> int:
    orders = (erasure.order.line for erasure in summary.erasures.erasures)
    record_bytes = _RECORD_BYTES + _OFFSET_BYTES * len(summary.matches)
    return record_bytes * len(summary.hashes) + sum(map(len, [*summary.timestamps.values(), *orders]))
