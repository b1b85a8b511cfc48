"""The cursors for each kind of read.

A :class:`BulkRead` downloads stored blocks and can filter only by arrival time and ``include_system``. A
:class:`Search` lets the node do the filtering. :mod:`replicad.client.read.reading` explains how one is chosen.
"""

from __future__ import annotations

from itertools import pairwise

from replicad.client.consistency import check_explained, check_same_streams
from replicad.client.cursor import Cursor, Range
from replicad.client.explanation import explanation_of
from replicad.client.hints import with_stale_hint
from replicad.client.types import Record
from replicad.errors import PeerError
from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.v1 import log_pb2 as public
from replicad.wire import rpcs
from replicad.wire.pages import Page
from replicad.wire.public import LEVEL_NUMBERS, PAGE_RECORDS, record_of
from replicad.wire.records import decode_list_response
from replicad.wire.v1 import log_pb2

EMPTY_BYTES = 64  # an empty bulk read response is smaller than this


class BulkRead(Cursor):
    """A cursor that downloads stored blocks unchanged, which is far cheaper for the node than running a search.

    The node can skip records that arrived outside the requested time range, but only for ``list``, not for ``tail``.
    """

    def __init__(self, read_range: Range) -> None:
        super().__init__(read_range)
        self.rpc = rpcs.TAIL_STORED if read_range.follow else rpcs.LIST_STORED
        self.commit_size = 0  # the largest reported by any node
        self._received = 0  # total records across all RPCs
        self._requested = MAX_INT64  # the value of _received at which the current RPC reaches its limit

    def request(self) -> bytes:
        read_range = self.range
        offset = self.next_offset
        if read_range.follow:
            return log_pb2.TailRequest(from_offset=offset, level=read_range.level, blocks=True).SerializeToString()
        level = "" if read_range.level == "confirmed" else read_range.level
        request = log_pb2.ListRequest(from_offset=offset, level=level, min_offset=read_range.min_offset, blocks=True)
        if read_range.end < MAX_INT64:
            request.limit = read_range.end - offset
        elif read_range.limit and self.left:
            # The node's limit includes system records, which the filter may discard. Raising the limit by the number
            # discarded so far gets through a long run of them in a few RPCs.
            omitted = self._received - (read_range.limit - self.left)
            request.limit = min(self.left + omitted, MAX_INT64)
            self._requested = self._received + request.limit
        if read_range.filter.has_times:
            request.since_ms = read_range.filter.since_ms
            request.until_ms = read_range.filter.until_ms
        if self.commit_size > offset and read_range.level in ("confirmed", "committed"):
            # Failing over to a lagging node must not cut the list short, so make it wait for any requested records that
            # a previous node had. With a time filter, their end offset cannot be derived from the limit.
            needed_size = self.commit_size
            if request.limit and not read_range.filter.has_times:
                needed_size = min(needed_size, offset + request.limit)
            request.min_offset = max(needed_size - 1, request.min_offset)
        return request.SerializeToString()

    def _advance(self, data: bytes) -> list[list[Record]]:
        commit_size, runs = decode_list_response(data)
        self.streams = ()  # nodes deny bulk reads to stream-limited tokens
        self.commit_size = max(self.commit_size, commit_size)
        for records in runs:
            self._check_next(records[0].offset, may_skip=self.range.filter.has_times)
            self.next_offset = records[-1].offset + 1
            self._received += len(records)
        return list(map(self._matches, runs))

    def _matches(self, records: list[Record]) -> list[Record]:
        match = self.range.filter
        if match.has_times:  # the response may include records outside the time range
            records = [record for record in records if match.since_ms <= record.time_ms < match.until_ms]
        if not match.include_system:
            records = [record for record in records if not record.id.startswith(RESERVED_ID_PREFIX)]
        return records

    def is_empty(self, data: bytes) -> bool:
        return len(data) < EMPTY_BYTES

    def call_ended(self, address: str) -> None:
        super().call_ended(address)
        # Fewer records than requested means that the node reached the end of its log.
        self._has_more = self._received >= self._requested


