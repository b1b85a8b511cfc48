"""Pages of records in event time order.

An offset cannot mark a position in this order, so each page ends with a continuation, which clients know as the
``cursor``. It contains everything that the first page has pinned, so any gateway and node can serve the next one. It
needs no signature, because it selects nothing that the caller could not request directly.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from dataclasses import replace
from typing import NamedTuple, cast

from replicad.client.cursor import Range
from replicad.client.explanation import Explanation, with_hints
from replicad.client.hints import ReadPage, deleted_hint, further_hints, may_miss_deleted, retention_hint
from replicad.client.read.timeline import Timeline
from replicad.errors import BadRequest
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.requests import TimelineOptions
from replicad.gateway.search_results import RecordPage, ReportProgress, probe_reader
from replicad.log.limits import MAX_INT64
from replicad.query.hints import HintCode
from replicad.text.json_text import to_json
from replicad.v1 import log_pb2 as pb
from replicad.wire.pages import Page
from replicad.wire.records import Record

#: Sent as ``next_offset``, so that paging by offset fails. Without one, a CSV page would look like the last.
NO_OFFSET = -1


class _Continuation(NamedTuple):
    last_time_ms: int
    last_offset: int
    from_offset: int
    size: int
    since_ms: int  # pinned because a relative time, such as 24h, moves between requests
    until_ms: int
    rules: int  # see _rules_checksum()

    def encode(self, selection: str) -> str:
        return "-".join(f"{number:x}" for number in (*self, _checksum(*self, selection)))

    @classmethod
    def decode(cls, text: str, selection: str) -> _Continuation:
        """Parse a cursor and check that it belongs to this selection of records. Raises BadRequest."""
        if re.fullmatch("([0-9a-f]{1,16}-){7}[0-9a-f]{1,8}", text):
            continuation = cls(*(int(part, 16) for part in text.split("-")[:-1]))
            if max(continuation) <= MAX_INT64 and continuation.encode(selection) == text:
                return continuation
        raise BadRequest(
            "the cursor is invalid or belongs to another search; pass `next_cursor` unchanged, with the same filters,"
            " `from`, `before` and `newest_first` as for the first page"
        )

    def pin(self, read_range: Range) -> Range:
        match = replace(read_range.filter, since_ms=self.since_ms, until_ms=self.until_ms)
        return replace(read_range, from_offset=self.from_offset, from_begin=False, filter=match).within(self.size)


class _PageCursor(Timeline):
    """Keeps the latest response of the pass, which describes the node's log."""

    latest: pb.ListResponse | None = None

    def _accept(self, data: bytes) -> Page:
        self.latest = cast(pb.ListResponse, super()._accept(data))
        return self.latest

    def searched_fraction(self) -> float:
        below = (self.next_offset - self.range.from_offset) / max(1, self.range.end - self.range.from_offset)
        return 1 - below if self.range.newest_first else below


async def timeline_page(
    cluster: ClusterClient,
    token: str,
    options: TimelineOptions,
    *,
    report: ReportProgress,
    reserve_memory: Callable[[], Awaitable[None]],
) -> RecordPage:
    """Return the next group of records, whose size the cursor limits. Raises ServiceError.

    ``reserve_memory`` is called only after the pass, so that a slow search does not delay the token's posts and reads.
    """
    previous = None if options.cursor is None else _Continuation.decode(options.cursor, options.selection)
    after = (previous.last_time_ms, previous.last_offset) if previous else None
    cursor = _PageCursor(previous.pin(options.range) if previous else options.range, after=after)
    records: list[Record] = []
    async with aclosing(cluster.read(token, cursor)) as batches:
        async for batch in batches:
            records += batch
            if cursor.last_key != after:
                break
            if cursor.latest and cursor.latest.has_more:
                await report(cursor.searched_fraction())
            else:
                await reserve_memory()

    read_range = cursor.range
    explanation = cast(Explanation, cursor.explanation)
    rules = _rules_checksum(explanation)
    if previous is None:
        is_empty = cursor.is_exhausted and not records
        read_page = probe_reader(cluster, token, report)
        explanation = await with_result_hints(explanation, read_range, read_page, is_empty=is_empty)
    elif rules != previous.rules:
        raise BadRequest(
            "the cursor is no longer valid, because the token's streams, search.event_time or the nodes' release have"
            " changed; start again from the first page"
        )
    size = 0 if read_range.min_offset is None else read_range.min_offset + 1  # see Range.within()
    next_cursor = None
    if cursor.last_key and not cursor.is_exhausted:
        match = read_range.filter
        following = _Continuation(*cursor.last_key, read_range.from_offset, size, match.since_ms, match.until_ms, rules)
        next_cursor = following.encode(options.selection)
    return RecordPage(
        records,
        explanation,
        next_offset=NO_OFFSET,
        has_more=next_cursor is not None,
        stale=any(hint.code == HintCode.STALE for hint in explanation.hints),
        size=size,
        begin=cursor.latest.begin if cursor.latest else 0,
        next_cursor=next_cursor,
    )


async def with_result_hints(
    explanation: Explanation, read_range: Range, read_page: ReadPage, *, is_empty: bool
) -> Explanation:
    """Add the hints about the whole range, including the part that has not been returned yet."""
    offsets = range(read_range.from_offset, read_range.end)
    hints = await further_hints(read_range.filter, explanation, read_page, is_empty=is_empty, offsets=offsets)
    if read_range.from_begin and await may_miss_deleted(read_range.filter, offsets.start, read_page):
        hints.append(deleted_hint(offsets.start, await retention_hint(offsets.start, read_page)))
    return with_hints(explanation, hints)


def _rules_checksum(explanation: Explanation) -> int:
    """Summarize what determines the matches and their order, apart from the request."""
    return _checksum(explanation.streams, explanation.event_time_fields, explanation.query_version)


def _checksum(*values: object) -> int:
    return zlib.crc32(to_json(values).encode())