class Search(Cursor):
    """Reads pages of matching records through the public API."""

    def __init__(self, read_range: Range) -> None:
        super().__init__(read_range)
        self.rpc = rpcs.TAIL if read_range.follow else rpcs.LIST
        self._filter = read_range.filter.encode()

    def request(self) -> bytes:
        if self.range.follow:
            level = LEVEL_NUMBERS[self.range.level]
            request = public.TailRequest(from_offset=self.next_offset, level=level, filter=self._filter)
            return request.SerializeToString()
        return self._list_request(from_offset=self.next_offset, before_offset=self.range.end).SerializeToString()

    def _list_request(self, *, from_offset: int, before_offset: int) -> public.ListRequest:
        return public.ListRequest(
            from_offset=from_offset,
            before_offset=before_offset,
            limit=min(self.left or PAGE_RECORDS, PAGE_RECORDS),
            level=LEVEL_NUMBERS[self.range.level],
            filter=self._filter,
            min_offset=self.range.min_offset,
            newest_first=self.range.newest_first,
            scan=self.range.scan,
            skip_hints=self.range.skip_hints,
        )

    def _size_in(self, response: Page) -> int:
        """Return the log size that the node reported, or 0 for a tail response, which does not include a size."""
        return response.size if isinstance(response, public.ListResponse) else 0

    def _parse(self, data: bytes) -> Page:
        """Decode a page of search results.

        Raises Unavailable if the node is too old to apply the whole filter, because its results would be wrong.
        """
        page: Page = super()._parse(data)
        check_explained(self._filter, page)
        return page

    def is_empty(self, data: bytes) -> bool:
        return not self._parse(data).records  # the response echoes the query, so its size is no guide

    def _accept(self, data: bytes) -> Page:
        """Decode a page of search results and update the cursor's ``streams``, ``range`` and ``explanation``."""
        page = self._parse(data)
        if self.streams is None:
            self.streams = tuple(page.explanation.streams)
        check_same_streams(page.explanation.streams, earlier=self.streams)
        if self.range.follow and self.explanation and page.explanation.query_version != self.explanation.query_version:
            self.explanation = None  # a tail has no single result to keep consistent, and must outlive a release change
        self.explanation = explanation_of(page.explanation, self.explanation)  # may reject the page
        if isinstance(page, public.ListResponse):
            self.range = self.range.within(page.size)
            self._has_more = page.has_more
        if not self.range.follow:  # a tail will receive the missing records later
            self.explanation = with_stale_hint(self.explanation, page)
        return page

    def _advance(self, data: bytes) -> list[list[Record]]:
        page = self._accept(data)
        for record in page.records:
            self._check_next(record.offset, may_skip=True)
            self.next_offset = record.offset + 1
        self._check_next(page.next_offset, may_skip=True)
        self.next_offset = page.next_offset
        return [list(map(record_of, page.records))]


class SearchBackwards(Search):
    """A search cursor that returns records newest first. ``next_offset`` is the lowest offset processed so far."""

    def __init__(self, read_range: Range) -> None:
        super().__init__(read_range)
        self.next_offset = read_range.end

    @property
    def is_done(self) -> bool:
        return self.left == 0 or self.next_offset <= self.range.from_offset

    def request(self) -> bytes:
        return self._list_request(
            from_offset=self.range.from_offset, before_offset=self.next_offset
        ).SerializeToString()

    def _advance(self, data: bytes) -> list[list[Record]]:
        page = self._accept(data)
        offsets = [self.next_offset, *(record.offset for record in page.records)]
        is_descending = all(higher > lower for higher, lower in pairwise(offsets))
        if not is_descending or page.next_offset > offsets[-1]:
            raise PeerError("gap", f"the node sent records out of order below offset {self.next_offset}")
        self.next_offset = page.next_offset
        return [list(map(record_of, page.records))]
